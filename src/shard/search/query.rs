//! Runs one shard's part of a query. The types cross the bus, so new variants go at the end.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use roaring::RoaringBitmap;

use super::indexed::Indexed;
use super::maintenance::{is_out_of_memory, start_if_due};
use super::view::{Demand, Exact};
use crate::codec::{Decode, Encode};
use crate::search::{Budget, Index, Part, Request, Result, SearchError, Source, Statistics, Summary};
use crate::shard::Shard;
use crate::shard::locks::SLOTS_LOCKED;
use crate::types::{NodeId, ReadPolicy, ShardId, Slot, SlotSet};
use crate::{clock, runtime};

/// The most keys of [`Task::Keys`].
pub(crate) const KEYS_PER_ANSWER: usize = 10_000;
/// After so many snapshots were outdated, a query keeps the store locked.
const UNLOCKED_ATTEMPTS_MAX: u32 = 2;
/// While an index's queries take less than this, they save the switch to a thread of their own.
const QUICK: Duration = Duration::from_micros(150);
/// Such a query starts over on a thread after this time.
const INLINE_MAX: Duration = Duration::from_micros(500);
/// Parsing and listing all documents do not check the time.
const INLINE_MAX_BYTES: usize = 1024;
const INLINE_DOCUMENTS_MAX: u64 = 1_000_000;
const BUILD_POLL: Duration = Duration::from_millis(2);
/// After this, FT.INFO describes an index as it is, with the progress of its build.
const SUMMARY_WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Encode, Decode)]
pub(crate) enum Task {
    /// Those for the scores of a command.
    Statistics(Vec<Vec<u8>>),
    /// A command, with the statistics of all shards if there are several.
    Run(Vec<Vec<u8>>, Option<Statistics>),
    /// The values of a field.
    Tags(Vec<u8>),
    /// Some keys.
    Keys,
    Summary,
}

#[derive(Encode, Decode)]
pub(crate) enum Output {
    Statistics(Statistics),
    Part(Part),
    Words(Vec<Vec<u8>>),
    Summary(Summary),
    /// The stamp is not the expected one, so the task was not run.
    Skipped,
}

#[derive(Encode, Decode)]
pub(crate) struct Question {
    pub(crate) shard: ShardId,
    pub(crate) scope: SlotSet,
    /// The index's ID, and the version of its definition.
    pub(crate) index: (u64, usize),
    pub(crate) expected_stamp: Option<u64>,
    /// If a transaction asks, the keys that it has written. They are left out.
    pub(crate) written: Option<Vec<Vec<u8>>>,
    pub(crate) timeout: Duration,
    pub(crate) task: Arc<Task>,
}

#[derive(Encode, Decode)]
pub(crate) enum Answer {
    /// With the index's stamp.
    Done(u64, Output),
    Failed(SearchError),
    /// This replica cannot answer. Who leads, if known.
    NotLeader(Option<NodeId>),
    /// The shard lacks these slots. Each comes with the shard that got it from there last.
    Moved(Vec<(Slot, Option<ShardId>)>),
    /// The replica does not know this definition, yet or any more.
    Undefined,
}

impl Question {
    pub(crate) async fn answer(self: &Arc<Self>, shard: &Arc<Shard>, policy: ReadPolicy) -> Answer {
        let (watcher, is_summary) = (&shard.search.watcher, matches!(*self.task, Task::Summary));
        let deadline = clock::instant() + if is_summary { SUMMARY_WAIT_MAX } else { self.timeout };
        let mut outdated = 0;
        loop {
            if shard.barrier(policy).await.is_err() {
                return Answer::NotLeader(shard.leader().filter(|_| !shard.is_leader()));
            }
            let Some(indexed) = watcher.get(self.index.0) else { return Answer::Undefined };
            let definition = Arc::clone(&indexed.backlog.lock().definition);
            if definition.version() < self.index.1 {
                return Answer::Undefined;
            }
            if shard.locks.has_locks()
                && !shard.outwait_prepared(|work| work.writes_to(|key| definition.covers(key))).await
            {
                return Answer::Failed(SearchError::Unavailable(SLOTS_LOCKED.to_owned()));
            }
            let attempt = match watcher.awaits_walk(&indexed) {
                true if is_out_of_memory(shard, &indexed) => Err(SearchError::OutOfMemory),
                true => Err(SearchError::Building),
                false => self.attempt(shard, &indexed, deadline, outdated >= UNLOCKED_ATTEMPTS_MAX).await,
            };
            match attempt {
                Ok(answer) => return answer,
                Err(SearchError::Outdated) if clock::instant() < deadline => outdated += 1,
                // A transaction holds up all other clients.
                Err(SearchError::Building) if self.written.is_none() && clock::instant() < deadline => {
                    start_if_due(shard);
                    tokio::time::sleep(BUILD_POLL).await;
                }
                Err(_) if is_summary => return Answer::Done(0, Output::Summary(watcher.summary(&indexed))),
                Err(error) => return Answer::Failed(error),
            }
        }
    }

