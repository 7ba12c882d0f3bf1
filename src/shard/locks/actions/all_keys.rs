//! Reads of all keys in a trial.
//!
//! All such reads see the trial's flushes and swaps. KEYRANGE and KEYCOUNT also see its other writes. For the remaining
//! commands, the driver corrects the replies.

use super::{Setting, Trial, failed};
use crate::command::visit_key_range;
use crate::resp::Reply;
use crate::shard::apply::outcome::conclude;
use crate::shard::locks::call::Response;
use crate::shard::locks::command::Command;
use crate::stats::counters::Tally;
use crate::storage::store::Fork;
use crate::types::rng::Rng;

impl Trial {
    pub(super) fn read_all_keys(
        &mut self,
        setting: &Setting<'_>,
        command: &Command<'_>,
        reply: &mut Reply<'_>,
        tally: &mut Tally,
    ) -> Result<(), Response> {
        let (db, empty) = (command.db, Fork::new(setting.store));
        let origin = self.fork.as_ref().map_or(Some(db), |fork| fork.origin(db));
        let stored = origin.map_or((empty.store(), db), |origin| (setting.store, origin));
        let Some(fork) = self.fork.as_ref().filter(|_| command.spec.is_key_range()) else {
            return setting.execute_read(stored, command, reply, (&mut self.rng, tally)).map(drop);
        };
        let visit = |source, visit: &mut dyn FnMut(&[u8]) -> bool| {
            let request = (command.spec.name, &command.args[..]);
            setting.read(source, |context| visit_key_range(context, request, &mut |key, _kind| visit(key)))
        };
        if command.spec.name == "KEYCOUNT" {
            let mut count = 0;
            let mut add = |is_counted| {
                count += i64::from(is_counted);
                is_counted
            };
            let counted = visit(stored, &mut |key| add(!fork.has(db, key)))
                .and_then(|()| visit((fork.store(), db), &mut |_key| add(true)));
            return conclude(counted.map(|()| reply.integer(count)), false, reply, 0).map(drop).map_err(failed);
        }
        // Copy the stored keys of the range into the fork, so that it has every key that can appear in the reply.
        let mut missing = Vec::new();
        let visited = visit(stored, &mut |key| {
            let is_missing = !fork.has(db, key);
            missing.extend(is_missing.then(|| key.to_vec()));
            is_missing
        });
        if visited.is_err() {
            return conclude(visited, false, reply, 0).map(drop).map_err(failed);
        }
        let fork = self.fork_of(setting, &Vec::from_iter(missing.iter().map(|key| (db, key.as_slice()))))?;
        setting.execute_read((fork.store(), db), command, reply, (&mut Rng::new(0), tally)).map(drop)
    }
}
