//! One shard's part of a request.

use roaring::RoaringBitmap;

use super::columns::Origin;
use super::pipeline::check_count;
use super::{Request, SORT_COLUMN};
use crate::codec::{Decode, Encode};
use crate::search::aggregate::groups::Groups;
use crate::search::aggregate::steps::{Order, Step};
use crate::search::budget::Budget;
use crate::search::content::{Content, Source};
use crate::search::error::Result;
use crate::search::index::Index;
use crate::search::query::matching::Matcher;
use crate::search::query::scoring::{Scoring, Statistics};
use crate::search::query::syntax::Node;
use crate::search::value::{Row, Value};

/// It crosses the bus.
#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct Part {
    /// The number of rows, including those that cannot be on the page.
    pub(super) total: u64,
    pub(super) rows: Vec<Row>,
    pub(super) groups: Groups,
}

/// Makes rows of matching documents.
struct Rows<'r> {
    request: &'r Request,
    matcher: &'r Matcher<'r>,
    scoring: Option<Scoring<'r>>,
    source: &'r dyn Source,
}

impl Request {
    pub(crate) fn statistics(
        &self,
        index: &Index,
        scope: Option<&RoaringBitmap>,
        budget: &Budget,
    ) -> Result<Statistics> {
        Statistics::of(Matcher::new(index, scope, self.language, budget), &self.query.root)
    }

    /// Runs on the documents in `scope`, or on all. Without `statistics`, there are no other shards.
    pub(crate) fn run(
        &self,
        (index, scope): (&Index, Option<&RoaringBitmap>),
        source: &dyn Source,
        statistics: Option<&Statistics>,
        budget: &Budget,
    ) -> Result<Part> {
        let mut matcher = Matcher::new(index, scope, self.language, budget);
        let listed = self.keys.as_ref().map(|keys| keys.iter().filter_map(|key| index.find(key)).collect());
        let is_unfiltered = self.query.nearest.is_some() && matches!(self.query.root, Node::All) && listed.is_none();
        let mut root = matcher.find(if is_unfiltered { &Node::Nothing } else { &self.query.root })?;
        [scope, listed.as_ref()].into_iter().flatten().for_each(|only| root.documents &= only);
        let documents: Vec<u32> = match &self.query.nearest {
            Some(nearest) => {
                let filter = if is_unfiltered { scope } else { Some(&root.documents) };
                matcher.nearest(nearest, filter)?.iter().map(|near| near.1).collect()
            }
            None => root.documents.iter().collect(),
        };
        let scoring = match statistics {
            _ if !self.needs_statistics() => None,
            Some(all) => Some(Scoring::new(&matcher, &root, self.scorer, all)),
            None => Some(Scoring::new(&matcher, &root, self.scorer, &self.statistics(index, scope, budget)?)),
        };
        Rows { request: self, matcher: &matcher, scoring, source }.collect(documents)
    }
}

