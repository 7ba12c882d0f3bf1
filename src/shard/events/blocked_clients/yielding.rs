//! Makes commands wait until clients that have [claimed](super::claims) a key have popped their elements.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::BlockedClients;
use super::claims::QueuePosition;
use super::probes::Probe;
use super::serving::available;
use crate::clock;
use crate::command::streams::{consumer_group, has_work};
use crate::command::{Access, CommandSpec, Databases, Flags, Group, Waiting, keys_of};
use crate::ordered::IntoTree;
use crate::runtime::join_all;
use crate::shard::Shard;
use crate::shard::queue::command_batch::{CommandBatch, Op};
use crate::storage::Kind;
use crate::types::Db;

/// Returns whether a command may read or remove elements that a blocked client would take. Blocking pops are excluded,
/// because they wait for their turn anyway.
#[inline]
pub fn sees_elements(spec: &CommandSpec) -> bool {
    match spec.group {
        Group::List | Group::SortedSet => spec.waits.is_none() && !spec.is_plain_push(),
        Group::Stream => spec.flags.has(Flags::SEES_DELIVERIES),
        Group::Generic => !spec.keys.is_empty(),
        _ => false,
    }
}

/// Returns whether a command may add elements that a blocked client would take.
pub fn adds_elements(spec: &CommandSpec) -> bool {
    match spec.group {
        Group::List | Group::SortedSet | Group::Geo | Group::Generic => {
            spec.flags.has(Flags::DENYOOM) || spec.moves_value()
        }
        Group::Stream => spec.is_plain_push(),
        _ => spec.flags.has(Flags::SCRIPT) && spec.is_write(),
    }
}

/// Returns the declared keys to which a command may add elements.
pub(crate) fn pushed_keys<'a>(spec: &CommandSpec, db: Db, args: &[&'a [u8]]) -> Vec<(Db, &'a [u8])> {
    if !adds_elements(spec) {
        return Vec::new();
    }
    let keys = keys_of(spec, args).unwrap_or_default();
    if let (Databases::Destination(of), Some(&(last, _))) = (spec.databases, keys.last()) {
        return Vec::from_iter(of(db, u16::MAX, args).map(|to| (to, args[last])));
    }
    keys.iter()
        .filter(|(_, access)| !matches!(access, Access::Read | Access::Take))
        .map(|&(at, _)| (db, args[at]))
        .collect()
}

/// Returns whether a command must yield to claims. In a transaction, blocking commands never queue, so they yield too.
fn yields(spec: &CommandSpec, is_in_transaction: bool) -> bool {
    sees_elements(spec) || spec.flags.has(Flags::SCRIPT) || (is_in_transaction && spec.waits.is_some())
}

impl BlockedClients {
    /// Returns whether the shard has any claim, and the batch has a command that would have to yield to one.
    #[inline]
    pub(crate) fn may_be_overtaken_by(&self, batch: &CommandBatch) -> bool {
        let mut has_transaction = false;
        self.has_claims()
            && batch.ops.iter().any(|op| {
                has_transaction |= matches!(op, Op::Transaction { .. });
                matches!(op, Op::Write { spec } | Op::Read { spec, .. } if yields(spec, has_transaction))
            })
    }

    /// Returns whether any key of a command is claimed.
    pub(crate) fn has_claim_on(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        self.has_claims()
            && keys_of(spec, args).unwrap_or_default().iter().any(|&(at, _)| self.is_claimed(db, args[at]))
    }

    fn is_claimed(&self, db: Db, key: &[u8]) -> bool {
        self.has_claims() && self.state.lock().claims.on(db, key).next().is_some()
    }
}

/// Keys that pending commands use and blocked clients have claimed.
#[derive(Default)]
pub(in crate::shard) struct Contested(pub(in crate::shard) BTreeSet<(Db, Vec<u8>)>);

