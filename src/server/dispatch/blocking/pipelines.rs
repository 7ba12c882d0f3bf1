//! Interrupts a pipeline after a push, so that a client that blocks on several slots can pop first.
//!
//! Only the clients that were waiting at the first interruption are served. So the cost depends on the number of
//! waiters, not on the pipeline's length.

use std::collections::{BTreeMap, BTreeSet};

use super::polling::probe_owner;
use crate::command::{CommandSpec, Flags, keys_of};
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::dispatch::dispatcher::Dispatcher;
use crate::server::dispatch::request::{Command, Request};
use crate::shard::{Finding, Probe, QueuePosition, adds_elements, arrival_order, pushed_keys, sees_elements};
use crate::stats::awaited::{AwaitedKeys, KeyHash};
use crate::types::slot::slot_of;
use crate::types::{Db, UnixMs};

/// If the same waiter is still first after this many interruptions, the pipeline is assumed to have nothing for it.
const FUTILE_MAX: u8 = 3;
const KEYS_MAX: usize = 1024;

type Key = (Db, Vec<u8>);

/// A connection's pushes to [awaited keys](crate::stats::awaited).
#[derive(Default)]
pub(in crate::server::dispatch) struct Pushes {
    /// The keys that were pushed to since the last interruption.
    keys: BTreeSet<Key>,
    is_interrupted: bool,
    /// The `arrival_order` at the first interruption. Clients that block later do not interrupt the pipeline.
    since: Option<u64>,
    /// The arrival order of each key's first waiter, and for how many interruptions that waiter has stayed first.
    first_waiters: BTreeMap<Key, (u64, u8)>,
}

impl Pushes {
    /// Resets the state, so that the next pipeline serves new waiters. Returns whether no pushed keys remain.
    pub(in crate::server::dispatch) fn end_pipeline(&mut self) -> bool {
        (self.first_waiters, self.since) = Default::default();
        self.keys.is_empty()
    }

    fn remember(&mut self, mut pushed: Vec<Key>) {
        pushed.retain(|key| self.may_serve(key));
        while self.keys.len() >= KEYS_MAX {
            self.keys.pop_first();
        }
        self.keys.extend(pushed);
    }

    /// Forgets the keys on which no client is blocked any more, so that the connection does not probe their leaders.
    fn remove_unawaited(&mut self, awaited: &AwaitedKeys, now: UnixMs) {
        self.keys.retain(|(_, key)| awaited.has(KeyHash::of(key), now));
    }

    fn may_serve(&self, key: &Key) -> bool {
        let known = self.first_waiters.get(key).zip(self.since);
        known.is_none_or(|(&(first, times), since)| first < since && times < FUTILE_MAX)
    }

    /// Returns whether a command may read or remove a pushed element. Commands that only push are exempt, or idle
    /// workers would throttle their producer.
    fn are_seen_by(&self, (spec, db, args): Command<'_>) -> bool {
        let is_pushed = |&(at, _): &(usize, _)| self.keys.contains(&(db, args[at].to_vec()));
        let may_use_any_key = spec.flags.has(Flags::SCRIPT) || spec.is_about_all_keys();
        !self.keys.is_empty()
            && !spec.is_plain_push()
            && (may_use_any_key || keys_of(spec, args).unwrap_or_default().iter().any(is_pushed))
    }

    /// If the pipeline is interrupted, waits until blocked clients have popped. Execute the pending batches first.
    pub(in crate::server::dispatch) async fn outwait(&mut self, server: &Server) {
        if !std::mem::take(&mut self.is_interrupted) {
            return;
        }
        if self.first_waiters.len() >= KEYS_MAX {
            self.end_pipeline();
        }
        self.since.get_or_insert_with(arrival_order);
        let ask = |(db, key): Key| async move {
            let found =
                probe_owner(server, slot_of(&key), &Probe::of_claims(db, &key), Some(QueuePosition::behind_all()))
                    .await;
            ((db, key), if let Ok(Finding::FirstWaiter(order)) = found { order } else { QueuePosition::NOBODY })
        };
        for (key, first) in join_all(std::mem::take(&mut self.keys).into_iter().map(ask)).await {
            let known = self.first_waiters.entry(key).or_default();
            *known = (first, if known.0 == first { known.1 + 1 } else { 1 });
        }
    }
}

/// Returns whether the shard's leader can be relied on to delay this command until blocked clients have popped.
/// Commands that also push are excluded: BLMOVE, for example, is not delayed for its destination key.
fn waits_at_leader(spec: &CommandSpec) -> bool {
    spec.flags.has(Flags::SCRIPT) || ((sees_elements(spec) || spec.waits.is_some()) && !adds_elements(spec))
}

impl Dispatcher<'_> {
    /// Returns whether a command, or the block of an EXEC, must wait for the pending batches and the pops that they
    /// enable. If not, records the command's own pushes.
    #[inline]
    pub(in crate::server::dispatch) fn may_overtake_waiter(&self, request: &mut Request<'_>) -> bool {
        self.server.counters.awaited.any(self.now) && self.follows_push(request)
    }

    #[inline(never)]
    fn follows_push(&self, request: &mut Request<'_>) -> bool {
        if !self.mode(request.session).keeps_order() {
            return false;
        }
        let (command, is_first, pushes) = (request.command(), request.batches.is_empty(), &mut request.batches.pushes);
        let (mut follows, mut pushed) = (false, Vec::new());
        let mut examine = |command @ (spec, db, args): Command<'_>| {
            follows |= !(is_first && waits_at_leader(spec))
                && pushes.as_ref().is_some_and(|pushes| pushes.are_seen_by(command));
            let is_awaited = |(_, key): &(Db, &[u8])| self.server.counters.awaited.has(KeyHash::of(key), self.now);
            pushed.extend(pushed_keys(spec, db, args).into_iter().filter(is_awaited).map(|it| (it.0, it.1.to_vec())));
        };
        match &request.session.transaction {
            Some(block) => block.commands.iter().for_each(|it| examine((it.spec, it.db, &it.borrowed()))),
            None => examine(command),
        }
        // An extra flush would consume CLIENT REPLY SKIP.
        follows &= !request.session.skips_next();
        if follows || !pushed.is_empty() {
            let pushes = pushes.get_or_insert_default();
            if follows {
                pushes.remove_unawaited(&self.server.counters.awaited, self.now);
            } else {
                pushes.remember(pushed);
            }
            pushes.is_interrupted = follows;
        }
        follows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushes_are_forgotten_one_by_one_and_when_nobody_waits() {
        let (mut pushes, awaited) = (Pushes::default(), AwaitedKeys::default());
        (0..=KEYS_MAX).for_each(|number| pushes.remember(vec![(Db(0), number.to_string().into_bytes())]));
        assert_eq!(pushes.keys.len(), KEYS_MAX);
        awaited.note(KeyHash::of(b"7"), UnixMs(0));
        awaited.note(KeyHash::of(b"8"), UnixMs(60_000));
        pushes.remove_unawaited(&awaited, UnixMs(60_000));
        assert_eq!(Vec::from_iter(pushes.keys), [(Db(0), b"8".to_vec())]);
    }
}
