//! Commands on all keys, such as KEYS and DBSIZE. See `docs/internals/all-keys.md`.
//!
//! A command is split into one part per shard. The slots of a part are its *scope*. A shard executes a part only if it
//! owns the whole scope, and then only on the scope. The slots of a rejected part are regrouped and retried. So every
//! slot is processed exactly once, though not all at the same moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::time::Instant;

use super::driven::{Single, execute_limited};
use crate::cluster::forwarding;
use crate::cluster::forwarding::reroute::Hints;
use crate::cluster::node::errors::{NO_LEADER, REPLIES_OVER_LIMIT, STILL_MIGRATING};
use crate::cluster::node::merge::{Merge, Part, error_of_write, merge};
use crate::cluster::node::router::{Args, Target};
use crate::command::{Combine, CommandSpec, Shards, find};
use crate::limits::FORWARD_TIMEOUT;
use crate::ordered::VecMap;
use crate::resp::{Reply, ReplyReader};
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::replies::LateReply;
use crate::shard::{CommandBatch, ExecuteOptions, Mailbox, Moved};
use crate::types::rng::Rng;
use crate::types::{Db, ReadPolicy, SlotSet};

/// SWAPDB cannot be split: a slot that migrates between two parts would be swapped twice, or not at all.
const NO_SWAPDB: &str = "ERR SWAPDB is not allowed in a cluster with multiple shards";
/// KEYS locks all slots after transactions or migrations have invalidated this many reads without locks.
const UNLOCKED_READS_MAX: usize = 3;

impl Server {
    pub(in crate::server) fn may_migrate_slots(&self) -> bool {
        self.cluster.is_some()
    }

    /// Runs `part` concurrently for each shard that owns some of the slots in `left`, and returns each scope with its
    /// result.
    ///
    /// `part` gets a shard and its scope, and returns `Moved` if the shard did nothing. The result is `None` for slots
    /// whose owner was not found in time.
    pub(in crate::server) async fn each_slot_once<T: Send, F: Future<Output = Result<T, Moved>> + Send>(
        &self,
        mut left: SlotSet,
        part: impl Fn(Target, SlotSet) -> F,
    ) -> Vec<(SlotSet, Option<T>)> {
        let (mut done, mut deadline, mut hints) = (Vec::new(), None, Hints::default());
        loop {
            let scopes = self.divide(&left, deadline.map(|_| &hints)).into_iter();
            let (parts, scopes): (Vec<F>, Vec<SlotSet>) =
                scopes.map(|(target, scope)| (part(target, scope.clone()), scope)).unzip();
            for (scope, result) in scopes.into_iter().zip(join_all(parts).await) {
                match result {
                    Ok(result) => {
                        left.remove_all(&scope);
                        done.push((scope, Some(result)));
                    }
                    Err(moved) => hints.learn(&moved),
                }
            }
            if left.is_empty() {
                return done;
            }
            // The timeout starts after the first round, because the executed parts may have taken arbitrarily long.
            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + FORWARD_TIMEOUT) {
                done.push((left, None));
                return done;
            }
            hints.next_round().await;
        }
    }

    /// Groups slots by the shard to try next. Slots without a known shard are omitted.
    fn divide(&self, slots: &SlotSet, hints: Option<&Hints>) -> Vec<(Target, SlotSet)> {
        let Some((node, hints)) = self.cluster.as_ref().zip(hints) else {
            let router = self.router();
            let scopes = (0..router.len()).map(|position| router.slots_at(position).intersection(slots));
            return router.targets().iter().cloned().zip(scopes).filter(|(_, scope)| !scope.is_empty()).collect();
        };
        let (state, mut scopes) = (node.state().unwrap_or_default(), VecMap::<_, SlotSet>::new());
        let mut owners = slots.iter().map(|slot| (hints.shard_of(&state, slot), slot)).peekable();
        while let Some(&(shard, _)) = owners.peek() {
            let range = std::iter::from_fn(|| owners.next_if(|&(other, _)| other == shard));
            scopes.entry(shard).or_default().extend(range.map(|(_, slot)| slot));
        }
        scopes.into_iter().filter_map(|(shard, scope)| Some((node.newest_target(shard?)?, scope))).collect()
    }
}

pub(in crate::server) struct AllKeys {
    pub(super) server: Arc<Server>,
    mailbox: Arc<Mailbox>,
    db: Db,
    pub(super) options: ExecuteOptions,
    /// Remaining budget for the replies of all parts.
    bytes_left: AtomicUsize,
    /// Held while a part whose reply exceeded its share of `bytes_left` is retried with all of it.
    large_part: tokio::sync::Mutex<()>,
}

