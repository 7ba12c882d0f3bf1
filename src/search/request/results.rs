//! Merges the parts of a request, and writes its reply.

use std::collections::VecDeque;

use super::columns::Columns;
use super::part::Part;
use super::pipeline::check_count;
use super::{Layout, Request, SCORE_COLUMN, SORT_COLUMN};
use crate::resp::{Protocol, Reply};
use crate::search::aggregate::groups::Groups;
use crate::search::aggregate::steps::Step;
use crate::search::budget::Budget;
use crate::search::error::Result;
use crate::search::value::{Row, Value};

/// The finished rows that a client has not read yet.
pub(crate) struct Results {
    total: u64,
    columns: Columns,
    rows: VecDeque<Row>,
    layout: Option<Layout>,
}

impl Request {
    pub(crate) fn is_aggregation(&self) -> bool {
        self.layout.is_none()
    }

    pub(crate) fn merge(&self, parts: Vec<Part>, budget: &Budget) -> Result<Results> {
        let (mut steps, mut total) = (self.divided_steps().1, parts.iter().map(|part| part.total).sum::<u64>());
        let mut rows: Vec<Row>;
        if let ([Step::Group(grouping), rest @ ..], None) = (steps, &self.query.nearest) {
            let mut groups = Groups::new();
            for (key, states) in parts.into_iter().flat_map(|part| part.groups) {
                grouping.merge(&mut groups, key, &mut states.into_iter(), budget)?;
            }
            (total, steps) = (groups.len() as u64, rest);
            rows = grouping.rows(groups);
        } else {
            let count = self.query.nearest.as_ref().map_or(usize::MAX, |nearest| nearest.target.count);
            rows = parts.into_iter().flat_map(|part| part.rows).collect();
            rows.sort_by(|one, other| one.distance.total_cmp(&other.distance).then_with(|| one.key.cmp(&other.key)));
            rows.truncate(count);
            total = total.min(count as u64);
            budget.keep(rows.iter().map(Row::bytes).sum())?;
        }
        for step in steps {
            rows = step.run(rows, budget)?;
            if matches!(step, Step::Group(_) | Step::Filter(_)) {
                total = rows.len() as u64;
            }
        }
        check_count(rows.len())?;
        let columns = self.pipeline.grouped.as_ref().unwrap_or(&self.pipeline.columns).clone();
        // The reply repeats the names in every row.
        budget.keep(columns.bytes() * rows.len())?;
        Ok(Results { total, columns, rows: rows.into(), layout: self.layout })
    }
}

impl Results {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.columns.bytes() + self.rows.iter().map(Row::bytes).sum::<usize>()
    }

    /// Takes the next rows, and writes them.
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
        ("sortkey", Some(Value::Number(number))) => reply.bulk_display(format_args!("#{number}")),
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
