//! Keeps clients from taking a part of the source's data for all of it.
//!
//! Data that kvorum cannot store stops the import, unless `accept-data-loss` is set. While a full sync is being loaded,
//! reads get LOADING on all nodes.

use super::source::Fault;
use crate::cluster::metadata::Metadata;
use crate::cluster::metadata::state::IMPORT_LOADING;
use crate::level::Level;
use crate::server::Server;
use crate::settings::Setting;

const LOGGED_MAX: u64 = 1000;

pub(in crate::server) const HALF_LOADED: &str = "LOADING a live import has loaded only some keys; if its import_state is \
    stopped, repeat REPLICAOF, or accept them with REPLICAOF NO ONE FORCE";

impl Server {
    /// Fails with a description of data that cannot be imported, or counts and logs it if its loss is accepted.
    pub(super) fn lose(&self, what: String) -> Result<(), Fault> {
        if !self.settings.bool(Setting::AcceptDataLoss) {
            return Err(Fault::Stop(format!(
                "{what}; to import the rest, set accept-data-loss to yes and repeat REPLICAOF"
            )));
        }
        let mut status = self.import.status.lock();
        status.skipped += 1;
        if status.skipped <= LOGGED_MAX {
            tracing::warn!("import: accepting a loss: {what}");
        }
        Ok(())
    }

    /// Like `lose`, for a write that was refused. A transient error is no loss, and is returned.
    pub(super) fn lose_write(&self, fault: Fault) -> Result<(), Fault> {
        if let Fault::Stop(what) = fault { self.lose(what) } else { Err(fault) }
    }

    pub(in crate::server) fn is_loading_import(&self) -> bool {
        self.metadata().is_some_and(|metadata| metadata.is_loading_import(&self.counters.import))
    }

    /// Closes or reopens the data on all nodes.
    pub(super) async fn set_loading_import(&self, is_loading: bool) -> Result<(), Fault> {
        if !Level::CLOSED_IMPORTS.is_in_force() {
            return Ok(());
        }
        let value = is_loading.then(|| vec![1]);
        let changes = |metadata: &Metadata| {
            Ok(Vec::from_iter(
                (metadata.get(IMPORT_LOADING) != value).then(|| (IMPORT_LOADING.to_owned(), value.clone())),
            ))
        };
        self.change_metadata(changes).await.map_err(|error| Fault::FullResync(error.to_string()))?;
        self.close_if_loading();
        Ok(())
    }
}
