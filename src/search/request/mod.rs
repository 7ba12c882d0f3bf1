//! A parsed FT.SEARCH, FT.AGGREGATE or FT.HYBRID. A search is treated as an aggregation with one sorting step, whose
//! rows are loaded last.

mod columns;
mod excerpts;
mod hybrid;
mod part;
mod pipeline;
pub(super) mod portion;
pub(super) mod results;
mod rows;

use std::time::Duration;

use super::aggregate::steps::{Order, Step};
use super::arguments::{Arguments, unknown};
use super::budget::TIME_MAX;
use super::error::{Result, invalid, quoted, unsupported};
use super::limits::Limits;
use super::query::parser::Options;
use super::query::scoring::{SCORERS, Scorer};
use super::query::syntax::{Node, Query};
use super::schema::definition::Definition;
use super::schema::field::{Flag, Kind, RESULTS_MAX};
use super::text::{LANGUAGES, Language};
use columns::{Origin, bare, not_loaded};
use excerpts::Excerpts;
use hybrid::Hybrid;
use pipeline::{Clause, PAGE_DEFAULT, Pipeline, limit};

/// Below this LIMIT offset, loading the skipped rows too is cheaper than a second round trip to the shards.
const DEEP_PAGE_OFFSET: usize = 32;
const CURSOR_IDLE_MAX: Duration = Duration::from_secs(300);
const CURSOR_ROWS_DEFAULT: usize = 1000;
/// The positions of the sort value and, with WITHSCORES, of the score in a row of FT.SEARCH.
const SORT_COLUMN: usize = 0;
const SCORE_COLUMN: usize = 1;

/// The items that an FT.SEARCH reply includes for each document, besides its key.
#[derive(Clone, Copy, Default)]
struct Layout {
    scores: bool,
    payloads: bool,
    sort_keys: bool,
    omits_content: bool,
}

#[derive(Default)]
struct Page<'q> {
    layout: Layout,
    returned: Option<Arguments<'q>>,
    sort: Option<(&'q [u8], bool)>,
    range: Option<std::ops::Range<usize>>,
    keys: Option<Vec<Vec<u8>>>,
}

pub(crate) struct Request {
    query: Query,
    /// The argument of INKEYS.
    keys: Option<Vec<Vec<u8>>>,
    language: Language,
    scorer: Scorer,
    /// From dialect 3 on, a JSON path yields an array of all its matches.
    has_arrays: bool,
    pipeline: Pipeline,
    /// `None` for an aggregation.
    layout: Option<Layout>,
    excerpts: Excerpts,
    /// Set for FT.HYBRID. The other fields then describe the steps after the fusion.
    pub(crate) hybrid: Option<Hybrid>,
    pub(crate) timeout: Option<Duration>,
    /// The number of rows per cursor read, and the cursor's idle timeout.
    pub(crate) cursor: Option<(usize, Duration)>,
}

fn milliseconds(args: &mut Arguments<'_>, of: &str, max: Duration) -> Result<Duration> {
    let time = Duration::from_millis(args.integer(of, 0..=usize::MAX)? as u64);
    Ok(if time.is_zero() { max } else { time.min(max) })
}

fn check_count(rows: usize, max: usize) -> Result<()> {
    if rows > max { invalid(format!("LIMIT exceeds maximum of {max} results")) } else { Ok(()) }
}

