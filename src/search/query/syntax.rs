//! The syntax tree of a query. Fields are indexes into the schema, and parameters are already substituted.

use std::sync::Arc;

use crate::search::vectors::nearest::Target;
use crate::types::geo::Point;

#[derive(Clone, Debug)]
pub(in crate::search) enum Term {
    Exact(Vec<u8>),
    /// The word, and all words with the same stem.
    Stemmed(Vec<u8>),
    Pattern(Vec<u8>),
    /// Words within the given Levenshtein distance.
    Fuzzy(Vec<u8>, usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::search) struct Proximity {
    /// The maximum number of intervening words.
    pub(in crate::search) slop: Option<usize>,
    pub(in crate::search) is_ordered: bool,
}

#[derive(Clone, Debug)]
pub(in crate::search) struct Neighbours {
    pub(in crate::search) field: usize,
    pub(in crate::search) target: Target,
    /// The name under which the distance appears in the results.
    pub(in crate::search) alias: Option<Vec<u8>>,
}

#[derive(Clone, Debug)]
pub(in crate::search) enum Node {
    All,
    Nothing,
    /// A word in any of these TEXT fields.
    Word(Arc<[usize]>, Term),
    Tags(usize, Vec<Term>),
    /// A field and an inclusive range of numbers, each mapped by `ordinal`.
    Range(usize, u64, u64),
    /// A field, a center, and a radius in meters.
    Circle(usize, Point, f64),
    Missing(usize),
    Within(Box<Neighbours>),
    And(Vec<Node>, Proximity),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches all documents. The inner node only affects the score.
    Optional(Box<Node>),
    Weighted(Box<Node>, f64),
    /// A clause without words that adds 1 to the score.
    Counted(Box<Node>),
}

impl Node {
    /// Visits this node and its descendants, except those under a `Not`.
    pub(in crate::search) fn for_each<'n>(&'n self, visit: &mut dyn FnMut(&'n Self)) {
        visit(self);
        match self {
            Self::And(nodes, _) | Self::Or(nodes) => nodes.iter().for_each(|node| node.for_each(visit)),
            Self::Optional(node) | Self::Weighted(node, _) | Self::Counted(node) => node.for_each(visit),
            _ => {}
        }
    }

    /// Returns the fields that this node reads directly, except for the VECTOR field of `Within`.
    pub(super) fn fields(&self) -> &[usize] {
        match self {
            Self::Word(fields, _) => fields,
            Self::Tags(field, _) | Self::Range(field, ..) | Self::Circle(field, ..) | Self::Missing(field) => {
                std::slice::from_ref(field)
            }
            _ => &[],
        }
    }

    /// Returns whether the node contains words that contribute to the score.
    pub(in crate::search) fn has_words(&self) -> bool {
        let mut has_words = false;
        self.for_each(&mut |node| has_words |= matches!(node, Self::Word(..)));
        has_words
    }

    /// Returns whether the node contains a word or a `Counted` clause that contributes to the score.
    pub(in crate::search) fn has_scores(&self) -> bool {
        let mut has_scores = false;
        self.for_each(&mut |node| has_scores |= matches!(node, Self::Word(..) | Self::Counted(_)));
        has_scores
    }

    /// Makes the node contribute to the score, unless it already does or is a negation.
    pub(super) fn scored(self) -> Self {
        match self {
            _ if self.has_scores() => self,
            Self::Not(_) => self,
            Self::Or(nodes) => Self::Or(nodes.into_iter().map(Self::scored).collect()),
            _ => Self::Counted(Box::new(self)),
        }
    }
}

#[derive(Clone, Debug)]
pub(in crate::search) struct Query {
    pub(in crate::search) root: Node,
    /// A KNN clause, which selects the nearest of the root's matches.
    pub(in crate::search) nearest: Option<Neighbours>,
}

impl Query {
    /// Returns the names of the distances that the query yields.
    pub(in crate::search) fn aliases(&self) -> Vec<&[u8]> {
        let mut aliases = Vec::from_iter(self.nearest.iter().filter_map(|it| it.alias.as_deref()));
        self.root.for_each(&mut |node| {
            if let Node::Within(within) = node {
                aliases.extend(within.alias.as_deref());
            }
        });
        aliases
    }
}
