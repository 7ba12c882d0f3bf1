//! The syntax tree of a path.
//!
//! Operators of equal precedence form a list, not a nested tree. The depth of the tree is therefore at most a small
//! multiple of [`NESTING_MAX`](super::NESTING_MAX), and so is the recursion of cloning and dropping it. Evaluation also
//! recurses into the document, so it has its own limit.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::Value;

pub(super) type Segments<'p> = SmallVec<[Segment<'p>; 4]>;

/// One step from a node to the nodes that it selects.
#[derive(Clone, Debug)]
pub(super) enum Segment<'p> {
    Name(Cow<'p, str>),
    Index(i64),
    Names(Box<[Cow<'p, str>]>),
    Indexes(Box<[i64]>),
    Slice(Box<Slice>),
    Wildcard,
    /// The node and all its descendants, in pre-order.
    Descendants,
    Filter(Box<Expression<'p>>),
}

#[derive(Clone, Debug)]
pub(super) struct Slice {
    pub(crate) start: i64,
    pub(crate) end: i64,
    pub(crate) step: std::num::NonZeroUsize,
}

#[derive(Clone, Debug)]
pub(super) enum Expression<'p> {
    Literal(Value),
    Query(Origin, Vec<Segment<'p>>),
    Or(Vec<Self>),
    And(Vec<Self>),
    Not(Box<Self>),
    Compare(Box<Self>, Comparison, Box<Self>),
    Arithmetic(Box<Self>, Vec<(Arithmetic, Self)>),
    /// A receiver and the calls applied to it in turn. `f(x, y)` is stored as `x.f(y)`.
    Calls(Box<Self>, Vec<(Function, Vec<Self>)>),
    /// A call with neither a receiver nor arguments, such as `length()`. It evaluates to no value.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Root,
    Current,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    /// `==` between two paths, where Redis is stricter about numbers.
    Identical,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
    In,
    NotIn,
    Set(SetRelation),
    Size,
    Empty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetRelation {
    Subset,
    Intersects,
    Disjoint,
}

/// The comparison operators. Each must precede any operator that is a prefix of it.
pub(super) const COMPARISONS: &[(&str, Comparison)] = &[
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    ("<", Comparison::Less),
    (">=", Comparison::GreaterOrEqual),
    (">", Comparison::Greater),
    ("=~", Comparison::Matches),
    ("in", Comparison::In),
    ("nin", Comparison::NotIn),
    ("subsetof", Comparison::Set(SetRelation::Subset)),
    ("anyof", Comparison::Set(SetRelation::Intersects)),
    ("noneof", Comparison::Set(SetRelation::Disjoint)),
    ("sizeof", Comparison::Size),
    ("size", Comparison::Size),
    ("empty", Comparison::Empty),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Length,
    Count,
    Value,
    Keys,
    Match,
    Search,
    Concat,
    First,
    Last,
    Index,
    Append,
    Unary(Unary),
    Aggregate(Aggregate),
    Set(SetRelation),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unary {
    Plus,
    Minus,
    Abs,
    Ceiling,
    Floor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aggregate {
    Min,
    Max,
    Sum,
    Average,
    StandardDeviation,
}

impl Function {
    pub(super) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "length" => Self::Length,
            "count" => Self::Count,
            "value" => Self::Value,
            "keys" => Self::Keys,
            "match" => Self::Match,
            "search" => Self::Search,
            "concat" => Self::Concat,
            "first" => Self::First,
            "last" => Self::Last,
            "index" => Self::Index,
            "append" => Self::Append,
            "abs" => Self::Unary(Unary::Abs),
            "ceiling" => Self::Unary(Unary::Ceiling),
            "floor" => Self::Unary(Unary::Floor),
            "min" => Self::Aggregate(Aggregate::Min),
            "max" => Self::Aggregate(Aggregate::Max),
            "sum" => Self::Aggregate(Aggregate::Sum),
            "avg" => Self::Aggregate(Aggregate::Average),
            "stddev" => Self::Aggregate(Aggregate::StandardDeviation),
            "subsetof" => Self::Set(SetRelation::Subset),
            "anyof" => Self::Set(SetRelation::Intersects),
            "noneof" => Self::Set(SetRelation::Disjoint),
            _ => return None,
        })
    }
}