impl Request {
    /// Parses a command, whose name must be in upper case.
    pub(crate) fn parse(index: &Definition, command: &[&[u8]]) -> Result<Self> {
        let [name, _, rest @ ..] = command else { return invalid("the query is missing") };
        let (args, is_search) = (&mut Arguments(rest), *name == b"FT.SEARCH");
        let mut hybrid = (*name == b"FT.HYBRID").then(|| Hybrid::parse(index, args)).transpose()?;
        let text = if hybrid.is_some() { b"*" } else { args.value("the query")? };
        let (mut options, mut page, mut clauses) = (Options::default(), Page::default(), Vec::new());
        let (mut language, mut scorer, mut timeout) = (index.language, Scorer::Bm25, None);
        let (mut cursor, mut adds_scores, mut excerpts) = (None, false, Excerpts::default());
        while let Some(word) = args.keyword() {
            match (word.as_str(), &mut cursor) {
                _ if is_search && page.accept(&word, args)? => {}
                _ if !is_search && Clause::accept(&mut clauses, &word, args)? => {}
                // NOSORT allows any order, so it is ignored and the rows stay sorted by score.
                ("NOSORT", _) if hybrid.is_some() => {}
                (other, _) if hybrid.is_some() && !matches!(other, "PARAMS" | "TIMEOUT" | "DIALECT" | "FORMAT") => {
                    return unsupported(format!("{word} in FT.HYBRID"));
                }
                _ if options.accept(&word, args, index)? => {}
                ("LANGUAGE", _) => language = args.choice(&word, LANGUAGES)?,
                ("SCORER", _) => scorer = args.choice(&word, SCORERS)?,
                ("TIMEOUT", _) => timeout = Some(milliseconds(args, &word, TIME_MAX)?),
                ("FORMAT", _) => args.choice(&word, &[("STRING", ())])?,
                // Ignored, because all matches are counted anyway.
                ("WITHCOUNT" | "WITHOUTCOUNT", _) => {}
                ("ADDSCORES", _) if !is_search => adds_scores = true,
                ("WITHCURSOR", _) if !is_search => cursor = Some((CURSOR_ROWS_DEFAULT, CURSOR_IDLE_MAX)),
                ("COUNT", Some((rows, _))) => *rows = args.integer(&word, 1..=RESULTS_MAX)?,
                ("MAXIDLE", Some((_, idle))) => *idle = milliseconds(args, &word, CURSOR_IDLE_MAX)?,
                ("SUMMARIZE" | "HIGHLIGHT", _) if is_search => excerpts.parse(&word, args, index)?,
                ("SUMMARIZE" | "HIGHLIGHT" | "EXPANDER" | "EXPLAINSCORE" | "PAYLOAD", _) => return unsupported(word),
                _ => return unknown(&word),
            }
        }
        let (query, mut pipeline) = (options.parse(index, text)?, Pipeline::default());
        if let Some(hybrid) = &mut hybrid {
            hybrid.forward_parameters(&options.parameters);
            pipeline.add_hybrid_defaults(hybrid, &mut clauses)?;
        }
        for (at, alias) in query.aliases().into_iter().enumerate() {
            if index.field(alias).is_some() || pipeline.columns.add(alias, Origin::Distance(alias.to_vec()))? != at {
                return invalid(format!("Property `{}` already exists in schema or in the query", quoted(alias)));
            }
        }
        if adds_scores {
            pipeline.columns.add(b"__score", Origin::Score)?;
        }
        if is_search {
            pipeline = page.pipeline(index, &query)?;
        }
        pipeline.add_steps(clauses, index, &options.parameters)?;
        let (keys, layout, has_arrays) = (page.keys, is_search.then_some(page.layout), options.dialect > 2);
        if index.is_json && !excerpts.is_empty() && (has_arrays || pipeline.loads_all) {
            return invalid(
                "HIGHLIGHT and SUMMARIZE on a JSON index need RETURN with the fields, and a dialect below 3",
            );
        }
        Ok(Self { query, keys, language, scorer, has_arrays, pipeline, layout, excerpts, hybrid, timeout, cursor })
    }

    pub(crate) fn needs_statistics(&self) -> bool {
        let has_scores = self.pipeline.columns.0.iter().any(|column| column.1 == Origin::Score);
        let scores_all = matches!(
            (&self.query.root, &self.query.nearest, self.scorer),
            (Node::All, None, Scorer::TfIdf | Scorer::TfIdfByLength)
        );
        has_scores && self.scorer != Scorer::DocumentScore && (scores_all || self.query.root.has_scores())
    }

    pub(crate) fn needs_top_score(&self) -> bool {
        self.scorer == Scorer::NormalizedBm25 && self.pipeline.columns.0.iter().any(|column| column.1 == Origin::Score)
    }

