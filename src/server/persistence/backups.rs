//! Starts backups ([`crate::cluster::backup`]) and exports their metrics.

use std::sync::Arc;

use crate::cluster::backup::{BackupStatus, Backups, Configured, Parts};
use crate::cluster::metadata::Metadata;
use crate::metrics::Exposition;
use crate::server::Server;

impl Server {
    /// Starts the backup tasks. `standalone` is the metadata of a standalone server.
    pub(in crate::server) fn start_backups(
        self: &Arc<Self>,
        configured: Configured,
        standalone: Option<Arc<Metadata>>,
    ) {
        let parts = Parts {
            dir: self.data_dir.path().to_owned(),
            settings: Arc::clone(&self.settings),
            counters: Arc::clone(&self.counters),
            log: Arc::clone(&self.log),
            cluster: self.cluster.share(),
            standalone: standalone.map(|metadata| (metadata, self.replicas())),
        };
        let backups = self.backups.get_or_init(|| Backups::start(configured, parts));
        self.cluster.as_ref().inspect(|node| backups.attach(node));
    }

    pub(crate) fn backup_status(&self) -> BackupStatus {
        self.backups.get().map(|backups| backups.status()).unwrap_or_default()
    }
}

/// Writes nothing unless `backup-url` is configured.
pub(in crate::server) fn write_metrics(page: &mut Exposition, server: &Server) {
    let Some(status) = server.backups.get().map(|backups| backups.status()) else { return };
    for (name, help, time_ms) in [
        (
            "backup_restorable_time_seconds",
            "Newest point that can be restored, in seconds since the Unix epoch; 0 if there is none.",
            status.restorable_ms,
        ),
        (
            "backup_last_full_time_seconds",
            "End of the last full backup, in seconds since the Unix epoch; 0 if there is none.",
            status.last_full_finished_ms,
        ),
    ] {
        page.single(name, help, time_ms as f64 / 1e3);
    }
    page.single("backup_last_full_bytes", "Size of the images of the last full backup.", status.last_full_bytes);
    page.single("backup_held_log_bytes", "Log that this node keeps until it is archived.", status.held_log_bytes);
    for (name, help, is) in [
        ("backup_failing", "1 while the state of backups is failing.", !status.problems.is_empty()),
        ("backup_running", "1 while a full backup is running.", status.running_id != 0),
        ("backup_storage_failing", "1 while a node cannot use the archive.", status.storage_error.is_some()),
        ("backup_gap", "1 from a break in the archived log until the next full backup.", status.gap.is_some()),
        ("backup_stale", "1 if the newest backup is much older than the settings intend.", status.is_stale),
    ] {
        page.single(name, help, u8::from(is));
    }
}
