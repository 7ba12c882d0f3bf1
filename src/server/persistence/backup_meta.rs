//! Supplies the metadata, such as users, scripts and settings, recorded with each mark (restore point) of a backup.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::backup::{Details, Meta};
use crate::cluster::legacy::settings::kept_value;
use crate::server::Server;
use crate::server::scripts::{LIBRARY, SCRIPT};

impl Server {
    /// Registers the callback that backups need before they can take marks. A no-op if backups are not configured.
    pub(in crate::server) fn register_backup_metadata(self: &Arc<Self>) {
        let Some(backups) = self.backups.get() else { return };
        let (server, cached) = (Arc::downgrade(self), Mutex::new((None, Arc::new(Vec::new()))));
        backups.describe_with(Box::new(move || {
            let server = server.upgrade().ok_or_else(|| io::Error::other("the server is shutting down"))?;
            let epoch = server.metadata().map_or(0, |metadata| metadata.epoch());
            let clock_step_ms = crate::clock::pending_step_ms() / 1000 * 1000;
            // Read the versions before the data, so that a change during encoding is picked up by the next call.
            let versions =
                Some((epoch, clock_step_ms, server.settings.generation(), server.acl.generation.load(Relaxed)));
            let mut cached = cached.lock();
            if cached.0 != versions {
                let (settings, keyspaces) = (server.settings.compared_by_restores(), server.rules.tables());
                let details = Details { settings, keyspaces, clock_step_ms, indexes: server.catalog().commands() };
                let last_flush = server.backups.get().and_then(|backups| backups.last_flush());
                let bytes = server.meta().to_bytes(&details, last_flush.as_ref())?;
                if *cached.1 != bytes {
                    cached.1 = Arc::new(bytes);
                }
                cached.0 = versions;
            }
            Ok(Arc::clone(&cached.1))
        }));
    }

    fn meta(&self) -> Meta {
        let texts = |prefix| self.metadata().map(|it| it.map_prefixed(prefix, |_, text| text.to_vec()));
        // A value that nobody has chosen must not follow a restore into a newer cluster.
        let state = self.cluster.as_ref().and_then(|node| node.state());
        let is_chosen =
            |setting| state.as_ref().is_none_or(|state| kept_value(state, &self.settings, setting).is_none());
        let settings = self.settings.changed_cluster_wide().into_iter().filter(|(setting, _)| is_chosen(*setting));
        let mut keyspaces = Vec::new();
        self.keyspace_rules().encode(&mut keyspaces);
        Meta {
            users: self.acl.users().text(),
            libraries: texts(LIBRARY).unwrap_or_default(),
            scripts: texts(SCRIPT).unwrap_or_default(),
            settings: settings.map(|(setting, value)| (setting.spec().name.to_owned(), value)).collect(),
            keyspaces,
            databases: self.shared().databases,
        }
    }
}