    async fn attempt(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        indexed: &Arc<Indexed>,
        deadline: Instant,
        locks_store: bool,
    ) -> Result<Answer> {
        let since = clock::instant();
        if !locks_store && self.is_likely_quick(shard, indexed) {
            match self.meet(Demand { shard, indexed, since, deadline: deadline.min(since + INLINE_MAX), locks_store }) {
                Err(SearchError::TimedOut) => {}
                done => return done,
            }
        }
        let thread = Arc::clone(&indexed.threads).acquire_owned();
        let permit = tokio::time::timeout_at(deadline.into(), thread).await.or(Err(SearchError::TimedOut))?;
        let (question, shard, indexed) = (Arc::clone(self), Arc::clone(shard), Arc::clone(indexed));
        let running = runtime::spawn_blocking(move || {
            let _permit = permit;
            question.meet(Demand { shard: &shard, indexed: &indexed, since, deadline, locks_store })
        });
        running
            .await
            .unwrap_or_else(|_| Err(SearchError::Invalid("the search was interrupted; see the server's log".into())))
    }

    fn is_likely_quick(&self, shard: &Shard, indexed: &Indexed) -> bool {
        let (Task::Statistics(command) | Task::Run(command, _)) = &*self.task else { return false };
        let is_short = command.iter().map(|word| 1 + word.len()).sum::<usize>() <= INLINE_MAX_BYTES;
        indexed.was_quick.load(Relaxed) && is_short && self.written.is_none() && !shard.keyspaces.has_row_engines() && {
            let backlog = indexed.backlog.lock();
            backlog.is_empty(clock::now()) && backlog.summary.documents <= INLINE_DOCUMENTS_MAX
        }
    }

    fn meet(&self, demand @ Demand { shard, indexed, deadline, .. }: Demand<'_>) -> Result<Answer> {
        let begun = clock::instant();
        let answer = demand.meet().and_then(|exact| {
            if !self.scope.is_subset(&exact.owned) {
                let lacking = self.scope.difference(&exact.owned);
                return Ok(Answer::Moved(lacking.iter().map(|slot| (slot, shard.slots.sent_to(slot))).collect()));
            }
            // Each shard of a standalone server owns all slots, and has only its own keys.
            let is_whole =
                !shard.is_replicated() || exact.owned.intersection(&exact.index().definition.slots()) == self.scope;
            self.run(&exact, is_whole, &Budget::until(deadline)).map(|output| Answer::Done(exact.stamp, output))
        });
        indexed.was_quick.store(begun.elapsed() < QUICK, Relaxed);
        answer
    }

    fn run(&self, exact: &Exact<'_>, is_whole: bool, budget: &Budget) -> Result<Output> {
        if self.expected_stamp.is_some_and(|stamp| stamp != exact.stamp) {
            return Ok(Output::Skipped);
        }
        let index = exact.index();
        let mut scope = (!is_whole).then(|| index.documents_in(&self.scope));
        self.written.iter().flatten().for_each(|key| index.exclude(key, &mut scope));
        self.task.run((index, scope.as_ref()), &exact.view, budget)
    }
}

impl Task {
    pub(super) fn run(
        &self,
        (index, scope): (&Index, Option<&RoaringBitmap>),
        source: &dyn Source,
        budget: &Budget,
    ) -> Result<Output> {
        let parse =
            |command: &[Vec<u8>]| Request::parse(&index.definition, &Vec::from_iter(command.iter().map(Vec::as_slice)));
        Ok(match self {
            Task::Statistics(command) => Output::Statistics(parse(command)?.statistics(index, scope, budget)?),
            Task::Run(command, all) => {
                Output::Part(parse(command)?.run((index, scope), source, all.as_ref(), budget)?)
            }
            Task::Tags(field) => Output::Words(index.tags(field, scope, budget)?),
            Task::Keys => Output::Words(index.keys(scope).take(KEYS_PER_ANSWER).map(<[u8]>::to_vec).collect()),
            Task::Summary => {
                let summary = index.summary();
                Output::Summary(Summary { documents: scope.map_or(summary.documents, |scope| scope.len()), ..summary })
            }
        })
    }
}
