//! Redirects clients with MOVED, as Redis Cluster does. Used on member ports and with `cluster-routing redirect`.
//!
//! A slot is never partly migrated, so there is no ASK. Nodes learn of a hand-over at different times. So a node
//! accepts a command if either its routing table or its own replicas say that it leads the slot, and forwards the
//! command if necessary. Otherwise the source's and the target's nodes could redirect a client back and forth.

use std::sync::atomic::Ordering::Relaxed;

use super::dispatcher::Dispatcher;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS};
use crate::command::{CommandError, CommandSpec, Shards, keys_of};
use crate::server::connection::session::Session;
use crate::server::network::topology::Topology;
use crate::types::ReadPolicy;
use crate::types::slot::{client_slot_of, slot_of};

impl Dispatcher<'_> {
    /// Returns the Redis Cluster error, such as MOVED or CROSSSLOT, for a command that this node does not accept.
    #[inline(never)]
    pub(super) fn redirection(
        &self,
        session: &Session,
        policy: ReadPolicy,
        spec: &'static CommandSpec,
        args: &[&[u8]],
    ) -> Option<CommandError> {
        // A command whose keys cannot be parsed is not redirected, because any shard can report the error.
        let keys = keys_of(spec, args).ok()?;
        let &(first, _) = keys.first()?;
        let slot = slot_of(args[first]);
        if keys.iter().any(|&(index, _)| slot_of(args[index]) != slot) {
            // Clients group the keys of MGET and DEL by the slots that they compute themselves, which may differ from
            // the server's. Such a command is accepted and split.
            let is_grouped = matches!(spec.shards, Shards::ByKey { .. })
                && keys.iter().all(|&(index, _)| client_slot_of(args[index]) == client_slot_of(args[first]));
            return (!is_grouped).then_some(CommandError::Static(CROSS_SLOT));
        }
        if self.router.is_empty() {
            return Some(CommandError::Static(NO_SHARDS));
        }
        let target = self.router.target(self.router.position_of(slot));
        let here = match target.local() {
            None => false,
            Some(shard) => shard.is_leader() || (target.may_read_here(policy) && !spec.is_write()),
        };
        // A client cannot follow a redirect to a slot other than the one it computes for the key.
        if here || client_slot_of(args[first]) != slot {
            return None;
        }
        let node = self.server.cluster.as_ref().filter(|node| node.leads_owner_of(slot).is_none())?;
        let leader = target.leader(node.number, None);
        if !self.server.limits.redirects.load(Relaxed) && leader.is_none_or(|leader| node.is_down(leader)) {
            // Clients stop retrying after a few errors, so on a member port the command waits for the election instead.
            return None;
        }
        let moved = leader.and_then(|leader| {
            let topology = Topology::of(self.server, self.server.is_tls_client(&session.client))?;
            let address = topology.address(leader)?;
            Some(format!("MOVED {} {}:{}", slot.0, topology.endpoint(&address).unwrap_or(""), address.port))
        });
        Some(moved.map_or(CommandError::Static("CLUSTERDOWN The cluster is down"), CommandError::Text))
    }
}
