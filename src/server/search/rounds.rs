//! The rounds of questions to all shards that a search or an aggregation takes.

use std::ops::Range;
use std::sync::Arc;

use super::fan_out::FanOut;
use crate::clock;
use crate::level::Level;
use crate::runtime::block_in_place;
use crate::search::{Budget, Definition, Part, Portion, Request, Result, Results, Scale, SearchError, invalid};
use crate::shard::search::{Output, Task};

/// With more rows or bytes, merging and parsing hand the thread's other tasks over.
pub(super) const QUICK_ROWS_MAX: usize = 1000;
const QUICK_BYTES_MAX: usize = 64 << 10;
/// After so many, a deep page is loaded in one round, with all rows before it.
const PAGE_ATTEMPTS_MAX: usize = 3;

pub(super) fn aside<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    if is_long { block_in_place(work) } else { work() }
}

pub(super) fn needs_level<T>(what: &str) -> Result<T> {
    invalid(format!(
        "{what} needs feature level {}, which is not active yet; upgrade all nodes first, and remove any max-feature-level",
        Level::LARGE_INDEXES
    ))
}

/// `None` past a limit of time or memory. Invalid input has the same kind of error, and fails the stream later.
fn within_limits<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(SearchError::TimedOut | SearchError::Invalid(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// A request, and what its rounds have found out so far.
pub(super) struct Rounds {
    command: Vec<Vec<u8>>,
    pub(super) request: Request,
    scale: Scale,
    /// The level stays the same for all rounds, even if the cluster's rises.
    level: Level,
}

/// Where a cursor goes on.
pub(super) struct Stream {
    rounds: Rounds,
    /// `None` behind the last row.
    next_key: Option<Vec<u8>>,
    /// Of the rows from there on.
    wanted: Range<usize>,
    /// How many rows passed its FILTER at the start, if there was time to count them.
    counted: Option<u64>,
}

impl Rounds {
    pub(super) fn parse(index: &Definition, command: Vec<Vec<u8>>) -> Result<Self> {
        let (args, level) = (Vec::from_iter(command.iter().map(Vec::as_slice)), Level::in_force());
        let is_long = args.iter().map(|it| it.len()).sum::<usize>() > QUICK_BYTES_MAX;
        let request = aside(is_long, || Request::parse(index, &args, level))?;
        if let Some(option) = request.option_of_level_7().filter(|_| level < Level::LARGE_INDEXES) {
            return needs_level(option);
        }
        Ok(Self { command, request, scale: Scale::default(), level })
    }

    /// Nodes of level 6 only know whole parts.
    fn has_portions(&self) -> bool {
        self.level >= Level::LARGE_INDEXES
    }

    /// Returns all rows, or the first ones of a cursor and where it goes on. `room` gives the bytes that a snapshot may have.
    pub(super) async fn run(
        mut self,
        fan_out: &FanOut<'_>,
        room: &(dyn Fn() -> usize + Sync),
    ) -> Result<(Results, Option<Stream>)> {
        self.measure(fan_out).await?;
        // A transaction's writes and locks end before the cursor is read.
        if let Some(wanted) =
            self.request.streamed_range().filter(|_| self.has_portions() && fan_out.uncommitted.is_none())
        {
            return self.open_cursor(fan_out, wanted, room).await;
        }
        let results = if let Some(hybrid) = &self.request.hybrid {
            let mut rankings = Vec::new();
            for command in &hybrid.commands {
                let mut side = Self::parse(fan_out.index, command.clone())?;
                side.measure(fan_out).await?;
                let parts = side.ask(fan_out, Portion::Whole).await?.0;
                rankings.push(side.merge(fan_out, parts, |parts, budget| side.request.ranking(parts, budget))?);
            }
            let scores = aside(rankings.iter().any(|it| it.len() > QUICK_ROWS_MAX), || hybrid.fuse(rankings));
            let parts = self.ask(fan_out, Portion::Only(scores.keys().cloned().collect())).await?.0;
            self.merge(fan_out, parts, |parts, budget| self.request.merge_fused(&scores, parts, budget))
        } else if self.has_portions()
            && self.request.has_deep_page()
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

    /// A snapshot of an unsorted cursor's rows if they fit, and otherwise the beginning of a stream.
    async fn open_cursor(
        self,
        fan_out: &FanOut<'_>,
        wanted: Range<usize>,
        room: &(dyn Fn() -> usize + Sync),
    ) -> Result<(Results, Option<Stream>)> {
        let (timeout, mut counted) = (fan_out.deadline.saturating_duration_since(clock::instant()), None);
        if self.level >= Level::EXACT_ROWS {
            if let Some(snapshot) = within_limits(self.snapshot(fan_out, room).await)?.flatten() {
                return Ok((snapshot, None));
            }
            if self.request.has_filter() && clock::instant() < fan_out.deadline {
                let answers = within_limits(self.ask(fan_out, Portion::Count).await)?;
                counted = answers.map(|(parts, _)| parts.iter().map(|part| part.total).sum());
            }
        }
        let mut stream = Stream { rounds: self, next_key: Some(Vec::new()), wanted, counted };
        Ok((stream.advance(&FanOut { deadline: clock::instant() + timeout, ..*fan_out }).await?, Some(stream)))
    }

    /// The estimate keeps the shards of a large index from loading rows only to discard them.
    async fn snapshot(&self, fan_out: &FanOut<'_>, room: &(dyn Fn() -> usize + Sync)) -> Result<Option<Results>> {
        let sizes = self.ask(fan_out, Portion::Size).await?.0;
        if sizes.iter().filter_map(Part::figure).sum::<f64>() > room() as f64 {
            return Ok(None);
        }
        Ok(Some(self.whole(fan_out).await?).filter(|all| all.bytes() <= room()))
    }

    /// Learns what the scores depend on.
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

    /// `None` if the page's documents keep changing between its two rounds.
    async fn deep_page(&self, fan_out: &FanOut<'_>) -> Result<Option<Results>> {
        for _ in 0..PAGE_ATTEMPTS_MAX {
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

    /// The parts, and the first key that one of them has left out.
    async fn ask(&self, fan_out: &FanOut<'_>, portion: Portion) -> Result<(Vec<Part>, Option<Vec<u8>>)> {
        let (command, scale) = (self.command.clone(), self.scale.clone());
        let task = if self.level >= Level::EXACT_ROWS {
            Task::RunAtLevel(command, scale, portion, self.level.0)
        } else if self.has_portions() {
            Task::RunPortion(command, scale, portion)
        } else {
            Task::Run(command, scale.statistics)
        };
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

    /// An estimate for the command and its parsed form.
    pub(super) fn bytes(&self) -> usize {
        32 * self.rounds.command.iter().map(Vec::len).sum::<usize>()
    }

    /// Frees the rows that were read ahead, to read them again later. They stay if they are the last, or would be counted twice.
    pub(super) fn rewind(&mut self, unread: &mut Results) {
        let count = unread.count();
        if self.has_more()
            && (self.counted.is_some() || !self.rounds.request.has_filter())
            && let Some(key) = unread.discard()
        {
            (self.next_key, self.wanted) = (Some(key), 0..self.wanted.end.saturating_add(count));
        }
    }

    /// Reads the next rows, which may be none. After an error it can be called again.
    pub(super) async fn advance(&mut self, fan_out: &FanOut<'_>) -> Result<Results> {
        let (rounds, start, mut wanted) =
            (&self.rounds, self.next_key.clone().unwrap_or_default(), self.wanted.clone());
        let (parts, end) = rounds.ask(fan_out, Portion::Starting(start.clone())).await?;
        let results = rounds.merge(fan_out, parts, |parts, budget| {
            rounds.request.merge_stretch(parts, (&start, end.as_deref()), &mut wanted, self.counted, budget)
        })?;
        (self.next_key, self.wanted) = (end, wanted);
        Ok(results)
    }
}
