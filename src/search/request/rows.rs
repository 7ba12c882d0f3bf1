//! Builds rows from one shard's matches, and runs the steps that need no other shard.

use super::Request;
use super::columns::Origin;
use super::portion::Part;
use crate::search::aggregate::steps::{Order, Step};
use crate::search::content::{Content, Source};
use crate::search::error::Result;
use crate::search::query::matching::{Matched, Matcher};
use crate::search::query::scoring::Scoring;
use crate::search::schema::field::Kind;
use crate::search::value::{Row, Value};

/// The number of documents sampled to estimate the size of a shard's rows.
const SAMPLE_DOCUMENTS: usize = 256;

pub(super) struct Rows<'r> {
    pub(super) request: &'r Request,
    pub(super) matcher: &'r Matcher<'r>,
    pub(super) root: &'r Matched<'r>,
    pub(super) scoring: Option<Scoring<'r>>,
    pub(super) top_score: Option<f64>,
    pub(super) source: &'r dyn Source,
}

impl Rows<'_> {
    fn distance(&self) -> Option<Origin> {
        self.request.query.nearest.as_ref().and_then(|it| it.alias.clone()).map(Origin::Distance)
    }

    /// Drops documents that cannot be on the page, before their rows are built. Does nothing unless the first step is a
    /// LIMIT or a sort by a single column, which with KNN must be the ascending distance.
    pub(super) fn preselect(&self, documents: &mut Vec<u32>) -> Result<()> {
        let (distance, ([], [Step::Arrange(order, range), ..])) = (self.distance(), self.request.split_steps()) else {
            return Ok(());
        };
        let sorted_by = match order.as_ref().map(|order| &order.0[..]) {
            None => (distance.as_ref().unwrap_or(&Origin::Computed), false),
            Some(&[(column, is_descending)]) => (&self.request.pipeline.columns.0[column].1, is_descending),
            Some(_) => return Ok(()),
        };
        if distance.as_ref().is_none_or(|it| sorted_by == (it, false)) {
            *documents = self.first(documents, sorted_by, if range.is_empty() { 0 } else { range.end })?;
        }
        Ok(())
    }

    /// Adds the rows of `documents` to `part`. Unless the query has KNN, groups or trims them in advance for `next`,
    /// the first step that needs all shards. With `only_ranks`, rows keep only the values that `next` sorts by.
    pub(super) fn collect(
        &self,
        documents: &[u32],
        next: Option<&Step>,
        only_ranks: bool,
        part: &mut Part,
    ) -> Result<()> {
        let (request, budget, by_key, distance) =
            (self.request, self.matcher.budget, Order::default(), self.distance());
        let (local, order) =
            (request.split_steps().0, if let Some(Step::Arrange(Some(order), _)) = next { order } else { &by_key });
        let is_kept = |at: usize| !only_ranks || order.0.iter().any(|by| by.0 == at);
        let origins = request.pipeline.columns.0.iter().enumerate();
        let origins = Vec::from_iter(
            origins.map(|(at, it)| if is_kept(at) || !local.is_empty() { &it.1 } else { &Origin::Computed }),
        );
        let (paths, loads_all) =
            (Vec::from_iter(origins.iter().filter_map(|it| it.path())), request.pipeline.loads_all && !only_ranks);
        self.for_each(documents, (!loads_all).then_some(&paths), &mut |document, content| {
            let mut row = self.row(document, content, (&origins, loads_all), distance.as_ref())?;
            let stays = local
                .iter()
                .try_fold(true, |stays, step| if stays { step.keeps(&mut row, budget) } else { Ok(false) })?;
            for (_, value) in row.values.iter_mut().enumerate().filter(|it| !is_kept(it.0)) {
                budget.release(std::mem::take(value).bytes() - size_of::<Value>());
            }
            match next.filter(|_| distance.is_none()) {
                _ if !stays => part.total -= 1,
                Some(Step::Group(grouping)) => grouping.add(&mut part.groups, &row, budget)?,
                next => {
                    part.rows.push(row);
                    if let Some(Step::Arrange(_, range)) = next
                        && part.rows.len() / 2 > range.end
                    {
                        order.keep_first(&mut part.rows, range.end, budget);
                    }
                    return Ok(());
                }
            }
            budget.release(row.bytes());
            Ok(())
        })
    }

    /// Estimates the memory that a cursor would need for the rows of `documents`.
    pub(super) fn estimate_bytes(&self, documents: &[u32]) -> Result<f64> {
        let (stride, name_bytes) =
            (documents.len().div_ceil(SAMPLE_DOCUMENTS).max(1), self.request.pipeline.columns.bytes());
        let (mut part, mut sizes) = (Part { total: documents.len() as u64, ..Part::default() }, Vec::new());
        for (at, run) in documents.chunks(stride).enumerate() {
            // Vary the sample's offset within each run, because documents are often written in a repeating pattern.
            self.collect(&[run[at % run.len()]], None, false, &mut part)?;
            if let Some(row) = part.rows.pop() {
                self.matcher.budget.release(row.bytes());
                sizes.push(row.bytes() + name_bytes);
            }
        }
        // Do not extrapolate from the largest sample, which may be an outlier.
        let largest = sizes.iter().copied().max().unwrap_or(0);
        let bytes = (sizes.iter().sum::<usize>() - largest) * stride + largest;
        let wanted = self.request.streamed_range().map_or(usize::MAX, |range| range.end);
        Ok(bytes as f64 * (wanted as f64 / (sizes.len() * stride).max(1) as f64).min(1.0))
    }

    /// Visits documents with the fields in `paths`, or all if it is `None`. Skips the store if `paths` is empty.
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

    /// Returns the first `count` documents by the given sort value, in no particular order.
    fn first(&self, documents: &[u32], (origin, is_descending): (&Origin, bool), count: usize) -> Result<Vec<u32>> {
        if count == 0 || count >= documents.len() {
            return Ok(documents[..count.min(documents.len())].to_vec());
        }
        let (index, budget, mut best, mut is_full) = (self.matcher.index, self.matcher.budget, Vec::new(), false);
        let compare = |one: &(Value, u32), other: &(Value, u32)| {
            one.0.sort_order(&other.0, is_descending).then_with(|| index.key(one.1).cmp(index.key(other.1)))
        };
        // Keeps the best `count` entries, with the worst of them in last position.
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

    pub(super) fn value(
        &self,
        origin: &Origin,
        document: u32,
        content: Option<&Content>,
        as_array: bool,
    ) -> Result<Value> {
        let index = self.matcher.index;
        let stored = |path| content.map_or(Ok(Value::Absent), |content| content.value(path, as_array));
        Ok(match origin {
            Origin::Key => Value::Text(index.key(document).to_vec()),
            Origin::Score => Value::Number(
                self.scoring.as_ref().map_or(Ok(index.score(document)), |it| it.score(document))?
                    / self.top_score.unwrap_or(1.0),
            ),
            Origin::Distance(alias) => {
                let distance = self.matcher.distances.get(&alias[..]).and_then(|all| all.get(&document));
                distance.map_or(Value::Absent, |it| Value::Number(*it))
            }
            Origin::Indexed(field) => index.columns[*field].sort_value(document),
            Origin::Stored(path) => stored(path)?,
            Origin::Number(path) => stored(path)?.into_number(),
            Origin::Operand(path) => content.map_or(Ok(Value::Absent), |content| content.operand(path))?,
            Origin::Computed | Origin::Fused(_) => Value::Absent,
        })
    }

    /// Builds a document's row and charges it to the budget.
    fn row(
        &self,
        document: u32,
        content: Option<Content>,
        (origins, loads_all): (&[&Origin], bool),
        distance: Option<&Origin>,
    ) -> Result<Row> {
        let (request, budget) = (self.request, self.matcher.budget);
        let mut values = Vec::with_capacity(request.pipeline.columns.0.len());
        for ((name, _), origin) in request.pipeline.columns.0.iter().zip(origins) {
            let value = self.value(origin, document, content.as_ref(), request.has_arrays && name.is_some())?;
            budget.keep(value.bytes()).map(|()| values.push(value))?;
        }
        let distance =
            self.value(distance.unwrap_or(&Origin::Computed), document, None, false)?.number().unwrap_or(0.0);
        let all = content.filter(|_| loads_all);
        let fields = all.map_or(Ok(Vec::new()), |content| content.into_fields(request.has_arrays))?;
        let row = Row { key: self.matcher.index.key(document).to_vec(), distance, values: Vec::new(), fields };
        let mut row = budget.keep(row.bytes()).map(|()| Row { values, ..row })?;
        if !request.excerpts.is_empty() {
            self.make_excerpts(document, &mut row)?;
        }
        Ok(row)
    }

    fn make_excerpts(&self, document: u32, row: &mut Row) -> Result<()> {
        let (fields, matches) =
            (&self.matcher.index.definition.fields, self.matcher.matching_words(self.root, document));
        let columns = self.request.pipeline.columns.0.iter().zip(&mut row.values).filter_map(|it| match it {
            ((Some(_), Origin::Stored(path)), Value::Text(text)) => Some((path, text)),
            _ => None,
        });
        for (path, text) in columns.chain(row.fields.iter_mut().map(|(name, text)| (&*name, text))) {
            if let Some(field) = fields.iter().position(|it| it.kind == Kind::Text && it.path == *path) {
                self.request.excerpts.apply(field, text, &|word| matches(field, word), self.matcher.budget)?;
            }
        }
        Ok(())
    }
}
