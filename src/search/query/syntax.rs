//! A parsed query. Fields are known by their positions in the schema, and parameters are filled in.

use std::sync::Arc;

use crate::search::vectors::nearest::Target;
use crate::types::geo::Point;

/// What a word or a tag has to be.
#[derive(Clone, Debug)]
pub(in crate::search) enum Term {
    Exact(Vec<u8>),
    /// The word, and those with the same stem.
    Stemmed(Vec<u8>),
    /// A glob.
    Pattern(Vec<u8>),
    /// Within a Levenshtein distance.
    Fuzzy(Vec<u8>, usize),
}

/// How near to each other the words of an intersection have to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::search) struct Proximity {
    /// The most other words between them.
    pub(in crate::search) slop: Option<usize>,
    pub(in crate::search) is_ordered: bool,
}

#[derive(Clone, Debug)]
pub(in crate::search) struct Neighbours {
    pub(in crate::search) field: usize,
    pub(in crate::search) target: Target,
    /// The name of the distance in the results.
    pub(in crate::search) alias: Option<Vec<u8>>,
}

#[derive(Clone, Debug)]
pub(in crate::search) enum Node {
    All,
    Nothing,
    /// In any of these TEXT fields.
    Word(Arc<[usize]>, Term),
    Tags(usize, Vec<Term>),
    /// Between the ordinals of two numbers, both included.
    Range(usize, u64, u64),
    /// Within so many meters.
    Circle(usize, Point, f64),
    Missing(usize),
    Within(Box<Neighbours>),
    And(Vec<Node>, Proximity),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches everything, and adds to the score.
    Optional(Box<Node>),
    Weighted(Box<Node>, f64),
    /// Has no words, and adds 1 to the score.
    Counted(Box<Node>),
}

impl Node {
    /// Visits it and the nodes in it, except negated ones.
    pub(in crate::search) fn for_each<'n>(&'n self, visit: &mut dyn FnMut(&'n Self)) {
        visit(self);
        match self {
            Self::And(nodes, _) | Self::Or(nodes) => nodes.iter().for_each(|node| node.for_each(visit)),
            Self::Optional(node) | Self::Weighted(node, _) | Self::Counted(node) => node.for_each(visit),
            _ => {}
        }
    }

    /// The fields that it reads itself.
    pub(super) fn fields(&self) -> &[usize] {
        match self {
            Self::Word(fields, _) => fields,
            Self::Tags(field, _) | Self::Range(field, ..) | Self::Circle(field, ..) | Self::Missing(field) => {
                std::slice::from_ref(field)
            }
            _ => &[],
        }
    }

    /// Whether it has words that count toward a score.
    pub(in crate::search) fn has_words(&self) -> bool {
        let mut has_words = false;
        self.for_each(&mut |node| has_words |= matches!(node, Self::Word(..)));
        has_words
    }

    /// Whether its matches can differ in their scores.
    pub(in crate::search) fn has_scores(&self) -> bool {
        let mut has_scores = false;
        self.for_each(&mut |node| has_scores |= matches!(node, Self::Word(..) | Self::Counted(_)));
        has_scores
    }

    /// The same as a clause that adds to the score.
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
    /// Of the root's matches, only the nearest count.
    pub(in crate::search) nearest: Option<Neighbours>,
}

impl Query {
    /// The names of the distances that it yields.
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
