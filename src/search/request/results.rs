//! Merges the shards' partial results, and writes the reply.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use super::columns::{Columns, Origin};
use super::hybrid::{FUSED, Ranking, Scores};
use super::portion::Part;
use super::{Layout, Request, SCORE_COLUMN, SORT_COLUMN, check_count};
use crate::resp::{Protocol, Reply};
use crate::search::aggregate::groups::Groups;
use crate::search::aggregate::steps::Step;
use crate::search::budget::Budget;
use crate::search::error::Result;
use crate::search::limits::Limits;
use crate::search::query::syntax::Node;
use crate::search::value::{Row, Value};

/// Final rows that have not been sent to the client yet.
pub(crate) struct Results {
    total: u64,
    columns: Columns,
    rows: VecDeque<Row>,
    row_bytes: usize,
    layout: Option<Layout>,
}

impl Request {
    pub(crate) fn is_aggregation(&self) -> bool {
        self.layout.is_none()
    }

    pub(crate) fn merge(&self, parts: Vec<Part>, budget: &Budget) -> Result<Results> {
        let steps = self.split_steps().1;
        let ([Step::Group(grouping), rest @ ..], None) = (steps, &self.query.nearest) else {
            return self.finish(self.gather(parts, budget)?, steps, budget);
        };
        let mut groups = Groups::new();
        for (key, states) in parts.into_iter().flat_map(|part| part.groups) {
            grouping.merge(&mut groups, key, &mut states.into_iter(), budget)?;
        }
        self.finish((groups.len() as u64, grouping.rows(groups)), rest, budget)
    }

    /// Selects the page's rows from the results of `Portion::Ranks`.
    pub(crate) fn choose_page(&self, parts: Vec<Part>, budget: &Budget) -> Result<Part> {
        let (total, rows) = self.gather(parts, budget)?;
        Ok(Part { total, rows: self.split_steps().1[0].run(rows, budget)?, ..Part::default() })
    }

    /// Merges the rows loaded for the keys of `page`. Returns `None` if a document was removed or its sort values
    /// changed since the page was selected.
    pub(crate) fn merge_page(&self, page: &Part, parts: Vec<Part>, budget: &Budget) -> Result<Option<Results>> {
        let (mut rows, steps) = (self.gather(parts, budget)?.1, self.split_steps().1);
        let order = if let Step::Arrange(order, _) = &steps[0] { order.as_ref() } else { None };
        order.inspect(|order| order.keep_first(&mut rows, usize::MAX, budget));
        let is_same = |(one, other): (&Row, &Row)| {
            one.distance.total_cmp(&other.distance).is_eq()
                && order.is_none_or(|order| order.compare(one, other).is_eq())
        };
        let is_unchanged = rows.len() == page.rows.len() && rows.iter().zip(&page.rows).all(is_same);
        is_unchanged.then(|| self.finish((page.total, rows), &steps[1..], budget)).transpose()
    }

    /// Merges one batch of `Portion::Starting` results, keeping the rows before `end`, the lowest key at which any
    /// shard stopped. `wanted` is relative to the batch's first row, and is updated to be relative to the next batch.
    /// `counted` is the total from `Portion::Count`.
    pub(crate) fn merge_cursor_batch(
        &self,
        parts: Vec<Part>,
        (start, end): (&[u8], Option<&[u8]>),
        wanted: &mut Range<usize>,
        counted: Option<u64>,
        budget: &Budget,
    ) -> Result<Results> {
        let (total, mut rows) = self.gather(parts, budget)?;
        rows.retain(|row| end.is_none_or(|end| *row.key < *end));
        // The totals of all batches are summed, so only the first batch reports the overall count. With a FILTER and no
        // `counted`, the overall count is unknown, and each batch reports the number of its own rows.
        let all = if self.has_filter() { counted } else { Some(total) };
        let total = all.map_or(rows.len() as u64, |all| all * u64::from(start.is_empty()));
        let later = wanted.start.saturating_sub(rows.len())..wanted.end.saturating_sub(rows.len());
        self.finish((total, rows), &[Step::Arrange(None, std::mem::replace(wanted, later))], budget)
    }

    /// Merges one of the two rankings of FT.HYBRID. As in Redis, the scores are 0 if the text query has only filters.
    pub(crate) fn ranking(&self, parts: Vec<Part>, budget: &Budget) -> Result<Ranking> {
        let [Step::Arrange(Some(order), _)] = &self.pipeline.steps[..] else {
            unreachable!("`Hybrid` wrote the command")
        };
        let (column, root) = (order.0[0].0, &self.query.root);
        let counts =
            self.pipeline.columns.0[column].1 != Origin::Score || root.has_scores() || matches!(root, Node::All);
        let rows = self.choose_page(parts, budget)?.rows.into_iter();
        Ok(rows.map(|row| (row.key, row.values[column].number().filter(|_| counts).unwrap_or(0.0))).collect())
    }

    /// Merges the rows loaded for the keys of both rankings, and adds their scores.
    pub(crate) fn merge_fused(
        &self,
        scores: &BTreeMap<Vec<u8>, Scores>,
        parts: Vec<Part>,
        budget: &Budget,
    ) -> Result<Results> {
        let (total, mut rows) = self.gather(parts, budget)?;
        let score = |key: &[u8], at: usize| scores.get(key).and_then(|it| it[at]).map_or(Value::Absent, Value::Number);
        for (column, (_, origin)) in self.pipeline.columns.0.iter().enumerate() {
            if let Origin::Fused(at) = origin {
                rows.iter_mut().for_each(|row| row.values[column] = score(&row.key, *at));
            }
        }
        rows.sort_by_cached_key(|row| std::cmp::Reverse(score(&row.key, FUSED)));
        self.finish((total, rows), &self.pipeline.steps, budget)
    }

