//! Executes one shard's part of a request.

use roaring::RoaringBitmap;

use super::Request;
use super::columns::Origin;
use super::portion::{Part, Portion, Scale, in_key_order};
use super::rows::Rows;
use crate::search::aggregate::steps::Step;
use crate::search::budget::Budget;
use crate::search::content::Source;
use crate::search::error::Result;
use crate::search::index::Index;
use crate::search::query::matching::Matcher;
use crate::search::query::scoring::{Scoring, Statistics};
use crate::search::query::syntax::Node;
use crate::search::value::{Row, Value};

/// The limits on one batch of a cursor's rows from one shard.
const BATCH_DOCUMENTS: usize = 4096;
const BATCH_BYTES: usize = 512 << 10;

impl Request {
    pub(crate) fn statistics(
        &self,
        index: &Index,
        scope: Option<&RoaringBitmap>,
        budget: &Budget,
    ) -> Result<Statistics> {
        Statistics::of(Matcher::new(index, scope, self.language, budget), &self.query.root)
    }

    /// Runs the request on the documents in `scope`, or on all. For [`Portion::Starting`], also returns the key at
    /// which the next batch starts.
    pub(crate) fn run(
        &self,
        (index, scope): (&Index, Option<&RoaringBitmap>),
        source: &dyn Source,
        (portion, scale): (&Portion, &Scale),
        budget: &Budget,
    ) -> Result<(Part, Option<Vec<u8>>)> {
        for (_, origin) in &self.pipeline.columns.0 {
            if let Origin::Indexed(field) = origin {
                index.check_built(*field)?;
            }
        }
        let (listed, mut next) = self.candidates(index, portion, budget)?;
        let listed = listed.map(|listed| listed & scope.unwrap_or(&index.live));
        let (mut matcher, among) = (Matcher::new(index, scope, self.language, budget), listed.as_ref().or(scope));
        let is_unfiltered = self.query.nearest.is_some() && matches!(self.query.root, Node::All);
        let root = matcher.find(if is_unfiltered { &Node::Nothing } else { &self.query.root }, among)?;
        let mut part = Part { total: root.documents.len(), ..Part::default() };
        let mut documents: Vec<u32> = match (&self.query.nearest, portion, self.first_by_key(index)) {
            (Some(nearest), ..) => {
                let found = matcher.nearest(nearest, if is_unfiltered { among } else { Some(&root.documents) })?;
                part.total = found.len() as u64;
                found.iter().map(|near| near.1).collect()
            }
            (_, Portion::Starting(least), _) => in_key_order(index, &root.documents, least, BATCH_DOCUMENTS + 1),
            (_, Portion::Whole | Portion::Ranks, Some(count)) => in_key_order(index, &root.documents, b"", count),
            _ => root.documents.iter().collect(),
        };
        let scoring = match &scale.statistics {
            _ if !self.needs_statistics() => None,
            Some(all) => Some(Scoring::new(&matcher, &root, self.scorer, all)),
            None => Some(Scoring::new(&matcher, &root, self.scorer, &self.statistics(index, scope, budget)?)),
        };
        let rows = Rows { request: self, matcher: &matcher, root: &root, scoring, top_score: scale.top_score, source };
        match portion {
            Portion::TopScore => {
                let highest = |top: Value, &it: &u32| rows.value(&Origin::Score, it, None, false).map(|it| it.max(top));
                part.rows
                    .push(Row { values: vec![documents.iter().try_fold(Value::Absent, highest)?], ..Row::default() });
            }
            Portion::Starting(_) => {
                let (mut done, mut bytes) = (0, 0);
                while done < documents.len().min(BATCH_DOCUMENTS) && bytes < BATCH_BYTES {
                    let (end, before) = (documents.len().min(done + done.clamp(1, 16)), part.rows.len());
                    rows.collect(&documents[done..end], None, false, &mut part)?;
                    (done, bytes) = (end, bytes + part.rows[before..].iter().map(Row::bytes).sum::<usize>());
                }
                next = documents.get(done).copied().or(next);
            }
            Portion::Size => {
                part.rows.push(Row { values: vec![Value::Number(rows.estimate_bytes(&documents)?)], ..Row::default() })
            }
            Portion::Count => {
                rows.collect(&documents, Some(&Step::Arrange(None, 0..0)), true, &mut part)?;
                part.rows.clear();
            }
            Portion::Only(_) | Portion::Ranked(_) => rows.collect(&documents, None, false, &mut part)?,
            Portion::Whole | Portion::Ranks => {
                rows.preselect(&mut documents)?;
                rows.collect(&documents, self.split_steps().1.first(), matches!(portion, Portion::Ranks), &mut part)?;
            }
        }
        Ok((part, next.map(|document| index.key(document).to_vec())))
    }

    /// Returns the documents on which to evaluate the query, or `None` for all. If they are the next documents of a
    /// cursor in key order, also returns the document that follows them.
    fn candidates(
        &self,
        index: &Index,
        portion: &Portion,
        budget: &Budget,
    ) -> Result<(Option<RoaringBitmap>, Option<u32>)> {
        Ok(match (portion, &self.keys) {
            (Portion::Only(keys), _) | (_, Some(keys)) => {
                (Some(keys.iter().filter_map(|key| index.find(key)).collect()), None)
            }
            (Portion::Ranked(rankings), _) => (Some(self.still_matching(index, rankings, budget)?), None),
            // The first batch, which has an empty start key, must count all matches and so is never restricted.
            (Portion::Starting(least), _)
                if !least.is_empty() && self.query.root.estimate(index, budget)? > BATCH_DOCUMENTS =>
            {
                let mut documents = index.starting(least);
                (Some(documents.by_ref().take(BATCH_DOCUMENTS).collect()), documents.next())
            }
            _ => (None, None),
        })
    }

    /// Returns the ranked documents of FT.HYBRID that match the query of every ranking that lists them.
    fn still_matching(&self, index: &Index, rankings: &[Vec<Vec<u8>>; 2], budget: &Budget) -> Result<RoaringBitmap> {
        let (mut all, mut changed) = (RoaringBitmap::new(), RoaringBitmap::new());
        for (command, keys) in self.hybrid.iter().flat_map(|hybrid| &hybrid.commands).zip(rankings) {
            let command = Vec::from_iter(command.iter().map(Vec::as_slice));
            let side = Self::parse(&index.definition, &command)?;
            let ranked = keys.iter().filter_map(|key| index.find(key)).collect::<RoaringBitmap>() & &index.live;
            let mut matcher = Matcher::new(index, None, side.language, budget);
            changed |= &ranked - &matcher.find(&side.query.root, Some(&ranked))?.documents;
            all |= ranked;
        }
        Ok(all - changed)
    }

    /// Returns how many matches are needed, if key order alone determines which ones are returned.
    fn first_by_key(&self, index: &Index) -> Option<usize> {
        let ([], [Step::Arrange(order, range), ..]) = self.split_steps() else { return None };
        let are_tied = !self.needs_statistics() && index.definition.score_field.is_none();
        let is_constant = |by: &(usize, bool)| are_tied && self.pipeline.columns.0[by.0].1 == Origin::Score;
        if range.is_empty() { Some(0) } else { order.iter().flat_map(|it| &it.0).all(is_constant).then_some(range.end) }
    }
}
