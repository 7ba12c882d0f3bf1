//! Runs one shard's part of a query. These types are sent over the bus, so new variants must go at the end.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use roaring::RoaringBitmap;

use super::indexed::Indexed;
use super::maintenance::{is_out_of_memory, start_if_due};
use super::view::{Demand, Exact, Mode};
use crate::codec::{Decode, Encode};
use crate::search::{Budget, Index, Part, Portion, Request, Result, Scale, SearchError, Source, Statistics, Summary};
use crate::shard::Shard;
use crate::shard::locks::SLOTS_LOCKED;
use crate::types::{NodeId, ReadPolicy, ShardId, Slot, SlotSet};
use crate::{clock, runtime};

pub(crate) const KEYS_PER_ANSWER: usize = 10_000;
/// After this many attempts have failed on an outdated snapshot, a query keeps the store locked while it runs.
const UNLOCKED_ATTEMPTS_MAX: u32 = 2;
/// If an index's last query took less than this, the next runs inline, to save a thread switch.
const QUICK: Duration = Duration::from_micros(150);
/// An inline query restarts on a blocking thread after this time.
const INLINE_MAX: Duration = Duration::from_micros(500);
/// Limits for inline queries, because parsing and listing all documents do not check the deadline.
const INLINE_MAX_BYTES: usize = 1024;
const INLINE_DOCUMENTS_MAX: u64 = 1_000_000;
/// A query that has waited this long for a thread gets a short attempt on the spare thread.
const SPARE_THREAD_WAIT: Duration = Duration::from_millis(10);
const SPARE_THREAD_MAX: Duration = Duration::from_millis(100);
const BUILD_POLL: Duration = Duration::from_millis(2);
/// How long FT.INFO waits for an index to be up to date. It then reports the current state and build progress.
const SUMMARY_WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Encode, Decode)]
pub(crate) enum Task {
    /// Collects the term statistics for scoring a command.
    Statistics(Vec<Vec<u8>>),
    /// Like `RunAtLevel` with `Portion::Whole`. Only release 0.8.0 sends this, until it has read its metadata.
    Run(Vec<Vec<u8>>, Option<Statistics>),
    /// Lists the values of a tag field.
    Tags(Vec<u8>),
    /// Lists up to `KEYS_PER_ANSWER` keys.
    Keys,
    Summary,
    /// Like `RunAtLevel`. Only release 0.8.0 sends this, until it has read its metadata.
    RunPortion(Vec<Vec<u8>>, Scale, Portion),
    /// Runs a command, and returns a portion of its result. Only release 0.8.0 reads the request's feature level.
    RunAtLevel(Vec<Vec<u8>>, Scale, Portion, u8),
}

#[derive(Encode, Decode)]
pub(crate) enum Output {
    Statistics(Statistics),
    Part(Part),
    Words(Vec<Vec<u8>>),
    Summary(Summary),
    /// The index's change counter differs from `Question::expected_stamp`, so the task was not run.
    Skipped,
    /// A partial result that ends before this key.
    Stretch(Part, Vec<u8>),
}

#[derive(Encode, Decode)]
pub(crate) struct Question {
    pub(crate) shard: ShardId,
    pub(crate) scope: SlotSet,
    /// The index's ID, and the version of its definition.
    pub(crate) index: (u64, usize),
    pub(crate) expected_stamp: Option<u64>,
    /// If the query runs in a transaction, the keys that it has written. They are excluded from the results.
    pub(crate) written: Option<Vec<Vec<u8>>>,
    pub(crate) timeout: Duration,
    pub(crate) task: Arc<Task>,
}

#[derive(Encode, Decode)]
pub(crate) enum Answer {
    /// The index's change counter (`Backlog::stamp`) and the result.
    Done(u64, Output),
    Failed(SearchError),
    /// This replica cannot serve the query. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// The shard does not own these slots. Each is paired with the shard to which it last went.
    Moved(Vec<(Slot, Option<ShardId>)>),
    /// The replica does not have this definition yet, or has dropped it.
    Undefined,
}

