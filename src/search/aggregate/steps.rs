//! The steps of an aggregation.

use std::cmp::Ordering;

use super::expression::Expression;
use super::groups::{Grouping, Groups};
use crate::search::budget::Budget;
use crate::search::error::Result;
use crate::search::value::{Row, Value};

/// A sort order, as `(column, is descending)` pairs. Ties are broken by the document's key.
#[derive(Default)]
pub(in crate::search) struct Order(pub(in crate::search) Vec<(usize, bool)>);

impl Order {
    pub(in crate::search) fn compare(&self, one: &Row, other: &Row) -> Ordering {
        let mut orders =
            self.0.iter().map(|&(at, is_descending)| one.values[at].sort_order(&other.values[at], is_descending));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| one.key.cmp(&other.key))
    }

    /// Sorts the rows and keeps the first `count`.
    pub(in crate::search) fn keep_first(&self, rows: &mut Vec<Row>, count: usize, budget: &Budget) {
        rows.sort_by(|one, other| self.compare(one, other));
        budget.release(rows.drain(count.min(rows.len())..).map(|row| row.bytes()).sum());
    }
}

pub(in crate::search) enum Step {
    Apply(usize, Expression),
    Filter(Expression),
    Group(Grouping),
    /// Sorts the rows if there is an order, and keeps a range of them.
    Arrange(Option<Order>, std::ops::Range<usize>),
}

impl Step {
    /// Returns whether the step processes each row independently.
    pub(in crate::search) fn is_local(&self) -> bool {
        matches!(self, Self::Apply(..) | Self::Filter(_))
    }

    /// Applies a local step to a row, which must already be charged to the budget. Returns whether to keep the row.
    pub(in crate::search) fn keeps(&self, row: &mut Row, budget: &Budget) -> Result<bool> {
        match self {
            Self::Apply(column, expression) => {
                let value = expression.evaluate(&row.values, budget)?;
                budget.keep(value.bytes())?;
                row.values.resize(row.values.len().max(column + 1), Value::Absent);
                budget.release(std::mem::replace(&mut row.values[*column], value).bytes());
                Ok(true)
            }
            Self::Filter(expression) => Ok(expression.evaluate(&row.values, budget)?.is_true()),
            Self::Group(_) | Self::Arrange(..) => Ok(true),
        }
    }

    pub(in crate::search) fn run(&self, mut rows: Vec<Row>, budget: &Budget) -> Result<Vec<Row>> {
        budget.spend(rows.len())?;
        match self {
            Self::Group(grouping) => {
                let mut groups = Groups::new();
                for row in rows {
                    budget.release(row.bytes());
                    grouping.add(&mut groups, &row, budget)?;
                }
                Ok(grouping.rows(groups))
            }
            Self::Arrange(order, range) => {
                order.iter().for_each(|order| order.keep_first(&mut rows, range.end, budget));
                Ok(rows.into_iter().take(range.end).skip(range.start).collect())
            }
            Self::Apply(..) | Self::Filter(_) => {
                let kept = |mut row| self.keeps(&mut row, budget).map(|stays| stays.then_some(row)).transpose();
                rows.into_iter().filter_map(kept).collect()
            }
        }
    }
}
