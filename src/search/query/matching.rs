//! Evaluates a query to bitmaps of documents. Word positions and frequencies come from each document's term list.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashMap;
use roaring::RoaringBitmap;

use super::estimate::boxes;
use super::syntax::{Neighbours, Node, Proximity, Term};
use crate::search::budget::Budget;
use crate::search::error::Result;
use crate::search::index::Index;
use crate::search::index::terms::GAP;
use crate::search::schema::field::{Flag, Kind};
use crate::search::text::Language;
use crate::search::value::ordinal;
use crate::search::vectors::nearest::Near;
use crate::types::geo::{Functions, Point, Shape, point_of};

/// The position gap between two values of an array, as in Redis.
const GAP_POSITIONS: usize = 100;
/// The estimated memory per expanded term, excluding its name.
const EXPANSION_BYTES: usize = 160;
const TERM_FILTER_SIZE: usize = 1024;

/// The matches of a query node, and those of its children that contribute to the score.
pub(in crate::search) struct Matched<'q> {
    pub(super) node: &'q Node,
    pub(in crate::search) documents: RoaringBitmap,
    pub(super) children: Vec<Matched<'q>>,
    /// For a word node, the range of its terms and stems in `Matcher::expansions`.
    expansions: std::ops::Range<usize>,
}

/// An occurrence of a query word in a document.
#[derive(Clone, Copy)]
pub(super) struct Hit {
    pub(super) expansion: usize,
    position: usize,
    /// The weight of the field that contains the word.
    pub(super) weight: f64,
}

impl Matched<'_> {
    /// Returns the document's hits that belong to this word.
    pub(super) fn own<'h>(&self, hits: &'h [Hit]) -> &'h [Hit] {
        let start = |of: usize| hits.partition_point(|hit| hit.expansion < of);
        &hits[start(self.expansions.start)..start(self.expansions.end)]
    }

    /// Adds to `all` the expansions of the words that make the document match.
    fn add_expansions(&self, document: u32, all: &mut RoaringBitmap) {
        all.insert_range(self.expansions.start as u32..self.expansions.end as u32);
        self.children
            .iter()
            .filter(|it| it.documents.contains(document))
            .for_each(|it| it.add_expansions(document, all));
    }

    /// Returns the sorted word positions for each child that matches the document through words.
    pub(super) fn positions(&self, document: u32, hits: &[Hit]) -> Vec<Vec<usize>> {
        let of_child = |child: &Self| {
            let mut all = child.positions(document, hits).concat();
            all.extend(child.own(hits).iter().map(|hit| hit.position));
            all.sort_unstable();
            Some(all).filter(|all| !all.is_empty())
        };
        self.children.iter().filter(|child| child.documents.contains(document)).filter_map(of_child).collect()
    }
}

impl Proximity {
    /// Returns whether one position can be chosen from each list so that the slop and order constraints hold.
    fn holds(self, lists: &[Vec<usize>], budget: &Budget) -> Result<bool> {
        let span_max = self.slop.map_or(usize::MAX, |slop| slop + lists.len().saturating_sub(1));
        let from = |list: &Vec<usize>, least: usize| list.get(list.partition_point(|&at| at < least)).copied();
        for &start in lists.iter().take(if self.is_ordered { 1 } else { usize::MAX }).flatten() {
            budget.spend(lists.len())?;
            let end = if self.is_ordered {
                lists[1..].iter().try_fold(start, |last, list| from(list, last + 1))
            } else {
                lists.iter().try_fold(start, |end, list| Some(end.max(from(list, start)?)))
            };
            if end.is_some_and(|end| end - start <= span_max) {
                return Ok(true);
            }
        }
        Ok(lists.is_empty())
    }
}

pub(in crate::search) struct Matcher<'q> {
    pub(in crate::search) index: &'q Index,
    /// The documents that scoring statistics cover, or `None` for all. Matching ignores it.
    pub(in crate::search) scope: Option<&'q RoaringBitmap>,
    pub(in crate::search) budget: &'q Budget,
    language: Language,
    /// The schema positions of the TEXT fields.
    pub(super) texts: Vec<usize>,
    /// The names of the terms and stems that the query's words expand to, grouped by word.
    pub(super) expansions: Vec<Vec<u8>>,
    /// Maps `(field, term)` to its indexes in `expansions`.
    wanted: HashMap<(usize, u32), Vec<usize>>,
    /// A filter over term numbers that lets most words of a document skip the lookup in `wanted`.
    term_filter: [bool; TERM_FILTER_SIZE],
    /// The documents that contain each term or stem in `expansions`. Only collected for scoring statistics.
    pub(super) frequencies: Option<BTreeMap<Vec<u8>, RoaringBitmap>>,
    /// Vector distances, by alias and document.
    pub(in crate::search) distances: BTreeMap<&'q [u8], HashMap<u32, f64>>,
}

