//! Relevance scoring.

use std::collections::BTreeMap;

use super::matching::{Hit, Matched, Matcher};
use super::syntax::Node;
use crate::codec::{Decode, Encode};
use crate::ordered::IntoTree;
use crate::search::error::Result;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::search) enum Scorer {
    Bm25,
    /// BM25 divided by the highest score of all matches.
    NormalizedBm25,
    /// The older variant, which ignores the document's length.
    LegacyBm25,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocumentScore,
}

pub(in crate::search) const SCORERS: &[(&str, Scorer)] = &[
    ("BM25STD", Scorer::Bm25),
    ("BM25STD.NORM", Scorer::NormalizedBm25),
    ("BM25", Scorer::LegacyBm25),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
    ("DISMAX", Scorer::DisMax),
    ("DOCSCORE", Scorer::DocumentScore),
];

/// BM25's saturation parameter. Redis's scores show that it uses single precision.
const K1: f64 = 1.2f32 as f64;
const B: f64 = 0.75;

/// The corpus statistics for scoring. They are all integers, so their sum does not depend on how keys are sharded.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(crate) struct Statistics {
    documents: u64,
    /// The total number of words in each field.
    words: BTreeMap<usize, u64>,
    /// The number of documents with each term or stem that the query's words expand to.
    frequencies: BTreeMap<Vec<u8>, u64>,
}

impl Statistics {
    pub(in crate::search) fn of(mut matcher: Matcher<'_>, root: &Node) -> Result<Self> {
        let (index, scope, mut nodes) = (matcher.index, matcher.scope, Vec::new());
        matcher.frequencies = Some(BTreeMap::new());
        root.for_each(&mut |node| nodes.push(node));
        for node in nodes {
            if let Node::Word(fields, word) = node {
                fields.iter().try_for_each(|&field| index.check_built(field))?;
                matcher.word(fields, word, None)?;
            }
        }
        let others = scope.map(|scope| &index.live - scope).unwrap_or_default();
        let words = |&field: &usize| {
            let column = &index.columns[field];
            (field, column.word_count - others.iter().map(|it| column.words_of(it)).sum::<u64>())
        };
        let frequencies = matcher.frequencies.into_iter().flatten();
        Ok(Self {
            documents: scope.unwrap_or(&index.live).len(),
            words: matcher.texts.iter().map(words).into_map(),
            frequencies: frequencies
                .map(|(name, all)| (name, scope.map_or(all.len(), |it| it.intersection_len(&all))))
                .into_map(),
        })
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.documents += other.documents;
        other.words.into_iter().for_each(|(field, count)| *self.words.entry(field).or_default() += count);
        other.frequencies.into_iter().for_each(|(name, count)| *self.frequencies.entry(name).or_default() += count);
    }
}

pub(in crate::search) struct Scoring<'s> {
    matcher: &'s Matcher<'s>,
    root: &'s Matched<'s>,
    scorer: Scorer,
    average_length: f64,
    /// False if the index has NOFREQS.
    counts_words: bool,
    inverse_document_frequencies: Vec<f64>,
}

impl<'s> Scoring<'s> {
    pub(in crate::search) fn new(
        matcher: &'s Matcher<'s>,
        root: &'s Matched<'s>,
        scorer: Scorer,
        all: &Statistics,
    ) -> Self {
        let (fields, documents) = (&matcher.index.definition.fields, all.documents.max(1) as f64);
        let length: f64 =
            all.words.iter().filter_map(|(&at, &count)| Some(fields.get(at)?.weight * count as f64)).sum();
        let rarity = |name: &Vec<u8>| {
            // A term that was indexed after the statistics were collected has no frequency, so assume 1.
            let count = all.frequencies.get(name).map_or(1, |&count| count.max(1)) as f64;
            match scorer {
                Scorer::Bm25 | Scorer::NormalizedBm25 => libm::log(1.0 + (documents - count + 0.5) / (count + 0.5)),
                _ => libm::log2(1.0 + (documents + 1.0) / count).floor(),
            }
        };
        Self {
            matcher,
            root,
            scorer,
            average_length: length / documents,
            counts_words: !matcher.index.definition.options.contains("NOFREQS"),
            inverse_document_frequencies: matcher.expansions.iter().map(rarity).collect(),
        }
    }

    pub(in crate::search) fn score(&self, document: u32) -> Result<f64> {
        let (index, hits) = (self.matcher.index, self.matcher.hits(document)?);
        let weighted = |&at: &usize| index.definition.fields[at].weight * index.columns[at].words_of(document) as f64;
        let length = self.matcher.texts.iter().map(weighted).sum();
        let sum = self.sum(self.root, document, length, &hits);
        let divisor = match self.scorer {
            Scorer::DisMax => return Ok(sum),
            Scorer::Bm25 | Scorer::NormalizedBm25 | Scorer::DocumentScore => 1.0,
            Scorer::LegacyBm25 => self.spread(document, &hits),
            Scorer::TfIdf => {
                self.spread(document, &hits) * index.highest_frequencies.get(document).first().unwrap_or(&0.0)
            }
            Scorer::TfIdfByLength => self.spread(document, &hits) * length,
        };
        Ok(if sum > 0.0 { index.score(document) * sum / if divisor > 0.0 { divisor } else { 1.0 } } else { 0.0 })
    }

    fn sum(&self, matched: &Matched<'_>, document: u32, length: f64, hits: &[Hit]) -> f64 {
        let of_term = |hits: &[Hit]| {
            let (rarity, frequency) = (
                self.inverse_document_frequencies[hits[0].expansion],
                if self.counts_words { hits.iter().map(|hit| hit.weight).sum() } else { 1.0 },
            );
            match self.scorer {
                Scorer::Bm25 | Scorer::NormalizedBm25 => {
                    rarity * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * length / self.average_length))
                }
                Scorer::LegacyBm25 => rarity * frequency / (frequency + K1 * (0.5 + 0.5 * self.average_length)),
                Scorer::TfIdf | Scorer::TfIdfByLength => rarity * frequency,
                Scorer::DisMax | Scorer::DocumentScore => frequency,
            }
        };
        let terms = matched.own(hits).chunk_by(|one, next| one.expansion == next.expansion).map(of_term);
        let children = matched.children.iter().filter(|child| child.documents.contains(document));
        let parts = terms.chain(children.map(|child| self.sum(child, document, length, hits)));
        match matched.node {
            // As in Redis, `*` contributes to the score. It adds a constant 1.
            Node::All | Node::Counted(_) => 1.0,
            Node::Weighted(_, weight) => weight * parts.sum::<f64>(),
            Node::Or(_) | Node::Word(..) if self.scorer == Scorer::DisMax => parts.fold(0.0, f64::max),
            _ => parts.sum(),
        }
    }

    /// Returns the slop penalty, at least 1: the Euclidean norm of the least distances between consecutive query words.
    fn spread(&self, document: u32, hits: &[Hit]) -> f64 {
        let least = |pair: &[Vec<usize>]| {
            let around = |&at: &usize| {
                let before = pair[1].partition_point(|&other| other < at).saturating_sub(1);
                pair[1][before..].iter().take(2).map(move |other| other.abs_diff(at))
            };
            pair[0].iter().flat_map(around).min().unwrap_or(0) as f64
        };
        self.root.positions(document, hits).windows(2).map(least).map(|it| it * it).sum::<f64>().sqrt().floor().max(1.0)
    }
}