impl Rows<'_> {
    fn collect(&self, mut documents: Vec<u32>) -> Result<Part> {
        let (request, budget, by_key) = (self.request, self.matcher.budget, Order::default());
        let ((local, later), columns) = (request.divided_steps(), &request.pipeline.columns.0);
        let mut part = Part { total: documents.len() as u64, ..Part::default() };
        let distance = request.query.nearest.as_ref().and_then(|it| it.alias.clone()).map(Origin::Distance);
        // Where one column decides the page, only its documents are loaded.
        if let ([], Some(Step::Arrange(order, range))) = (local, later.first()) {
            let sorted_by = match order.as_ref().map(|order| &order.0[..]) {
                None => Some((distance.as_ref().unwrap_or(&Origin::Computed), false)),
                Some(&[(column, is_descending)]) => Some((&columns[column].1, is_descending)),
                Some(_) => None,
            };
            if let Some(sorted_by) = sorted_by.filter(|&by| distance.as_ref().is_none_or(|it| by == (it, false))) {
                documents = self.first(&documents, sorted_by, if range.is_empty() { 0 } else { range.end })?;
            }
        }
        let paths = Vec::from_iter(columns.iter().filter_map(|column| column.1.path()));
        self.for_each(&documents, (!request.pipeline.loads_all).then_some(&paths), &mut |document, content| {
            let mut row = self.row(document, content, distance.as_ref())?;
            let stays = local
                .iter()
                .try_fold(true, |stays, step| if stays { step.keeps(&mut row, budget) } else { Ok(false) })?;
            match later.first().filter(|_| distance.is_none()) {
                _ if !stays => part.total -= 1,
                Some(Step::Group(grouping)) => grouping.add(&mut part.groups, &row, budget)?,
                next => {
                    part.rows.push(row);
                    if let Some(Step::Arrange(order, range)) = next
                        && part.rows.len() / 2 > range.end
                    {
                        order.as_ref().unwrap_or(&by_key).keep_first(&mut part.rows, range.end, budget);
                    }
                    return check_count(part.rows.len() / 2);
                }
            }
            budget.release(row.bytes());
            Ok(())
        })?;
        Ok(part)
    }

    /// Visits documents with some or all of their fields. If none are wanted, the store is not read.
    fn for_each(
        &self,
        documents: &[u32],
        paths: Option<&[&[u8]]>,
        visit: &mut dyn FnMut(u32, Option<Content>) -> Result<()>,
    ) -> Result<()> {
        if paths.is_some_and(<[_]>::is_empty) {
            return documents.iter().try_for_each(|&document| visit(document, None));
        }
        self.matcher.index.load(self.source, documents, paths, &mut |at, content| visit(documents[at], Some(content)))
    }

    /// The documents that come first in an order, unsorted.
    fn first(&self, documents: &[u32], (origin, is_descending): (&Origin, bool), count: usize) -> Result<Vec<u32>> {
        if count == 0 || count >= documents.len() {
            return Ok(documents[..count.min(documents.len())].to_vec());
        }
        let (index, budget, mut best, mut is_full) = (self.matcher.index, self.matcher.budget, Vec::new(), false);
        let compare = |one: &(Value, u32), other: &(Value, u32)| {
            one.0.sort_order(&other.0, is_descending).then_with(|| index.key(one.1).cmp(index.key(other.1)))
        };
        // Afterwards the last is the worst.
        let trim = |best: &mut Vec<(Value, u32)>| {
            best.select_nth_unstable_by(count - 1, compare);
            budget.release(best.drain(count..).map(|entry| entry.0.bytes()).sum());
        };
        self.for_each(documents, Some(origin.path().as_slice()), &mut |document, content| {
            let entry = (self.value(origin, document, content.as_ref(), false)?, document);
            if is_full && compare(&entry, &best[count - 1]).is_gt() {
                return budget.spend(1);
            }
            budget.keep(entry.0.bytes())?;
            best.push(entry);
            if best.len() >= 2 * count {
                trim(&mut best);
                is_full = true;
            }
            Ok(())
        })?;
        trim(&mut best);
        budget.release(best.iter().map(|entry| entry.0.bytes()).sum());
        Ok(best.into_iter().map(|entry| entry.1).collect())
    }

    fn value(&self, origin: &Origin, document: u32, content: Option<&Content>, as_array: bool) -> Result<Value> {
        let index = self.matcher.index;
        let stored = |path| content.map_or(Ok(Value::Absent), |content| content.value(path, as_array));
        Ok(match origin {
            Origin::Key => Value::Text(index.key(document).to_vec()),
            Origin::Score => {
                Value::Number(self.scoring.as_ref().map_or(Ok(index.definition.score), |it| it.score(document))?)
            }
            Origin::Distance(alias) => {
                let distance = self.matcher.distances.get(&alias[..]).and_then(|all| all.get(&document));
                distance.map_or(Value::Absent, |it| Value::Number(*it))
            }
            Origin::Indexed(field) => index.columns[*field].sort_value(document),
            Origin::Stored(path) => stored(path)?,
            Origin::Number(path) => stored(path).map(|value| value.number().map_or(value, Value::Number))?,
            Origin::Computed => Value::Absent,
        })
    }

    /// The budget is charged for it.
    fn row(&self, document: u32, content: Option<Content>, distance: Option<&Origin>) -> Result<Row> {
        let (request, budget) = (self.request, self.matcher.budget);
        let mut values = Vec::with_capacity(request.pipeline.columns.0.len());
        for (at, (_, origin)) in request.pipeline.columns.0.iter().enumerate() {
            let value = self.value(origin, document, content.as_ref(), request.has_arrays && at != SORT_COLUMN)?;
            budget.keep(value.bytes()).map(|()| values.push(value))?;
        }
        let distance =
            self.value(distance.unwrap_or(&Origin::Computed), document, None, false)?.number().unwrap_or(0.0);
        let all = content.filter(|_| request.pipeline.loads_all);
        let fields = all.map_or(Ok(Vec::new()), |content| content.into_fields(request.has_arrays))?;
        let row = Row { key: self.matcher.index.key(document).to_vec(), distance, values: Vec::new(), fields };
        budget.keep(row.bytes()).map(|()| Row { values, ..row })
    }
}

impl Part {
    /// The rows and groups that it has.
    pub(crate) fn size(&self) -> usize {
        self.rows.len() + self.groups.len()
    }
}