impl Contested {
    pub(in crate::shard) fn add(
        &mut self,
        shard: &Shard,
        (spec, db, args): (&CommandSpec, Db, &[&[u8]]),
        is_in_transaction: bool,
    ) {
        if yields(spec, is_in_transaction) && (is_in_transaction || Waiting::of(spec, args).is_none()) {
            keys_of(spec, args).unwrap_or_default().iter().for_each(|&(at, _)| self.add_key(shard, db, args[at]));
        }
    }

    pub(in crate::shard) fn add_key(&mut self, shard: &Shard, db: Db, key: &[u8]) {
        if shard.events.blocked.is_claimed(db, key) {
            self.0.insert((db, key.to_vec()));
        }
    }

    /// Waits until earlier blocked clients have popped from these keys, or until the wait times out.
    pub(in crate::shard) async fn outwait(self, shard: &Arc<Shard>) {
        let (turn, probes) = (QueuePosition::behind_all(), self.probes(shard, true).await);
        let waits = Vec::from_iter(probes.iter().map(|probe| probe.find(shard, Some(turn))));
        join_all(waits).await;
    }

    /// Returns a probe for each claimed key that has an element. A probe completes once earlier clients have popped.
    /// With `may_be_prepared`, empty keys count too while the shard has locks, because a commit may fill them.
    pub(in crate::shard) async fn probes(self, shard: &Shard, may_be_prepared: bool) -> Vec<Probe> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let (shared, Some(store)) = (shard.shared(), shard.wait_for_read().await) else { return Vec::new() };
        let mut probes = Vec::new();
        for (db, key) in self.0 {
            let mut context = shard.read_context(&store, &shared, db, clock::now());
            context.touch = false;
            let state = shard.events.blocked.state.lock();
            let commands =
                state.claims.on(db, &key).map(|(kind, group)| (wait_for(&key, kind, group), kind)).into_map();
            drop(state);
            for (args, kind) in commands {
                let has_element = match kind {
                    Kind::Stream => has_work(&context, &Vec::from_iter(args.iter().map(Vec::as_slice))),
                    _ => available(&context, &key).0 == Some(kind),
                };
                if has_element || (may_be_prepared && store.has_locks()) {
                    probes.push(Probe { db, args, is_first: false, wait_ms: 0 });
                }
            }
        }
        probes
    }
}

/// Builds a blocking command that competes with a claim of this type and group.
fn wait_for(key: &[u8], kind: Kind, group: Option<&[u8]>) -> Vec<Vec<u8>> {
    let args: &[&[u8]] = match (kind, group) {
        (_, Some(group)) => &[b"XREADGROUP", b"BLOCK", b"0", b"GROUP", group, b"", b"STREAMS", key, b">"],
        (Kind::List, None) => &[b"BLPOP", key, b"0"],
        _ => &[b"BZPOPMIN", key, b"0"],
    };
    args.iter().map(|arg| arg.to_vec()).collect()
}

/// Waits until the clients that have claimed the keys of a batch have had their turn.
pub(in crate::shard) async fn yield_to_claims(shard: &Arc<Shard>, batch: &CommandBatch) {
    let mut contested = Contested::default();
    for request in batch.requests() {
        request
            .steps
            .iter()
            .for_each(|step| contested.add(shard, (step.spec, step.db, &step.borrowed()), request.is_transaction));
    }
    contested.outwait(shard).await;
}

/// Like `yield_to_claims`, for a blocking XREADGROUP, which runs once before it joins the queue.
pub(super) async fn yield_to_consumers(shard: &Arc<Shard>, batch: &CommandBatch) {
    let Some(step) = batch.single() else { return };
    let (db, args) = (step.db, step.borrowed());
    let Some(group) = consumer_group(&args) else { return };
    for (at, _) in keys_of(step.spec, &args).unwrap_or_default() {
        let first = shard.events.blocked.state.lock().claims.first((db, args[at], Kind::Stream, Some(&group)), None);
        if first != QueuePosition::NOBODY {
            let probe = Probe { db, args: wait_for(args[at], Kind::Stream, Some(&group)), is_first: false, wait_ms: 0 };
            probe.find(shard, Some(QueuePosition::behind_all())).await;
        }
    }
}