    /// Returns whether the LIMIT offset is so large that the page's keys should be selected before any rows are loaded.
    pub(crate) fn has_deep_page(&self) -> bool {
        let loads =
            self.pipeline.loads_all || self.pipeline.columns.0.iter().any(|it| it.0.is_some() && it.1.path().is_some());
        loads && matches!(self.split_steps().1, [Step::Arrange(_, range), ..] if range.start >= DEEP_PAGE_OFFSET)
    }

    /// Returns the range of rows for the request's cursor, if those rows can be produced incrementally.
    pub(crate) fn streamed_range(&self) -> Option<std::ops::Range<usize>> {
        match self.split_steps().1 {
            _ if self.cursor.is_none() || self.query.nearest.is_some() => None,
            [] => Some(0..usize::MAX),
            [Step::Arrange(None, range)] => Some(range.clone()),
            _ => None,
        }
    }

    pub(crate) fn has_filter(&self) -> bool {
        self.pipeline.steps.iter().any(|step| matches!(step, Step::Filter(_)))
    }

    /// Splits the steps into those that shards run on each row and the rest. With KNN or FT.HYBRID, shards run none,
    /// because no shard knows whether its best documents are the best overall.
    fn split_steps(&self) -> (&[Step], &[Step]) {
        let steps = &self.pipeline.steps;
        steps.split_at(
            steps
                .iter()
                .take_while(|step| step.is_local() && self.query.nearest.is_none() && self.hybrid.is_none())
                .count(),
        )
    }
}

impl<'q> Page<'q> {
    fn accept(&mut self, word: &str, args: &mut Arguments<'q>) -> Result<bool> {
        match word {
            "NOCONTENT" => self.layout.omits_content = true,
            "WITHSCORES" => self.layout.scores = true,
            "WITHPAYLOADS" => self.layout.payloads = true,
            "WITHSORTKEYS" => self.layout.sort_keys = true,
            "RETURN" => self.layout.omits_content |= self.returned.insert(args.counted(word)?).0.is_empty(),
            "SORTBY" if self.sort.is_some() => return invalid("Multiple SORTBY steps are not allowed"),
            "SORTBY" => self.sort = Some((bare(args.value(word)?), !args.accept("ASC") && args.accept("DESC"))),
            "LIMIT" => check_count(self.range.insert(limit(args)?).len(), Limits::current().search_results)?,
            "INKEYS" => self.keys = Some(args.counted(word)?.0.iter().map(|key| key.to_vec()).collect()),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn pipeline(&mut self, index: &Definition, query: &Query) -> Result<Pipeline> {
        let (aliases, range) = (query.aliases(), self.range.take().unwrap_or(PAGE_DEFAULT));
        let origin = |name: &[u8]| {
            if aliases.contains(&name) { Origin::Distance(name.to_vec()) } else { Origin::of(index, name, false) }
        };
        let is_indexed = |&at: &usize| {
            matches!(index.fields[at].kind, Kind::Numeric | Kind::Geo) || index.fields[at].has(Flag::Sortable)
        };
        let (sorted_by, is_descending) = match self.sort {
            Some((name, _)) if index.field(name).is_none() && !aliases.contains(&name) => return not_loaded(name),
            Some((name, is_descending)) => {
                (index.field(name).filter(is_indexed).map_or(origin(name), Origin::Indexed), is_descending)
            }
            None if query.nearest.is_some() && !query.root.has_words() => (origin(aliases[0]), false),
            None => (if range.is_empty() { Origin::Computed } else { Origin::Score }, true),
        };
        let steps = vec![Step::Arrange(Some(Order(vec![(SORT_COLUMN, is_descending)])), range)];
        let mut pipeline = Pipeline { steps, ..Pipeline::default() };
        pipeline
            .columns
            .0
            .extend([(None, sorted_by)].into_iter().chain(self.layout.scores.then_some((None, Origin::Score))));
        match self.returned.take() {
            _ if self.layout.omits_content => {}
            Some(names) => pipeline.columns.add_all(names, &origin)?,
            None => {
                pipeline.loads_all = true;
                for name in aliases.iter().copied().chain(self.sort.map(|sort| sort.0)) {
                    pipeline.columns.add(name, origin(name))?;
                }
            }
        }
        Ok(pipeline)
    }
}
