//! The shards, port and settings on which a client's plans depend.

use crate::cluster::node::router::Router;
use crate::types::Slot;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The shard at this position in the routing table.
    Shard(usize),
    Driver,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Routed {
    pub position: usize,
    /// The slot of all the command's keys, if routing has computed it.
    pub(crate) slot: Option<Slot>,
}

#[derive(Clone, Copy)]
pub struct Mode<'r> {
    pub router: &'r Router,
    pub is_cluster: bool,
    /// The client treats this node as a member of a Redis Cluster.
    pub is_redirected: bool,
    /// `multi-key-commands split`
    pub splits_commands: bool,
    /// CLIENT ORDERED, or else `ordered-pipelines`.
    pub is_ordered: bool,
    pub has_several_engines: bool,
}

impl Mode<'_> {
    /// Returns whether the driver may execute the client's requests. Even a single shard can hand a request back.
    #[inline]
    pub(crate) fn may_transact(&self) -> bool {
        !self.is_redirected
    }

    /// Returns whether there are several shards and a request may use any slots.
    #[inline]
    pub(crate) fn crosses_shards(&self) -> bool {
        !self.router.is_undivided() && !self.router.is_empty() && self.may_transact()
    }

    /// Returns whether commands for different shards take effect in the order sent.
    #[inline]
    pub fn keeps_order(&self) -> bool {
        self.crosses_shards() && self.is_ordered
    }
}
