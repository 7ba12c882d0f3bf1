//! Starts the tasks and the bus services of backups.

use std::sync::Arc;

use super::options::Configured;
use super::state::{Backups, Parts};
use super::{archiver, exchange, fence, jobs, marks, orders, stop, storage};
use crate::cluster::node::ClusterNode;
use crate::runtime;

impl Backups {
    /// Starts backups. A standalone server's shards must already be open. Does not wait for the storage.
    pub(crate) fn start(Configured { archive, options }: Configured, parts: Parts) -> Arc<Self> {
        let backups = Arc::new(Self::new(archive, options, parts));
        let weak = Arc::downgrade(&backups);
        backups.archive.reject_plaintext_while(move || weak.upgrade().is_some_and(|backups| backups.is_encrypted()));
        runtime::spawn(storage::check_forever(Arc::clone(&backups)));
        runtime::spawn(fence::watch_forever(Arc::clone(&backups)));
        runtime::spawn(exchange::exchange_forever(Arc::clone(&backups)));
        runtime::spawn(jobs::run_forever(Arc::clone(&backups)));
        archiver::start(&backups);
        marks::start(&backups);
        backups
    }

    /// Attaches the backups to the server's node, at startup or at a conversion, before the node serves clients.
    pub(crate) fn attach(self: &Arc<Self>, node: &Arc<ClusterNode>) {
        node.backups.get_or_init(|| Arc::downgrade(self));
        self.forget_standalone();
    }
}

/// Registers the bus services, which a node has with or without a `backup-url`.
pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    exchange::serve(node);
    orders::serve(node);
    archiver::serve(node);
    marks::serve(node);
    stop::serve(node);
}

impl ClusterNode {
    /// Returns this node's backup state, if it has a `backup-url`.
    pub(crate) fn backups(&self) -> Option<Arc<Backups>> {
        self.backups.get()?.upgrade()
    }
}
