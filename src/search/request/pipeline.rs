//! Parses the steps of FT.AGGREGATE.

use std::collections::BTreeSet;
use std::ops::Range;

use super::columns::{Columns, Origin, bare, not_loaded};
use super::hybrid::{FUSED, Hybrid};
use crate::ordered::VecMap;
use crate::search::aggregate::expression::{Expression, Rules};
use crate::search::aggregate::groups::{Grouping, Reducer};
use crate::search::aggregate::steps::{Order, Step};
use crate::search::arguments::Arguments;
use crate::search::error::{Result, invalid, quoted};
use crate::search::query::scanner::{Parameters, Scanner};
use crate::search::schema::definition::Definition;
use crate::search::schema::field::{Flag, Kind};

/// The default range of rows for FT.SEARCH or FT.HYBRID without LIMIT, and for a SORTBY without LIMIT or MAX.
pub(super) const PAGE_DEFAULT: Range<usize> = 0..10;
const CLAUSES_MAX: usize = 256;
/// The limit on the total length of all expressions.
const TEXT_MAX_BYTES: usize = 1 << 20;

/// An unresolved step. Its properties can only be resolved once the query and its parameters are parsed.
pub(super) enum Clause<'q> {
    /// `None` loads all fields.
    Load(Option<Arguments<'q>>),
    Apply(&'q [u8], &'q [u8]),
    Filter(&'q [u8]),
    /// The properties to group by, and each reducer's function, arguments and name.
    Group(Arguments<'q>, Vec<(String, Arguments<'q>, Vec<u8>)>),
    Arrange(Option<Arguments<'q>>, Option<Range<usize>>),
}

pub(super) fn limit(args: &mut Arguments<'_>) -> Result<Range<usize>> {
    let mut next = || args.integer("LIMIT", 0..=i64::MAX as usize);
    let (offset, count) = (next()?, next()?);
    Ok(offset..offset + count)
}

impl<'q> Clause<'q> {
    /// Parses a step, or returns false if `word` starts none. Adjacent SORTBY and LIMIT, in either order, are one step.
    pub(super) fn accept(all: &mut Vec<Self>, word: &str, args: &mut Arguments<'q>) -> Result<bool> {
        let alias = |args: &mut Arguments<'q>| args.accept("AS").then(|| args.value("AS")).transpose();
        match (word, all.last_mut()) {
            ("LOAD", _) => all.push(Self::Load((!args.accept("*")).then(|| args.counted(word)).transpose()?)),
            ("FILTER", _) => all.push(Self::Filter(args.value(word)?)),
            ("APPLY", _) => {
                let text = args.value(word)?;
                all.push(Self::Apply(text, alias(args)?.unwrap_or(text)));
            }
            ("GROUPBY", _) => all.push(Self::Group(args.counted(word)?, Vec::new())),
            ("REDUCE", Some(Self::Group(_, reducers))) => {
                let (function, own) = (quoted(args.value(word)?), args.counted(word)?);
                let operands = Vec::from_iter(own.0.iter().map(|it| bare(it))).join(&b',');
                let generated = [b"__generated_alias", function.as_bytes(), &operands].concat().to_ascii_lowercase();
                reducers.push((function.to_ascii_uppercase(), own, alias(args)?.map_or(generated, <[u8]>::to_vec)));
            }
            ("SORTBY", Some(Self::Arrange(order @ None, _))) => *order = Some(args.counted(word)?),
            ("SORTBY", _) => all.push(Self::Arrange(Some(args.counted(word)?), None)),
            ("MAX", Some(Self::Arrange(Some(_), range))) => {
                *range = Some(0..args.integer(word, 0..=usize::MAX)?).filter(|it| it.end > 0)
            }
            ("LIMIT", Some(Self::Arrange(_, range))) => *range = Some(limit(args)?),
            ("LIMIT", _) => all.push(Self::Arrange(None, Some(limit(args)?))),
            _ => return Ok(false),
        }
        if all.len() > CLAUSES_MAX {
            invalid(format!("an aggregation is limited to {CLAUSES_MAX} steps"))
        } else {
            Ok(true)
        }
    }
}

/// Returns the range of rows that a SORTBY must keep to satisfy a LIMIT in a later step.
fn rows_for_limit(later: &[Clause<'_>]) -> Option<Range<usize>> {
    match later {
        [Clause::Arrange(None, range), ..] => Some(0..range.as_ref()?.end),
        [Clause::Load(_) | Clause::Apply(..), rest @ ..] => rows_for_limit(rest),
        [Clause::Filter(_), rest @ ..] => rows_for_limit(rest).map(|_| 0..usize::MAX),
        _ => None,
    }
}

/// The columns and steps that turn documents into the rows of a reply.
#[derive(Default)]
pub(super) struct Pipeline {
    /// The columns of the rows that are built from documents.
    pub(super) columns: Columns,
    /// Whether those rows also include all fields of their documents.
    pub(super) loads_all: bool,
    pub(super) steps: Vec<Step>,
    /// The columns after the last GROUPBY, if there is one.
    pub(super) grouped: Option<Columns>,
    /// Maps a reply column to the column that steps read instead.
    pub(super) operands: VecMap<usize, usize>,
    /// The names listed in all LOAD steps. `*` means all fields.
    pub(super) loaded: BTreeSet<Vec<u8>>,
    pub(super) is_hybrid: bool,
}

impl Pipeline {
    /// Adds the default columns and LIMIT of FT.HYBRID.
    pub(super) fn add_hybrid_defaults(&mut self, hybrid: &Hybrid, clauses: &mut Vec<Clause<'_>>) -> Result<()> {
        self.is_hybrid = true;
        let loads = clauses.iter().any(|clause| matches!(clause, Clause::Load(_)));
        self.columns.0.extend((!loads).then(|| (Some(b"__key".to_vec()), Origin::Key)));
        for (at, alias) in hybrid.aliases.iter().enumerate() {
            if let Some(name) = alias.as_deref().or((at == FUSED && !loads).then_some(b"__score"))
                && self.columns.0.len() != self.columns.add(name, Origin::Fused(at))?
            {
                return invalid(format!("Property `{}` specified more than once", quoted(name)));
            }
        }
        if !clauses.iter().any(|clause| matches!(clause, Clause::Arrange(..))) {
            clauses.push(Clause::Arrange(None, None));
        }
        Ok(())
    }

    fn origin(&self, index: &Definition, name: &[u8]) -> Origin {
        match name {
            b"__score" | b"__combined_score" if self.is_hybrid => Origin::Fused(FUSED),
            _ => Origin::of(index, name, true),
        }
    }

    /// Returns the column that steps read for a property. A schema field is loaded implicitly on first use.
    fn resolve(&mut self, index: &Definition, name: &[u8]) -> Result<usize> {
        let name = bare(name);
        if let Some(grouped) = &self.grouped {
            return grouped.find(name).map_or_else(|| not_loaded(name), Ok);
        }
        let is_indexed = |&at: &usize| match index.fields[at].kind {
            // JSON and explicitly loaded values keep their case in Redis, so the lower-cased sort key is unusable.
            Kind::Tag | Kind::Text => {
                index.fields[at].has(Flag::Sortable)
                    && !index.is_json
                    && ![name, b"*"].iter().any(|it| self.loaded.contains(*it))
            }
            kind => kind == Kind::Numeric,
        };
        let origin = index.field(name).filter(is_indexed).map_or(self.origin(index, name), Origin::Indexed);
        let shown = match self.columns.find(name) {
            Some(column) => column,
            None if self.loads_all || origin.path().is_none() || index.field(name).is_some() => {
                self.columns.add(name, origin)?
            }
            None => return not_loaded(name),
        };
        // The reply shows a JSON number as text with all its digits, and in dialect 3 all matches of a path. Steps need
        // a single typed value, so they get a separate, hidden column.
        let Some(path) = self.columns.0[shown].1.path().filter(|_| index.is_json) else {
            return Ok(shown);
        };
        let operand = (None, Origin::Operand(path.to_vec()));
        Ok(*self.operands.entry(shown).or_insert_with(|| {
            self.columns.0.push(operand);
            self.columns.0.len() - 1
        }))
    }

    pub(super) fn add_steps(
        &mut self,
        clauses: Vec<Clause<'_>>,
        index: &Definition,
        parameters: &Parameters<'_>,
    ) -> Result<()> {
        let mut text_bytes = 0;
        for clause in &clauses {
            if let Clause::Load(names) = clause {
                self.loaded
                    .extend(names.as_ref().map_or(&[&b"*"[..]][..], |it| it.0).iter().map(|name| bare(name).to_vec()));
            }
        }
        let mut clauses = clauses.into_iter();
        while let Some(clause) = clauses.next() {
            let mut parse = |text| {
                let mut scanner = Scanner::new(text, parameters);
                let expression =
                    Expression::parse(&mut scanner, Rules::Aggregation, &mut |name| self.resolve(index, name));
                text_bytes += scanner.bytes;
                if text_bytes > TEXT_MAX_BYTES {
                    invalid(format!("expressions are limited to {TEXT_MAX_BYTES} bytes"))
                } else {
                    expression
                }
            };
            let step = match clause {
                Clause::Filter(text) => Step::Filter(parse(text)?),
                Clause::Apply(text, name) => {
                    let expression = parse(text)?;
                    let column = self.grouped.as_mut().unwrap_or(&mut self.columns).add(name, Origin::Computed)?;
                    self.operands.insert(column, column);
                    Step::Apply(column, expression)
                }
                Clause::Load(_) if self.grouped.is_some() => return invalid("LOAD cannot follow GROUPBY"),
                Clause::Load(names) => {
                    self.loads_all |= names.is_none();
                    let mut columns = std::mem::take(&mut self.columns);
                    columns.add_all(names.unwrap_or(Arguments(&[])), &|name| self.origin(index, name))?;
                    self.columns = columns;
                    continue;
                }
                Clause::Group(names, reducers) => self.group(index, &names, reducers)?,
                Clause::Arrange(names, range) => Step::Arrange(
                    names.map(|names| self.order(index, names)).transpose()?,
                    range.or(rows_for_limit(clauses.as_slice())).unwrap_or(PAGE_DEFAULT),
                ),
            };
            self.steps.push(step);
        }
        Ok(())
    }

    fn order(&mut self, index: &Definition, mut names: Arguments<'_>) -> Result<Order> {
        if names.0.len() > CLAUSES_MAX {
            return invalid(format!("SORTBY is limited to {CLAUSES_MAX} arguments"));
        }
        let mut order = Order::default();
        while let Some(name) = names.next() {
            order.0.push((self.resolve(index, name)?, !names.accept("ASC") && names.accept("DESC")));
        }
        Ok(order)
    }

    fn group(
        &mut self,
        index: &Definition,
        names: &Arguments<'_>,
        reducers: Vec<(String, Arguments<'_>, Vec<u8>)>,
    ) -> Result<Step> {
        let mut grouped = Columns::default();
        for (at, name) in names.0.iter().map(|name| bare(name)).chain(reducers.iter().map(|it| &it.2[..])).enumerate() {
            if grouped.add(name, Origin::Computed)? != at {
                return invalid(format!("Property `{}` specified more than once", quoted(name)));
            }
        }
        let mut resolve = |name: &[u8]| self.resolve(index, name);
        let columns = names.0.iter().map(|name| resolve(name)).collect::<Result<_>>()?;
        let reducers =
            reducers.into_iter().map(|(function, mut args, _)| Reducer::parse(&function, &mut args, &mut resolve));
        let reducers = reducers.collect::<Result<_>>()?;
        self.grouped = Some(grouped);
        Ok(Step::Group(Grouping { columns, reducers }))
    }
}