impl Question {
    pub(crate) async fn answer(self: &Arc<Self>, shard: &Arc<Shard>, policy: ReadPolicy) -> Answer {
        let (watcher, is_summary) = (&shard.search.watcher, matches!(*self.task, Task::Summary));
        let deadline = clock::instant() + if is_summary { SUMMARY_WAIT_MAX } else { self.timeout };
        let (mut outdated, mut was_building) = (0, false);
        loop {
            if shard.barrier(policy).await.is_err() {
                return Answer::NotLeader(shard.leader().filter(|_| !shard.is_leader()));
            }
            let Some(indexed) = watcher.get(self.index.0) else { return Answer::Undefined };
            let definition = Arc::clone(&indexed.backlog.lock().definition);
            if definition.version() < self.index.1 {
                return Answer::Undefined;
            }
            if shard.locks.has_locks() {
                let commits = shard.wait_for_prepared(|work| work.writes_to(|key| definition.covers(key)));
                match shard.reads.unless_stuck(commits).await {
                    Some(true) => {}
                    Some(false) => return Answer::Failed(SearchError::Unavailable(SLOTS_LOCKED.to_owned())),
                    None => return Answer::NotLeader(shard.leader()),
                }
            }
            let attempt = match watcher.awaits_walk(&indexed) {
                true if is_out_of_memory(shard, &indexed) => Err(SearchError::OutOfMemory),
                true => Err(SearchError::Building),
                false => self.attempt(shard, &indexed, deadline, outdated >= UNLOCKED_ATTEMPTS_MAX).await,
            };
            match attempt {
                Ok(answer) => return answer,
                Err(SearchError::Outdated) if clock::instant() < deadline => outdated += 1,
                // A query in a transaction does not wait for the build, because its locks block all other clients.
                Err(SearchError::Building) if self.written.is_none() && clock::instant() < deadline => {
                    was_building = true;
                    start_if_due(shard);
                    tokio::time::sleep(BUILD_POLL).await;
                }
                Err(_) if is_summary => return Answer::Done(0, Output::Summary(watcher.summary(&indexed))),
                Err(SearchError::TimedOut) if was_building => return Answer::Failed(SearchError::Building),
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
        let (since, mode) = (clock::instant(), if locks_store { Mode::LockStore } else { Mode::Aside });
        let demand = Demand { shard, indexed, since, deadline, mode };
        if !locks_store && self.is_likely_quick(shard, indexed) {
            match self.meet(Demand { deadline: deadline.min(since + INLINE_MAX), mode: Mode::Inline, ..demand }) {
                Err(SearchError::TimedOut) => {}
                done => return done,
            }
        }
        let mut thread =
            std::pin::pin!(tokio::time::timeout_at(deadline.into(), Arc::clone(&indexed.threads).acquire_owned()));
        let spare = async {
            tokio::time::sleep(SPARE_THREAD_WAIT).await;
            Arc::clone(&indexed.spare_thread).acquire_owned().await
        };
        let permit = tokio::select! {
            biased;
            permit = &mut thread => permit,
            spare = spare => {
                let deadline = deadline.min(clock::instant() + SPARE_THREAD_MAX);
                match self.meet_aside(spare, Demand { deadline, ..demand }).await {
                    Err(SearchError::TimedOut) => thread.await,
                    done => return done,
                }
            }
        };
        self.meet_aside(permit.or(Err(SearchError::TimedOut))?, demand).await
    }

    async fn meet_aside(self: &Arc<Self>, permit: impl Send + 'static, demand: Demand<'_>) -> Result<Answer> {
        let Demand { shard, indexed, since, deadline, mode } = demand;
        let (question, shard, indexed) = (Arc::clone(self), Arc::clone(shard), Arc::clone(indexed));
        let running = runtime::run_blocking(move || {
            let _permit = permit;
            question.meet(Demand { shard: &shard, indexed: &indexed, since, deadline, mode })
        });
        running
            .await
            .unwrap_or_else(|_| Err(SearchError::Invalid("the search was interrupted; see the server's log".into())))
    }

    fn is_likely_quick(&self, shard: &Shard, indexed: &Indexed) -> bool {
        let (Task::Statistics(command) | Task::RunAtLevel(command, _, Portion::Whole, _)) = &*self.task else {
            return false;
        };
        let is_short = command.iter().map(|word| 1 + word.len()).sum::<usize>() <= INLINE_MAX_BYTES;
        indexed.was_quick.load(Relaxed) && is_short && self.written.is_none() && !shard.keyspaces.has_row_engines() && {
            let backlog = indexed.backlog.lock();
            backlog.is_empty(clock::now()) && backlog.summary.documents <= INLINE_DOCUMENTS_MAX
        }
    }

    fn meet(&self, demand @ Demand { shard, indexed, deadline, .. }: Demand<'_>) -> Result<Answer> {
        let begun = clock::instant();
        let answer = demand.meet().and_then(|exact| {
            if !self.scope.is_subset(&exact.snapshot.owned) {
                let lacking = self.scope.difference(&exact.snapshot.owned);
                return Ok(Answer::Moved(lacking.iter().map(|slot| (slot, shard.slots.sent_to(slot))).collect()));
            }
            // Each shard of a standalone server owns all slots, but holds only its own keys.
            let is_whole = !shard.is_replicated()
                || exact.snapshot.owned.intersection(&exact.index.definition.slots()) == self.scope;
            self.run(&exact, is_whole, &Budget::until(deadline))
                .map(|output| Answer::Done(exact.snapshot.stamp, output))
        });
        indexed.was_quick.store(begun.elapsed() < QUICK, Relaxed);
        answer
    }

    fn run(&self, exact: &Exact<'_>, is_whole: bool, budget: &Budget) -> Result<Output> {
        if self.expected_stamp.is_some_and(|stamp| stamp != exact.snapshot.stamp) {
            return Ok(Output::Skipped);
        }
        let index = &*exact.index;
        let mut scope = if is_whole { index.owned_documents() } else { Some(index.documents_in(&self.scope)) };
        self.written.iter().flatten().for_each(|key| index.exclude(key, &mut scope));
        self.task.run((index, scope.as_ref()), self.index.1, &exact.view, budget)
    }
}

impl Task {
    pub(super) fn run(
        &self,
        (index, scope): (&Index, Option<&RoaringBitmap>),
        version: usize,
        source: &dyn Source,
        budget: &Budget,
    ) -> Result<Output> {
        let parse = |command: &[Vec<u8>]| {
            Request::parse(&index.definition.as_of(version), &Vec::from_iter(command.iter().map(Vec::as_slice)))
        };
        Ok(match self {
            Task::Statistics(command) => Output::Statistics(parse(command)?.statistics(index, scope, budget)?),
            Task::Run(command, all) => {
                let scale = Scale { statistics: all.clone(), top_score: None };
                Output::Part(parse(command)?.run((index, scope), source, (&Portion::Whole, &scale), budget)?.0)
            }
            Task::RunPortion(command, scale, portion) | Task::RunAtLevel(command, scale, portion, _) => {
                match parse(command)?.run((index, scope), source, (portion, scale), budget)? {
                    (part, None) => Output::Part(part),
                    (part, Some(next_key)) => Output::Stretch(part, next_key),
                }
            }
            Task::Tags(field) => Output::Words(index.tags(field, scope, budget)?),
            Task::Keys => Output::Words(index.keys(scope).take(KEYS_PER_ANSWER).map(<[u8]>::to_vec).collect()),
            Task::Summary => {
                let summary = Some(index.summary()).filter(|it| it.unread == 0.0).ok_or(SearchError::Building)?;
                Output::Summary(Summary { documents: scope.map_or(summary.documents, |scope| scope.len()), ..summary })
            }
        })
    }
}
