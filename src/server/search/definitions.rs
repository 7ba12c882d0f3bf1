//! Keeps the catalog in sync with the metadata, and the replicas' indexes in sync with the catalog.

use std::sync::Arc;
use std::time::Duration;

use crate::clock;
use crate::cluster::metadata::Metadata;
use crate::command::{CommandError, CommandSpec, Replacement};
use crate::search::{Catalog, Definition, RECORDS, Result, SearchError};
use crate::server::Server;
use crate::shard;
use crate::types::Db;

/// The poll interval, which bounds how long a new replica waits for its index definitions.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

impl From<CommandError> for SearchError {
    fn from(error: CommandError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// Returns the catalog with the metadata changes since epoch `since` applied, or `None` if known to be unchanged.
fn updated_catalog(catalog: &Catalog, metadata: &Metadata, since: u64) -> Option<Catalog> {
    let (mut next, records) = match metadata.changed_since(since, RECORDS) {
        Some(changed) if changed.is_empty() => return None,
        Some(changed) => (catalog.clone(), Vec::from_iter(changed)),
        None => (Catalog::default(), metadata.map_prefixed(RECORDS, |name, it| (name.to_owned(), Some(it.to_vec())))),
    };
    for (name, value) in records {
        if let Err(error) = next.follow(&name, value.as_deref()) {
            tracing::error!(%error, record = name, "cannot read the definition of a search index");
        }
    }
    (!next.is_empty() || !catalog.is_empty()).then_some(next)
}

impl Server {
    /// Returns the catalog of indexes according to this node's metadata.
    pub(in crate::server) fn catalog(&self) -> Arc<Catalog> {
        let (epoch, catalog) = self.search.catalog.read().clone();
        let Some(metadata) = self.metadata().filter(|metadata| metadata.epoch() != epoch) else { return catalog };
        let (epoch, catalog) = &mut *self.search.catalog.write();
        let since = std::mem::replace(epoch, metadata.epoch());
        if let Some(mut next) = updated_catalog(catalog, metadata, since) {
            next.epoch = catalog.epoch + 1;
            *catalog = Arc::new(next);
            self.search.stamps.lock().clear();
        }
        Arc::clone(catalog)
    }

    /// Like `catalog`, but includes every change acknowledged before this call.
    pub(super) async fn current_catalog(&self) -> Result<Arc<Catalog>> {
        let unavailable =
            |error| SearchError::Unavailable(format!("CLUSTERDOWN cannot read the list of indexes: {error}"));
        self.catch_up_with_metadata().await.map(|()| self.catalog()).map_err(unavailable)
    }

    /// Executes a command that changes index definitions, if `allows` accepts each affected index. The command's name
    /// must be in upper case.
    pub(in crate::server) async fn change_indexes(
        &self,
        command: &[&[u8]],
        allows: &(dyn Fn(&Definition) -> Result<()> + Sync),
    ) -> Result<()> {
        let id = Definition::new_id(clock::now(), clock::entropy());
        let plan = || {
            let (changes, concerned) = self.catalog().plan(command, id)?;
            concerned.iter().try_for_each(|index| allows(index)).map(|()| changes)
        };
        Ok(self.change_metadata(|_| plan().map_err(|error| CommandError::Text(error.to_string()))).await?)
    }

    /// Returns whether a command flushes database 0 while there are indexes. As in Redis, such a flush drops them.
    pub(in crate::server) fn drops_indexes(&self, command @ (spec, ..): (&CommandSpec, Db, &[&[u8]])) -> bool {
        spec.is_flush()
            && matches!(Replacement::of(command, 1), Some(Replacement::Flush(flushed)) if flushed.start == 0)
            && !self.catalog().is_empty()
    }

    pub(in crate::server) async fn drop_all_indexes(&self) -> Result<()> {
        let removals =
            |metadata: &Metadata| Ok(metadata.map_prefixed(RECORDS, |name, _| (format!("{RECORDS}{name}"), None)));
        let failed =
            |error| format!("the keys were deleted, but the search indexes may not have been dropped: {error}");
        self.change_metadata(removals).await.map_err(|error| SearchError::Invalid(failed(error)))
    }
}

/// Keeps the indexes of all replicas in sync with the catalog, and expires idle cursors.
pub(in crate::server) async fn follow_forever(server: Arc<Server>) {
    loop {
        let (changes, catalog) = (server.metadata().map(|metadata| metadata.watch()), server.catalog());
        let mut are_defined = true;
        for replica in server.replicas() {
            are_defined &= shard::search::define(&replica, &catalog).await;
        }
        // Look at the catalog again, because an index may have been created meanwhile.
        let has_cursors = server.search.cursors.lock().expire(|index| server.catalog().has(index));
        match changes.filter(|_| catalog.is_empty() && are_defined && !has_cursors) {
            Some(mut changes) => drop(changes.changed().await),
            None => tokio::time::sleep(FOLLOW_INTERVAL).await,
        }
    }
}
