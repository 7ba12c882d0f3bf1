//! `cluster-routing redirect`: clients are told where to go, as by Redis Cluster.
//!
//! A slot is never half migrated, so there is no ASK. Nodes hear of a hand-over at different times. So a node keeps a command
//! if either its table or its own holdings say that it leads the slot, and forwards it if need be. Otherwise the source's
//! node and the target's could send a client to and fro.

use super::dispatcher::Dispatcher;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS};
use crate::command::{CommandError, CommandSpec, keys_of};
use crate::server::connection::session::Session;
use crate::types::ReadPolicy;
use crate::types::slot::slot_of;

impl Dispatcher<'_> {
    /// With `cluster-routing redirect`: where the client has to go instead, as Redis Cluster puts it.
    #[cold]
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
            return Some(CommandError::Static(CROSS_SLOT));
        }
        if self.router.is_empty() {
            return Some(CommandError::Static(NO_SHARDS));
        }
        let target = self.router.target(self.router.position_of(slot));
        let here = match target.local() {
            None => false,
            Some(shard) => shard.is_leader() || (target.may_read_here(policy) && !spec.is_write()),
        };
        if here {
            return None;
        }
        let node = self.server.cluster.as_ref().filter(|node| node.leads_owner_of(slot).is_none())?;
        let is_tls = self.server.tls.serves(session.client.local);
        let address = target
            .leader(node.number, None)
            .and_then(|leader| node.state()?.record_for(leader, is_tls).map(|record| record.client_address()));
        Some(match address {
            Some(address) => CommandError::Text(format!("MOVED {} {address}", slot.0)),
            None => CommandError::Static("CLUSTERDOWN The cluster is down"),
        })
    }
}
