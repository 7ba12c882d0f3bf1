//! On a member port, and with `cluster-routing redirect`, clients are told where to go, as by Redis Cluster.
//!
//! A slot is never half migrated, so there is no ASK. Nodes hear of a hand-over at different times. So a node keeps a command
//! if either its table or its own holdings say that it leads the slot, and forwards it if need be. Otherwise the source's
//! node and the target's could send a client to and fro.

use std::sync::atomic::Ordering::Relaxed;

use super::dispatcher::Dispatcher;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS};
use crate::command::{CommandError, CommandSpec, Shards, keys_of};
use crate::server::connection::session::Session;
use crate::server::network::topology::Topology;
use crate::types::ReadPolicy;
use crate::types::slot::{client_slot_of, slot_of};

impl Dispatcher<'_> {
    /// Where a client that is redirected has to go instead, as Redis Cluster puts it.
    #[inline(never)]
    pub(super) fn redirection(
        &self,
        session: &Session,
        policy: ReadPolicy,
        spec: &'static CommandSpec,
        args: &[&[u8]],
    ) -> Option<CommandError> {
        // What is wrong with the arguments any shard can say.
        let keys = keys_of(spec, args).ok()?;
        let &(first, _) = keys.first()?;
        let slot = slot_of(args[first]);
        if keys.iter().any(|&(index, _)| slot_of(args[index]) != slot) {
            // Clients group the keys of MGET and DEL by the slots that they compute. Such a command is split.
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
        // A client cannot follow a redirection to a slot that it does not compute.
        if here || client_slot_of(args[first]) != slot {
            return None;
        }
        let node = self.server.cluster.as_ref().filter(|node| node.leads_owner_of(slot).is_none())?;
        let leader = target.leader(node.number, None);
        if !self.server.limits.redirects.load(Relaxed) && leader.is_none_or(|leader| node.is_down(leader)) {
            // Clients give up after a few errors. On a member port the command waits for the election instead.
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
