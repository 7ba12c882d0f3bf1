//! Interrupts a pipeline behind a push, so that a client that blocks on several slots can pop first.
//!
//! Only those who waited at the first interruption get a turn. So the cost follows their number and that of the keys, not the pipeline's length.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::polling::probe_owner;
use crate::command::{CommandSpec, Flags, Group, keys_of};
use crate::server::Server;
use crate::server::dispatch::dispatcher::Dispatcher;
use crate::server::dispatch::request::Request;
use crate::shard::{Finding, Probe, Turn, adds_elements, arrival_order, pushed_keys, sees_elements};
use crate::stats::awaited::KeyHash;
use crate::types::Db;
use crate::types::slot::slot_of;

/// After so many interruptions that leave the same waiter first, the pipeline is assumed to bring it nothing.
const FUTILE_MAX: u8 = 3;
/// Bounds the memory of a pipeline that never ends.
const KEYS_MAX: usize = 1024;

type Key = (Db, Vec<u8>);

/// A pipeline's pushes to [awaited keys](crate::stats::awaited).
#[derive(Default)]
pub(in crate::server::dispatch) struct Pushes {
    /// Those of the pending batches.
    pending: BTreeSet<Key>,
    /// One of them is at an [awaited end](KeyHash::ends).
    is_urgent: bool,
    is_interrupted: bool,
    /// Those whose pops were not waited for, also of earlier pipelines.
    unsettled: BTreeSet<Key>,
    /// A client is about to move a pushed element. Any list may be its destination.
    has_move: bool,
    /// The place of the first interruption among the waiters.
    since: Option<u64>,
    /// The place of each key's first waiter, and how often it was found.
    first_waiters: BTreeMap<Key, (u64, u8)>,
}

impl Pushes {
    /// Forgets a pipeline. Returns whether nothing is left.
    pub(in crate::server::dispatch) fn end_pipeline(&mut self) -> bool {
        *self = Self { unsettled: std::mem::take(&mut self.unsettled), has_move: self.has_move, ..Self::default() };
        self.unsettled.is_empty()
    }

    fn may_serve(&self, key: &Key) -> bool {
        let known = self.first_waiters.get(key).zip(self.since);
        known.is_none_or(|(&(first, times), since)| first < since && times < FUTILE_MAX)
    }

    /// Follows the execution of the batches. If the pipeline was interrupted, or a push is urgent, it waits for the pops.
    pub(in crate::server::dispatch) async fn outwait(&mut self, server: &Server) {
        if !(std::mem::take(&mut self.is_interrupted) | std::mem::take(&mut self.is_urgent)) {
            return self.pending.clear();
        }
        if self.first_waiters.len() >= KEYS_MAX {
            (self.first_waiters, self.since) = Default::default();
        }
        self.since.get_or_insert_with(arrival_order);
        let ask = |(db, key): Key| async move {
            let found = probe_owner(server, slot_of(&key), &Probe::of_claims(db, &key), Some(Turn::behind_all())).await;
            ((db, key), if let Ok(Finding::FirstWaiter(order)) = found { order } else { Turn::NOBODY })
        };
        for (key, first) in join_all(std::mem::take(&mut self.pending).into_iter().map(ask)).await {
            let known = self.first_waiters.entry(key).or_default();
            *known = (first, if known.0 == first { known.1 + 1 } else { 1 });
        }
    }
}

impl Dispatcher<'_> {
    /// Whether a command, or the block of an EXEC, must wait for the pending batches. If not, its own pushes are noted.
    #[inline]
    pub(in crate::server::dispatch) fn may_overtake_waiter(&self, request: &mut Request<'_>) -> bool {
        self.server.counters.awaited.any(self.now) && self.follows_push(request)
    }

    #[inline(never)]
    fn follows_push(&self, request: &mut Request<'_>) -> bool {
        let (db, is_first, pushes) = (request.session.db, request.batches.is_empty(), &mut request.batches.pushes);
        let pending = pushes.as_ref().map(|it| &it.pending).filter(|it| !it.is_empty() && !is_first);
        let is_behind_move = pushes.as_ref().is_some_and(|it| it.has_move);
        let unsettled = pushes.as_ref().map(|it| &it.unsettled).filter(|it| !it.is_empty());
        let is_awaited = |key| self.server.counters.awaited.has(key, self.now);
        let (mut follows, mut own) = (false, Vec::new());
        let mut examine = |spec: &CommandSpec, args: &[&[u8]]| {
            let is_urgent = |key: &[u8]| match (spec.name, KeyHash::of(key).ends().map(is_awaited)) {
                ("LPUSH", [left, _]) => left,
                ("RPUSH", [_, right]) => right,
                (_, [left, right]) => left && right,
            };
            let repeats_push = || {
                matches!(spec.name, "LPUSH" | "RPUSH")
                    && unsettled.is_some_and(|keys| keys.contains(&(db, args[1].to_vec())))
            };
            follows |= is_behind_move
                && matches!(spec.group, Group::List | Group::Generic)
                && !spec.keys.is_empty()
                && !repeats_push();
            // Behind an executed push, the leader makes the commands on elements wait, but not at the destination of a move.
            let waits_at_leader = spec.flags.has(Flags::SCRIPT)
                || ((sees_elements(spec) || spec.waits.is_some()) && !adds_elements(spec));
            for pushed in pending.into_iter().chain(unsettled.filter(|_| !waits_at_leader)) {
                follows |= spec.flags.has(Flags::SCRIPT) || spec.is_about_all_keys();
                // The producer of a queue would otherwise go at the pace of its idle workers.
                let is_push = matches!(spec.name, "LPUSH" | "RPUSH" | "ZADD" | "XADD");
                let mut keys = keys_of(spec, args).unwrap_or_default().into_iter().map(|(at, _)| args[at]);
                follows |= keys.any(|key| {
                    is_awaited(KeyHash::of(key)) && (!is_push || is_urgent(key)) && pushed.contains(&(db, key.to_vec()))
                });
            }
            let pushed = pushed_keys(spec, db, args).into_iter().filter(|(_, key)| is_awaited(KeyHash::of(key)));
            own.extend(pushed.map(|(db, key)| ((db, key.to_vec()), is_urgent(key))));
        };
        match &request.session.transaction {
            Some(block) => block.commands.iter().for_each(|queued| examine(queued.spec, &queued.borrowed())),
            None => examine(request.spec, request.args),
        }
        if follows || (!own.is_empty() && self.server.keeps_order(request.session)) {
            let pushes = pushes.get_or_insert_default();
            pushes.is_interrupted = follows;
            own.retain(|(key, _)| !follows && pushes.may_serve(key));
            if follows {
                pushes.pending.append(&mut pushes.unsettled);
                pushes.has_move = false;
            }
            for (key, _) in own.iter().filter(|&(_, is_urgent)| !is_urgent) {
                if pushes.unsettled.len() >= KEYS_MAX {
                    pushes.unsettled.pop_first();
                }
                pushes.unsettled.insert(key.clone());
            }
            pushes.has_move |= own.iter().any(|((_, key), _)| is_awaited(KeyHash::of(key).moved()));
            pushes.is_urgent |= own.iter().any(|&(_, is_urgent)| is_urgent);
            pushes.pending.extend(own.into_iter().map(|(key, _)| key));
        }
        follows
    }
}