    /// Returns the total number of matches, and the rows sorted by distance and key.
    fn gather(&self, parts: Vec<Part>, budget: &Budget) -> Result<(u64, Vec<Row>)> {
        let count = self.query.nearest.as_ref().map_or(usize::MAX, |nearest| nearest.target.count);
        let total = parts.iter().map(|part| part.total).sum::<u64>().min(count as u64);
        let mut rows = Vec::from_iter(parts.into_iter().flat_map(|part| part.rows));
        rows.sort_by(|one, other| one.distance.total_cmp(&other.distance).then_with(|| one.key.cmp(&other.key)));
        rows.truncate(count);
        budget.keep(rows.iter().map(Row::bytes).sum()).map(|()| (total, rows))
    }

    fn finish(&self, (mut total, mut rows): (u64, Vec<Row>), steps: &[Step], budget: &Budget) -> Result<Results> {
        for step in steps {
            rows = step.run(rows, budget)?;
            if matches!(step, Step::Group(_) | Step::Filter(_)) {
                total = rows.len() as u64;
            }
        }
        if self.is_aggregation() && self.cursor.is_none() {
            check_count(rows.len(), Limits::current().aggregate_results)?;
        }
        let columns = self.pipeline.grouped.as_ref().unwrap_or(&self.pipeline.columns).clone();
        // The reply repeats the column names in every row.
        budget.keep(columns.bytes() * rows.len())?;
        Ok(Results {
            total,
            columns,
            row_bytes: rows.iter().map(Row::bytes).sum(),
            rows: rows.into(),
            layout: self.layout,
        })
    }
}

impl Results {
    pub(crate) fn count(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn append(&mut self, more: Self) {
        self.total += more.total;
        self.row_bytes += more.row_bytes;
        self.rows.extend(more.rows);
    }

    /// Drops all rows, and returns the key of the first one.
    pub(crate) fn discard(&mut self) -> Option<Vec<u8>> {
        self.row_bytes = 0;
        std::mem::take(&mut self.rows).pop_front().map(|row| row.key)
    }

    pub(crate) fn write_fused(&self, took: Duration, reply: &mut Reply<'_>) {
        reply.map(4);
        reply.simple("total_results");
        reply.integer(self.total.cast_signed());
        reply.simple("results");
        reply.array(self.rows.len());
        self.rows.iter().for_each(|row| write_item("extra_attributes", row, &self.columns, reply));
        reply.simple("warnings");
        reply.array(0);
        reply.simple("execution_time");
        reply.double(took.as_secs_f64() * 1000.0);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.columns.bytes() * self.rows.len() + self.row_bytes
    }

    /// Removes up to `count_max` rows and writes them as a reply.
    pub(crate) fn write(&mut self, count_max: usize, reply: &mut Reply<'_>) {
        let (count, has_names) = (count_max.min(self.rows.len()), reply.protocol() == Protocol::Resp3);
        let layout = self.layout.unwrap_or_default();
        let items = [self.layout.is_some(), layout.scores, layout.payloads, layout.sort_keys, !layout.omits_content];
        let width = items.into_iter().filter(|&it| it).count();
        let empty = |reply: &mut Reply<'_>, name| {
            reply.simple(name);
            reply.array(0);
        };
        if has_names {
            reply.map(5);
            empty(reply, "attributes");
            ["format", "STRING", "results"].into_iter().for_each(|word| reply.simple(word));
            reply.array(count);
        } else {
            reply.array(1 + count * width);
            reply.integer(self.total.cast_signed());
        }
        for row in self.rows.drain(..count) {
            self.row_bytes -= row.bytes();
            if has_names {
                reply.map(width + 1);
            }
            for (name, _) in
                ["id", "score", "payload", "sortkey", "extra_attributes"].into_iter().zip(items).filter(|it| it.1)
            {
                if has_names {
                    reply.simple(name);
                }
                write_item(name, &row, &self.columns, reply);
            }
            if has_names {
                empty(reply, "values");
            }
        }
        if has_names {
            reply.simple("total_results");
            reply.integer(self.total.cast_signed());
            empty(reply, "warning");
        }
    }
}

fn write_item(name: &str, row: &Row, columns: &Columns, reply: &mut Reply<'_>) {
    match (name, row.values.get(SORT_COLUMN)) {
        ("id", _) => reply.bulk(&row.key),
        ("score", _) => reply.double(row.values[SCORE_COLUMN].number().unwrap_or(0.0)),
        ("sortkey", Some(Value::Long(integer))) => reply.bulk_display(format_args!("#{integer}")),
        ("sortkey", Some(Value::Number(number) | Value::Precise(number))) => {
            reply.bulk_display(format_args!("#{number}"))
        }
        ("sortkey", Some(Value::Text(text))) => reply.bulk(&[b"$", &text[..]].concat()),
        ("extra_attributes", _) => {
            let named =
                columns.0.iter().zip(&row.values).filter_map(|(column, value)| Some((column.0.as_ref()?, value)));
            let named = named.filter(|(_, value)| !matches!(value, Value::Absent));
            let others = row.fields.iter().filter(|field| columns.find(&field.0).is_none());
            reply.map(named.clone().count() + others.clone().count());
            for (name, value) in named {
                reply.bulk(name);
                value.write(reply);
            }
            others.flat_map(|(name, value)| [name, value]).for_each(|text| reply.bulk(text));
        }
        _ => reply.null(),
    }
}
