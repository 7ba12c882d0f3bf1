//! Finds the first request of a trial that would see a pushed element before the client that is blocked on it.
//!
//! A trial computes all replies in advance, so a blocked client cannot pop between its requests. The transaction is cut
//! off before such a request instead, unless the request itself appends to the key: idle workers must not throttle
//! their producers.

use std::collections::{BTreeMap, BTreeSet};

use super::attempt::Attempt;
use super::routes::step_patience;
use crate::command::{Access, keys_of};
use crate::ordered::VecMap;
use crate::shard::locks::{Call, Command, Operation, Response};
use crate::types::slot::slot_of;
use crate::types::{Db, ShardId, Slot};

/// Limit on how often a request is deferred for blocked clients, because each deferral repeats its trial.
pub(super) const DEFERRALS_MAX: u8 = 8;

type Key = (Db, Vec<u8>);

/// Returns whether a write keeps the existing elements of its destination.
fn appends(write: &Operation) -> bool {
    let Operation::Command { db, args } = write else { return false };
    let keys = Command::parse(*db, args).and_then(|it| keys_of(it.spec, &it.args).ok()).unwrap_or_default();
    !keys.iter().any(|(_, access)| matches!(access, Access::Overwrite | Access::Create))
}

/// The pushes of one run, and the requests that follow them.
#[derive(Default)]
pub(super) struct Overtaking {
    /// The keys that earlier requests have pushed to, and that no request has used since.
    pushed: BTreeSet<Key>,
    /// The pushed keys that the current request has used.
    used: Vec<Key>,
    /// The position of the first request that has used each key after a push, without appending to it.
    first_users: BTreeMap<Key, usize>,
}

impl Overtaking {
    pub(super) fn note_use(&mut self, key: &Key) {
        self.used.extend(self.pushed.take(key));
    }

    pub(super) fn note_use_of_all_keys(&mut self) {
        self.used.extend(std::mem::take(&mut self.pushed));
    }

    pub(super) fn end_request(&mut self, position: usize, writes: &[(Slot, Operation)]) {
        let mut replaced = Vec::new();
        for (_, write) in writes {
            for (db, key) in write.pushed_keys() {
                if appends(write) {
                    self.pushed.insert((db, key.to_vec()));
                } else {
                    replaced.push((db, key.to_vec()));
                }
            }
        }
        for key in self.used.drain(..).filter(|key| !self.pushed.contains(key)) {
            self.first_users.entry(key).or_insert(position);
        }
        self.pushed.extend(replaced);
    }

    /// Returns the position of the first request that overtakes a blocked client; never 0. A leader that does not
    /// respond is assumed to have no blocked clients.
    pub(super) async fn first(&self, attempt: &Attempt) -> Option<usize> {
        let mut keys = VecMap::<ShardId, Vec<Key>>::new();
        for key in self.first_users.keys() {
            keys.entry(attempt.routes.shard_of(slot_of(&key.1))).or_default().push(key.clone());
        }
        let calls = keys.into_iter().map(|(shard, keys)| (shard, Call::Awaited(keys))).collect();
        let responses = attempt.routes.call_all(calls, step_patience(), None).await;
        let awaited =
            responses.into_iter().flat_map(|(_, it)| if let Response::Awaited(keys) = it { keys } else { Vec::new() });
        awaited.filter_map(|key| self.first_users.get(&key).copied()).min()
    }
}
