//! Blocked stream readers. XREAD is not logged, so only the leader executes it, between the requests of an entry.

use super::{BlockedClients, Stage, State};
use crate::command::streams::has_news;
use crate::command::{CommandSpec, ReadContext};
use crate::ordered::IntoTree;
use crate::shard::queue::command_batch::Step;
use crate::shard::queue::submitted::Submitted;
use crate::storage::Kind;
use crate::types::Db;

impl BlockedClients {
    /// Returns the readers that the changes since the last call have made ready, and marks them as being served.
    pub(in crate::shard) fn take_ready_readers<'c>(
        &self,
        serves: impl Fn(&CommandSpec, &[&[u8]]) -> bool,
        context_of: impl Fn(Db) -> ReadContext<'c>,
    ) -> Vec<(Step, Submitted)> {
        let mut state = self.state.lock();
        let State { clients, keys, busy, fresh, drained, .. } = &mut *state;
        let mut ready = Vec::new();
        for changed in std::mem::take(fresh) {
            let Some(orders) = keys.get(changed.0, &changed.1).filter(|_| !drained.contains(&changed)) else {
                continue;
            };
            let (context, mut is_drained) = (context_of(changed.0), true);
            if !matches!(context.meta(&changed.1), Ok(Some(meta)) if meta.kind == Kind::Stream) {
                continue;
            }
            for order in orders {
                let Some(client) = clients.get_mut(order).filter(|it| it.is_read && it.stage == Stage::Idle) else {
                    continue;
                };
                let is_ready = |step: &Step| {
                    let args = step.borrowed();
                    serves(step.spec, &args) && matches!(has_news(&context, &args), Ok(true))
                };
                let Some(step) = client.batch.single().filter(is_ready) else {
                    is_drained = false;
                    continue;
                };
                client.stage = Stage::Served;
                busy.insert(*order);
                let options = client.options;
                ready.push((step, Submitted::new(&client.batch, &client.mailbox, options.protocol, options.touch)));
            }
            if is_drained {
                drained.insert(changed);
            }
        }
        ready
    }

    /// Returns the distinct keys of the clients that can become ready without a write.
    pub(super) fn claimed_keys(&self) -> Vec<(Db, Vec<u8>)> {
        let state = self.state.lock();
        let clients = state.claimers.iter().filter_map(|order| state.clients.get(order));
        clients.flat_map(|client| &client.keys).into_set().into_iter().cloned().collect()
    }

    /// Returns the number of keys whose deletion would unblock a client, that is, those read by consumer groups.
    pub(crate) fn keys_waited_by_groups(&self) -> usize {
        let state = self.state.lock();
        let clients = state.clients.values().filter(|client| client.group.is_some());
        clients.flat_map(|client| &client.keys).into_set().len()
    }
}