impl<'q> Matcher<'q> {
    pub(in crate::search) fn new(
        index: &'q Index,
        scope: Option<&'q RoaringBitmap>,
        language: Language,
        budget: &'q Budget,
    ) -> Self {
        let fields = &index.definition.fields;
        let texts = (0..fields.len()).filter(|&field| fields[field].kind == Kind::Text).collect();
        let (expansions, wanted, distances) = Default::default();
        Self {
            index,
            scope,
            budget,
            language,
            texts,
            expansions,
            wanted,
            term_filter: [false; TERM_FILTER_SIZE],
            frequencies: None,
            distances,
        }
    }

    /// Evaluates a node on the candidates in `among`, or on all documents.
    pub(in crate::search) fn find(&mut self, node: &'q Node, among: Option<&RoaringBitmap>) -> Result<Matched<'q>> {
        let (all, first) = (among.unwrap_or(&self.index.live), self.expansions.len());
        node.fields().iter().try_for_each(|&field| self.index.check_built(field))?;
        let mut matched = Matched { node, documents: RoaringBitmap::new(), children: Vec::new(), expansions: 0..0 };
        let (index, budget, mut children) = (self.index, self.budget, BTreeMap::new());
        let mut child = |at: usize, node: &'q Node, among: Option<&RoaringBitmap>| -> Result<RoaringBitmap> {
            let child = self.find(node, among)?;
            if child.expansions.is_empty() && child.children.is_empty() && !matches!(node, Node::Counted(_)) {
                return Ok(child.documents);
            }
            budget.keep(size_of_val(&child) + child.documents.serialized_size())?;
            Ok(children.entry(at).or_insert(child).documents.clone())
        };
        matched.documents = match node {
            Node::And(nodes, _) => {
                let sized = nodes.iter().enumerate().map(|(at, node)| Ok((node.estimate(index, budget)?, at)));
                let mut left = None;
                for (_, at) in sized.collect::<Result<BTreeSet<_>>>()? {
                    left = Some(child(at, &nodes[at], left.as_ref().or(among))?);
                }
                left.unwrap_or_default()
            }
            Node::Or(nodes) => nodes
                .iter()
                .enumerate()
                .try_fold(RoaringBitmap::new(), |any, (at, it)| child(at, it, among).map(|it| any | it))?,
            Node::Weighted(node, _) | Node::Counted(node) => child(0, node, among)?,
            Node::Optional(node) => child(0, node, among).map(|_| all.clone())?,
            Node::Not(node) => all - self.find(node, among)?.documents,
            Node::All => all.clone(),
            Node::Nothing => RoaringBitmap::new(),
            Node::Missing(field) => all - &index.columns[*field].present,
            Node::Word(fields, term) => {
                self.word(fields, term, among).inspect(|_| matched.expansions = first..self.expansions.len())?
            }
            Node::Tags(field, tags) => self.tags(*field, tags, among)?,
            Node::Range(field, min, max) => self.in_range(*field, (*min, *max), among)?,
            Node::Circle(field, center, radius) => self.circle(*field, *center, *radius, among)?,
            Node::Within(within) => {
                let found = self.nearest(within, among)?;
                self.bitmap(found.iter().map(|near| near.1))?
            }
        };
        matched.children = children.into_values().collect();
        self.budget.spend(1 + matched.documents.serialized_size() / 64)?;
        if let Node::And(_, proximity) = node
            && *proximity != Proximity::default()
            && matched.children.len() > 1
        {
            for document in std::mem::take(&mut matched.documents) {
                if proximity.holds(&matched.positions(document, &self.hits(document)?), self.budget)? {
                    matched.documents.insert(document);
                }
            }
        }
        Ok(matched)
    }

    fn bitmap(&self, unsorted: impl Iterator<Item = u32>) -> Result<RoaringBitmap> {
        let mut documents =
            unsorted.map(|document| self.budget.spend(1).map(|()| document)).collect::<Result<Vec<u32>>>()?;
        let bytes = documents.iter().max().map_or(0, |&last| last as usize / 8 + 1);
        if documents.len() < 64.max(bytes / 16) {
            documents.sort_unstable();
            return Ok(documents.into_iter().collect());
        }
        let mut bits = vec![0; bytes];
        documents.iter().for_each(|&document| bits[document as usize / 8] |= 1 << (document % 8));
        Ok(RoaringBitmap::from_lsb0_bytes(0, &bits))
    }

    fn tags(&self, field: usize, tags: &[Term], among: Option<&RoaringBitmap>) -> Result<RoaringBitmap> {
        let (terms, mut documents) = (&self.index.columns[field].terms, RoaringBitmap::new());
        let mut add = |_: &[u8], term| {
            terms.postings(term).add_to(&mut documents, among);
            Ok(())
        };
        tags.iter().try_for_each(|tag| tag.expand((terms, among), None, self.budget, &mut add))?;
        Ok(documents)
    }