impl AllKeys {
    pub(in crate::server) fn new(server: &Arc<Server>, mailbox: Arc<Mailbox>, db: Db, options: ExecuteOptions) -> Self {
        let bytes_left = match server.limits.replies_max_bytes.load(Ordering::Relaxed) {
            0 => usize::MAX,
            bytes => bytes,
        };
        // A read is counted once as a whole, not once per part.
        let options = ExecuteOptions { count: false, ..options };
        let (server, large_part) = (Arc::clone(server), tokio::sync::Mutex::default());
        Self { server, mailbox, db, options, bytes_left: bytes_left.into(), large_part }
    }

    /// Executes a command on `slots`, and merges the replies of its parts.
    pub(in crate::server) async fn combined(
        &self,
        (spec, combine): (&'static CommandSpec, Combine),
        args: &[&[u8]],
        slots: SlotSet,
    ) -> LateReply {
        let replies = self.parts(spec, args, slots).await;
        let parts: Vec<Part<'_>> = replies.iter().map(|(_, reply)| (0, reply.as_slice())).collect();
        if let Some(error) = spec.is_write().then(|| error_of_write(&parts)).flatten() {
            return LateReply::error(&error, self.options.protocol);
        }
        let mut bytes = Vec::new();
        let is_error = merge(Merge::of(combine, args), &[], &parts, self.options.protocol, &mut bytes);
        LateReply { bytes, is_error }
    }

    /// Reads all slots without locks, but never sees only part of a cross-shard transaction.
    ///
    /// The shards' votes are counted before and after the read. Each part waits for the transactions that its shard has
    /// already prepared. So a transaction can be seen in part only if a shard prepares it after the first count, which
    /// changes the second count and causes a retry.
    async fn validated(&self, (spec, combine): (&'static CommandSpec, Combine), args: &[&[u8]]) -> LateReply {
        let options = ExecuteOptions { policy: self.options.policy.stricter(ReadPolicy::Lease), ..self.options };
        for _ in 0..UNLOCKED_READS_MAX {
            let read = Self::new(&self.server, self.mailbox.sibling(), self.db, options);
            let scopes = self.server.divide(&SlotSet::all(), None);
            let shards = Vec::from_iter(scopes.iter().map(|(target, _)| target.id()));
            let Some(before) = self.server.count_votes(&shards, options.policy).await else {
                return LateReply::error(NO_LEADER, options.protocol);
            };
            let parts = Vec::from_iter(
                scopes.into_iter().map(|(target, scope)| read.part(target, scope, spec, Args::from_slice(args))),
            );
            let Ok(replies) = join_all(parts).await.into_iter().collect::<Result<Vec<_>, _>>() else { continue };
            let parts: Vec<Part<'_>> = replies.iter().map(|reply| (0, reply.as_slice())).collect();
            let mut bytes = Vec::new();
            let is_error = merge(Merge::of(combine, args), &[], &parts, options.protocol, &mut bytes);
            if is_error || self.server.count_votes(&shards, options.policy).await == Some(before) {
                self.server.counters.cross_shard.validated.fetch_add(u64::from(!is_error), Ordering::Relaxed);
                return LateReply { bytes, is_error };
            }
        }
        self.locked(spec, args, options).await
    }

    /// Executes a command as a transaction that locks all slots.
    async fn locked(&self, spec: &'static CommandSpec, args: &[&[u8]], options: ExecuteOptions) -> LateReply {
        let (mut batch, mailbox) = (CommandBatch::default(), self.mailbox.sibling());
        batch.push(spec, self.db, args);
        let single = Single { batch, watches: Vec::new(), mailbox, options, is_redirected: false, caller: None };
        single.at_driver(&self.server).await.into()
    }

    /// Executes a command atomically on all slots. A single shard needs no transaction, unless it has split meanwhile.
    pub(super) async fn atomic(&self, (spec, combine): (&'static CommandSpec, Combine), args: &[&[u8]]) -> LateReply {
        if let [target] = self.server.router().targets()
            && let Ok(bytes) = self.part(target.clone(), SlotSet::all(), spec, Args::from_slice(args)).await
        {
            return LateReply { is_error: ReplyReader::new(&bytes).error().is_some(), bytes };
        }
        if !spec.is_write() {
            return self.validated((spec, combine), args).await;
        }
        self.locked(spec, args, ExecuteOptions { count: spec.is_write(), ..self.options }).await
    }

    pub(super) async fn drop_indexes(&self, reply: LateReply) -> LateReply {
        let dropped = if reply.is_error { Ok(()) } else { self.server.drop_all_indexes().await };
        dropped.map_or_else(|error| LateReply::error(&error.to_string(), self.options.protocol), |()| reply)
    }

    /// Executes `RANDOMKEY`: picks a part with a probability proportional to its key count, then one of its keys.
    pub(super) async fn random_key(&self, spec: &'static CommandSpec, args: &[&[u8]], slots: SlotSet) -> LateReply {
        let dbsize = find(b"DBSIZE").expect("it is in the table");
        let (mut counted, mut failure) = (Vec::new(), None);
        for (scope, reply) in self.parts(dbsize, &[b"DBSIZE"], slots).await {
            if ReplyReader::new(&reply).error().is_some() {
                failure = Some(reply);
            } else if let count @ 1.. = ReplyReader::new(&reply).integer().unsigned_abs() {
                counted.push((scope, count));
            }
        }
        let total: u64 = counted.iter().map(|(_, count)| count).sum();
        let mut chosen = Rng::new(self.server.counters.next_read_seed()).below(total.max(1));
        let first = counted.iter().position(|&(_, count)| {
            let is_here = chosen < count;
            chosen = chosen.saturating_sub(count);
            is_here
        });
        // If all keys of the chosen part have expired, another may have some left.
        counted.rotate_left(first.unwrap_or(0));
        for (scope, _) in counted {
            for (_, reply) in self.parts(spec, args, scope).await {
                if ReplyReader::new(&reply).error().is_some() {
                    failure = Some(reply);
                } else if !ReplyReader::new(&reply).is_nil() {
                    return reply.into();
                }
            }
        }
        // A shard that could not be read may have keys.
        let is_error = failure.is_some();
        let mut bytes = failure.unwrap_or_default();
        if !is_error {
            Reply::new(&mut bytes, self.options.protocol).null();
        }
        LateReply { bytes, is_error }
    }

    /// Executes a command in parts, and returns the scope and reply of each. Every slot is in exactly one scope.
    pub(super) async fn parts(
        &self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        slots: SlotSet,
    ) -> Vec<(SlotSet, Vec<u8>)> {
        let part = |target, scope| self.part(target, scope, spec, Args::from_slice(args));
        let parts = self.server.each_slot_once(slots, part).await.into_iter();
        parts.map(|(scope, reply)| (scope, reply.unwrap_or_else(|| self.error(STILL_MIGRATING)))).collect()
    }

    /// Returns the reply of one shard, or `Moved` if the shard does not own the whole scope.
    async fn part(
        &self,
        target: Target,
        scope: SlotSet,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<Vec<u8>, Moved> {
        if spec.is_swap() && !scope.is_all() {
            return Ok(self.error(NO_SWAPDB));
        }
        let (mut batch, mailbox, shards) =
            (CommandBatch::default(), self.mailbox.sibling(), self.server.router().len());
        batch.push(spec, self.db, &args);
        // Without migrations, only SCAN covers fewer slots than its shard owns.
        if self.server.may_migrate_slots() || matches!(spec.shards, Shards::InTurn) {
            batch.limit_to(scope);
        }
        // Concurrent parts get equal shares of the reply budget. Larger parts are retried one at a time.
        let mut turn = None;
        let replies = loop {
            let share = self.bytes_left.load(Ordering::Relaxed) / if turn.is_some() { 1 } else { shards.max(1) };
            mailbox.limit_replies(if spec.is_write() { 0 } else { share.max(1) });
            let replies = match self.server.cluster.as_ref() {
                Some(node) => forwarding::execute_at(node, &target, &mut batch, &mailbox, self.options).await?,
                None => execute_limited(&self.server, &target, &mut batch, &mailbox, self.options, false).await,
            };
            if !replies.bytes.is_cut() {
                break replies.bytes.into_vec();
            }
            if turn.is_some() {
                return Ok(self.error(REPLIES_OVER_LIMIT));
            }
            turn = Some(self.large_part.lock().await);
        };
        // Other nodes apply their own reply limit, not this part's share, so the size is checked again here.
        let take = |left: usize| left.checked_sub(replies.len());
        let fits = spec.is_write() || self.bytes_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        Ok(if fits { replies } else { self.error(REPLIES_OVER_LIMIT) })
    }

    fn error(&self, text: &str) -> Vec<u8> {
        LateReply::error(text, self.options.protocol).bytes
    }
}
