//! The rounds of requests to all shards that make up a search or an aggregation.

use std::ops::Range;
use std::sync::Arc;

use super::fan_out::FanOut;
use crate::clock;
use crate::level::Level;
use crate::runtime::block_in_place;
use crate::search::{Budget, Definition, Part, Portion, Request, Result, Results, Scale, SearchError};
use crate::shard::search::{Output, Task};

/// Above this many rows, merging and writing the reply run in `block_in_place`, so that other tasks are not delayed.
/// So do the merges of every aggregation, and the parsing of a command of more than `QUICK_BYTES_MAX` bytes.
pub(super) const QUICK_ROWS_MAX: usize = 1000;
const QUICK_BYTES_MAX: usize = 64 << 10;
/// How often documents are chosen and then loaded, if they change in between. After that, a page at a large offset is
/// loaded in one round, with all rows before it.
const LOAD_ATTEMPTS_MAX: usize = 3;

pub(super) fn aside<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    if is_long { block_in_place(work) } else { work() }
}

/// Maps an exceeded time or memory limit to `None`, so that the cursor streams its rows instead. Invalid input has the
/// same error variant and also gives `None`; streaming then reports that error.
fn within_limits<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(SearchError::TimedOut | SearchError::Invalid(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// A request, and the scoring data that its rounds have collected.
pub(super) struct Rounds {
    command: Vec<Vec<u8>>,
    pub(super) request: Request,
    scale: Scale,
    /// Fixed for all rounds, even if the cluster's feature level rises.
    level: Level,
}

/// The position of a streaming cursor.
pub(super) struct Stream {
    rounds: Rounds,
    /// The key at which to continue, or `None` after the last row.
    next_key: Option<Vec<u8>>,
    /// The range of rows to return, counted from `next_key`.
    wanted: Range<usize>,
    /// The number of rows that passed FILTER when the cursor was opened, if there was time to count them.
    counted: Option<u64>,
}

impl Rounds {
    pub(super) fn parse(index: &Definition, command: Vec<Vec<u8>>) -> Result<Self> {
        let args = Vec::from_iter(command.iter().map(Vec::as_slice));
        let is_long = args.iter().map(|it| it.len()).sum::<usize>() > QUICK_BYTES_MAX;
        let request = aside(is_long, || Request::parse(index, &args))?;
        Ok(Self { command, request, scale: Scale::default(), level: Level::in_force() })
    }

    /// Returns all rows or, for a streaming cursor, the first rows and the stream. `room` returns the bytes available
    /// for a cursor's snapshot.
    pub(super) async fn run(
        mut self,
        fan_out: &FanOut<'_>,
        room: &(dyn Fn() -> usize + Sync),
    ) -> Result<(Results, Option<Stream>)> {
        self.measure(fan_out).await?;
        // Do not stream inside a transaction: its writes and locks are gone by the time the cursor is read.
        if let Some(wanted) = self.request.streamed_range().filter(|_| fan_out.uncommitted.is_none()) {
            return self.open_cursor(fan_out, wanted, room).await;
        }
        let results = if self.request.hybrid.is_some() {
            self.hybrid(fan_out).await
        } else if self.request.has_deep_page()
            && let Some(page) = self.deep_page(fan_out).await?
        {
            Ok(page)
        } else {
            self.whole(fan_out).await
        };
        Ok((results?, None))
    }

    async fn whole(&self, fan_out: &FanOut<'_>) -> Result<Results> {
        let parts = self.ask(fan_out, Portion::Whole).await?.0;
        self.merge(fan_out, parts, |parts, budget| self.request.merge(parts, budget))
    }

    /// Ranks the documents of FT.HYBRID, and then loads them. Starts over if one no longer matches by then; the last
    /// attempt leaves such documents out.
    async fn hybrid(&self, fan_out: &FanOut<'_>) -> Result<Results> {
        let (hybrid, mut attempts) = (self.request.hybrid.as_ref().expect("`run` has checked it"), 0);
        loop {
            let (mut rankings, mut keys) = (Vec::new(), [Vec::new(), Vec::new()]);
            for (command, keys) in hybrid.commands.iter().zip(&mut keys) {
                let mut side = Self::parse(fan_out.index, command.clone())?;
                side.measure(fan_out).await?;
                let parts = side.ask(fan_out, Portion::Whole).await?.0;
                let ranking = side.merge(fan_out, parts, |parts, budget| side.request.ranking(parts, budget))?;
                keys.extend(ranking.iter().map(|(key, _)| key.clone()));
                rankings.push(ranking);
            }
            let scores = aside(rankings.iter().any(|it| it.len() > QUICK_ROWS_MAX), || hybrid.fuse(rankings));
            let portion = if self.level >= Level::MATCHED_ROWS {
                Portion::Ranked(keys)
            } else {
                Portion::Only(scores.keys().cloned().collect())
            };
            let parts = self.ask(fan_out, portion).await?.0;
            attempts += 1;
            if attempts == LOAD_ATTEMPTS_MAX || parts.iter().map(Part::size).sum::<usize>() == scores.len() {
                return self.merge(fan_out, parts, |parts, budget| self.request.merge_fused(&scores, parts, budget));
            }
        }
    }

    /// Returns a snapshot of an unsorted cursor's rows if they fit, and otherwise the first rows of a stream.
    async fn open_cursor(
        self,
        fan_out: &FanOut<'_>,
        wanted: Range<usize>,
        room: &(dyn Fn() -> usize + Sync),
    ) -> Result<(Results, Option<Stream>)> {
        let (timeout, mut counted) = (fan_out.deadline.saturating_duration_since(clock::instant()), None);
        if let Some(snapshot) = within_limits(self.snapshot(fan_out, room).await)?.flatten() {
            return Ok((snapshot, None));
        }
        if self.request.has_filter() && clock::instant() < fan_out.deadline {
            let answers = within_limits(self.ask(fan_out, Portion::Count).await)?;
            counted = answers.map(|(parts, _)| parts.iter().map(|part| part.total).sum());
        }
        let mut stream = Stream { rounds: self, next_key: Some(Vec::new()), wanted, counted };
        Ok((stream.advance(&FanOut { deadline: clock::instant() + timeout, ..*fan_out }).await?, Some(stream)))
    }

    /// Loads all rows if they fit. Asks for a size estimate first, so that the shards of a large index do not load rows
    /// only to discard them.
    async fn snapshot(&self, fan_out: &FanOut<'_>, room: &(dyn Fn() -> usize + Sync)) -> Result<Option<Results>> {
        let sizes = self.ask(fan_out, Portion::Size).await?.0;
        if sizes.iter().filter_map(Part::figure).sum::<f64>() > room() as f64 {
            return Ok(None);
        }
        Ok(Some(self.whole(fan_out).await?).filter(|all| all.bytes() <= room()))
    }

    /// Collects the global statistics that scores depend on.
    async fn measure(&mut self, fan_out: &FanOut<'_>) -> Result<()> {
        let request = &self.request;
        let has_several_rounds = request.needs_top_score() || request.has_deep_page() || request.cursor.is_some();
        if request.needs_statistics() && (fan_out.is_divided() || has_several_rounds) {
            for output in fan_out.round(&Arc::new(Task::Statistics(self.command.clone())), false).await? {
                if let Output::Statistics(own) = output {
                    self.scale.statistics.get_or_insert_default().add(own);
                }
            }
        }
        if request.needs_top_score() {
            let parts = self.ask(fan_out, Portion::TopScore).await?.0;
            self.scale.top_score = parts.iter().filter_map(Part::figure).reduce(f64::max).filter(|top| *top > 0.0);
        }
        Ok(())
    }

    /// Loads a page in two rounds: first the sort keys, then the page's rows. Returns `None` if the documents keep
    /// changing between the rounds.
    async fn deep_page(&self, fan_out: &FanOut<'_>) -> Result<Option<Results>> {
        for _ in 0..LOAD_ATTEMPTS_MAX {
            let ranks = self.ask(fan_out, Portion::Ranks).await?.0;
            let page = self.merge(fan_out, ranks, |parts, budget| self.request.choose_page(parts, budget))?;
            let parts = self.ask(fan_out, page.portion()).await?.0;
            if let results @ Some(_) =
                self.merge(fan_out, parts, |parts, budget| self.request.merge_page(&page, parts, budget))?
            {
                return Ok(results);
            }
        }
        Ok(None)
    }

    /// Asks all shards for a `Portion`. Returns their partial results, and the smallest key that any of them left out.
    async fn ask(&self, fan_out: &FanOut<'_>, portion: Portion) -> Result<(Vec<Part>, Option<Vec<u8>>)> {
        let task = Task::RunAtLevel(self.command.clone(), self.scale.clone(), portion, self.level.0);
        let outputs = fan_out.consistently(task).await?.into_iter().filter_map(|output| match output {
            Output::Part(part) => Some((part, None)),
            Output::Stretch(part, next_key) => Some((part, Some(next_key))),
            _ => None,
        });
        let (parts, next_keys): (_, Vec<_>) = outputs.unzip();
        Ok((parts, next_keys.into_iter().flatten().min()))
    }

    fn merge<T>(&self, fan_out: &FanOut<'_>, parts: Vec<Part>, merge: impl FnOnce(Vec<Part>, &Budget) -> T) -> T {
        let is_long = self.request.is_aggregation() || parts.iter().map(Part::size).sum::<usize>() > QUICK_ROWS_MAX;
        aside(is_long, || merge(parts, &Budget::until(fan_out.deadline)))
    }
}

impl Stream {
    pub(super) fn has_more(&self) -> bool {
        self.next_key.is_some() && !self.wanted.is_empty()
    }

    /// Estimates the memory of the command and its parsed form.
    pub(super) fn bytes(&self) -> usize {
        32 * self.rounds.command.iter().map(Vec::len).sum::<usize>()
    }

    /// Frees the rows that were read ahead, so that they are fetched again later. Keeps them if they are the last rows,
    /// or if the total for a FILTER is summed over the batches, where they would count twice.
    pub(super) fn rewind(&mut self, unread: &mut Results) {
        let count = unread.count();
        if self.has_more()
            && (self.counted.is_some() || !self.rounds.request.has_filter())
            && let Some(key) = unread.discard()
        {
            (self.next_key, self.wanted) = (Some(key), 0..self.wanted.end.saturating_add(count));
        }
    }

    /// Fetches the next rows, possibly none. Can be called again after an error.
    pub(super) async fn advance(&mut self, fan_out: &FanOut<'_>) -> Result<Results> {
        let (rounds, start, mut wanted) =
            (&self.rounds, self.next_key.clone().unwrap_or_default(), self.wanted.clone());
        let (parts, end) = rounds.ask(fan_out, Portion::Starting(start.clone())).await?;
        let results = rounds.merge(fan_out, parts, |parts, budget| {
            rounds.request.merge_cursor_batch(parts, (&start, end.as_deref()), &mut wanted, self.counted, budget)
        })?;
        (self.next_key, self.wanted) = (end, wanted);
        Ok(results)
    }
}