    pub(super) fn word(
        &mut self,
        fields: &[usize],
        word: &Term,
        among: Option<&RoaringBitmap>,
    ) -> Result<RoaringBitmap> {
        // Number the expansions in name order, so that all shards sum a score in the same order.
        let (mut documents, mut named) = (RoaringBitmap::new(), BTreeMap::<Vec<u8>, Vec<(usize, u32)>>::new());
        for &field in fields {
            let language = (!self.index.definition.fields[field].has(Flag::NoStem)).then_some(self.language);
            word.expand((&self.index.columns[field].terms, among), language, self.budget, &mut |name, term| {
                named.entry(name.to_vec()).or_default().push((field, term));
                self.budget.keep(EXPANSION_BYTES + name.len())
            })?;
        }
        for (name, terms) in named {
            let all = self.frequencies.as_mut().map_or(&mut documents, |all| all.entry(name.clone()).or_default());
            for (field, term) in terms {
                self.index.columns[field].terms.postings(term).add_to(all, among);
                self.term_filter[term as usize % TERM_FILTER_SIZE] = true;
                self.wanted.entry((field, term)).or_default().push(self.expansions.len());
            }
            self.expansions.push(name);
        }
        Ok(documents)
    }

    fn in_range(&self, field: usize, range: (u64, u64), among: Option<&RoaringBitmap>) -> Result<RoaringBitmap> {
        let numbers = &self.index.columns[field].numbers;
        let is_inside = |&number: &f64| (range.0..=range.1).contains(&ordinal(number));
        match among {
            Some(few) if few.len() < numbers.estimate(range) as u64 => {
                self.budget.spend(few.len() as usize)?;
                self.bitmap(few.iter().filter(|&document| numbers.of_documents.get(document).iter().any(is_inside)))
            }
            Some(many) => Ok(self.bitmap(numbers.between(range))? & many),
            None => self.bitmap(numbers.between(range)),
        }
    }

    fn circle(&self, field: usize, center: Point, radius: f64, among: Option<&RoaringBitmap>) -> Result<RoaringBitmap> {
        let (numbers, circle, mut documents) = (&self.index.columns[field].numbers, Shape::Circle(radius), Vec::new());
        let is_inside = |&score: &f64| circle.distance_within(center, point_of(score), Functions::Portable).is_some();
        for range in boxes(center, radius) {
            for document in self.in_range(field, range, among)? {
                self.budget.spend(1)?;
                documents.extend(numbers.of_documents.get(document).iter().any(is_inside).then_some(document));
            }
        }
        self.bitmap(documents.into_iter())
    }

    /// Returns the nearest documents by ascending distance. Ties are broken by key.
    pub(in crate::search) fn nearest(
        &mut self,
        wanted: &'q Neighbours,
        filter: Option<&RoaringBitmap>,
    ) -> Result<Vec<Near>> {
        self.index.check_built(wanted.field)?;
        let Some(vectors) = &self.index.columns[wanted.field].vectors else { return Ok(Vec::new()) };
        let mut found = vectors.nearest(&wanted.target, filter, self.budget)?;
        found.sort_by(|one, other| {
            one.0.total_cmp(&other.0).then_with(|| self.index.key(one.1).cmp(self.index.key(other.1)))
        });
        found.truncate(wanted.target.count);
        if let Some(alias) = &wanted.alias {
            self.budget.keep(2 * size_of_val(&found[..]))?;
            self.distances.insert(alias, found.iter().map(|near| (near.1, near.0)).collect());
        }
        Ok(found)
    }

    /// Returns a predicate for whether a word in a field is one of those that make the document match.
    pub(in crate::search) fn matching_words(&self, root: &Matched<'_>, document: u32) -> impl Fn(usize, &[u8]) -> bool {
        let mut all = RoaringBitmap::new();
        root.add_expansions(document, &mut all);
        move |field, word| {
            let expansions =
                self.index.columns[field].terms.find(word).and_then(|term| self.wanted.get(&(field, term)));
            expansions.into_iter().flatten().any(|&expansion| all.contains(expansion as u32))
        }
    }

    /// Returns the document's occurrences of the words expanded so far, sorted by expansion. Positions continue from
    /// one field to the next.
    pub(super) fn hits(&self, document: u32) -> Result<Vec<Hit>> {
        let (mut hits, mut position) = (Vec::new(), 0);
        for &field in &self.texts {
            let weight = self.index.definition.fields[field].weight;
            for &term in self.index.columns[field].terms.of_documents.get(document) {
                position += if term == GAP { GAP_POSITIONS } else { 1 };
                if !self.term_filter[term as usize % TERM_FILTER_SIZE] {
                    continue;
                }
                for &expansion in self.wanted.get(&(field, term)).into_iter().flatten() {
                    self.budget.keep(size_of::<Hit>())?;
                    hits.push(Hit { expansion, position, weight });
                }
            }
        }
        self.budget.release(size_of_val(&hits[..]));
        hits.sort_by_key(|hit| hit.expansion);
        self.budget.spend(1 + (position + self.expansions.len()) / 16).map(|()| hits)
    }
}
