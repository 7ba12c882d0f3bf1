//! One field of a schema.

use crate::search::arguments::{Arguments, unknown};
use crate::search::error::{Result, invalid, quoted, unsupported};
use crate::search::vectors::distance::{ELEMENTS, METRICS, Space};
use crate::types::json::path::Path;

const DIMENSIONS_MAX: usize = 32_768;
const LINKS_MAX: usize = 512;
const CONSTRUCTION_CANDIDATES_MAX: usize = 4096;
/// The upper limit on KNN's K, on EF_RUNTIME, on FT.HYBRID's WINDOW and on the COUNT of WITHCURSOR.
pub(in crate::search) const RESULTS_MAX: usize = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::search) enum Kind {
    Tag,
    Text,
    Numeric,
    Geo,
    Vector,
}

pub(in crate::search) const KINDS: &[(&str, Kind)] = &[
    ("TAG", Kind::Tag),
    ("TEXT", Kind::Text),
    ("NUMERIC", Kind::Numeric),
    ("GEO", Kind::Geo),
    ("VECTOR", Kind::Vector),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::search) enum Flag {
    CaseSensitive,
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    /// Accepted, but has no effect on results.
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// In the order in which FT.INFO lists them.
pub(super) const FLAGS: &[(&str, Flag)] = &[
    ("CASESENSITIVE", Flag::CaseSensitive),
    ("SORTABLE", Flag::Sortable),
    ("UNF", Flag::Unnormalized),
    ("NOSTEM", Flag::NoStem),
    ("NOINDEX", Flag::NoIndex),
    ("WITHSUFFIXTRIE", Flag::SuffixTrie),
    ("INDEXEMPTY", Flag::IndexEmpty),
    ("INDEXMISSING", Flag::IndexMissing),
];

#[derive(Clone, Copy, Debug)]
pub(in crate::search) struct VectorOptions {
    pub(in crate::search) space: Space,
    /// True for HNSW, false for FLAT.
    pub(in crate::search) has_graph: bool,
    /// HNSW's `M` parameter.
    pub(in crate::search) links: usize,
    pub(in crate::search) ef_construction: usize,
    pub(in crate::search) ef_runtime: usize,
    pub(in crate::search) epsilon: f64,
}

#[derive(Clone, Debug)]
pub(in crate::search) struct Field {
    /// A hash field or a JSON path.
    pub(in crate::search) path: Vec<u8>,
    /// The name that queries use.
    pub(in crate::search) name: Vec<u8>,
    pub(in crate::search) kind: Kind,
    pub(in crate::search) weight: f64,
    pub(in crate::search) separator: Option<u8>,
    pub(in crate::search) vector: Option<VectorOptions>,
    flags: u8,
}

impl Field {
    pub(in crate::search) fn has(&self, flag: Flag) -> bool {
        self.flags & 1 << flag as u8 != 0
    }

    fn allows(&self, flag: Flag) -> bool {
        match flag {
            Flag::CaseSensitive => self.kind == Kind::Tag,
            Flag::NoStem => self.kind == Kind::Text,
            Flag::SuffixTrie | Flag::IndexEmpty => matches!(self.kind, Kind::Tag | Kind::Text),
            Flag::Sortable | Flag::NoIndex => self.kind != Kind::Vector,
            Flag::Unnormalized => self.has(Flag::Sortable),
            Flag::IndexMissing => true,
        }
    }

    pub(super) fn parse(args: &mut Arguments<'_>, is_json: bool) -> Result<Self> {
        let path = args.value("SCHEMA")?.to_vec();
        let name = if args.accept("AS") { args.value("AS")?.to_vec() } else { path.clone() };
        if is_json && let Err(error) = Path::parse(&path) {
            return invalid(format!("Invalid JSONPath `{}`: {error}", quoted(&path)));
        }
        let kind = args.choice(&format!("field `{}`: the type", quoted(&name)), KINDS)?;
        let vector = (kind == Kind::Vector).then(|| VectorOptions::parse(args)).transpose()?;
        let mut field = Self { path, name, kind, weight: 1.0, separator: (!is_json).then_some(b','), vector, flags: 0 };
        // The next field may be named like an option, such as `weight`, so look ahead for its type or `AS`.
        let begins_field = |word: &&[u8]| KINDS.iter().any(|kind| word.eq_ignore_ascii_case(kind.0.as_bytes()));
        loop {
            let has_value = !args.0.get(1).is_some_and(|it| begins_field(it) || it.eq_ignore_ascii_case(b"AS"));
            if let Some((_, flag)) = FLAGS.iter().find(|(name, flag)| field.allows(*flag) && args.accept(name)) {
                field.flags |= 1 << *flag as u8;
            } else if has_value && kind == Kind::Text && args.accept("WEIGHT") {
                field.weight = args.amount("WEIGHT")?;
            } else if has_value && kind == Kind::Text && args.accept("PHONETIC") {
                return unsupported("PHONETIC");
            } else if has_value && kind == Kind::Tag && args.accept("SEPARATOR") {
                let &[separator] = args.value("SEPARATOR")? else {
                    return invalid("Tag separator must be a single character");
                };
                field.separator = Some(separator);
            } else {
                return Ok(field);
            }
        }
    }
}

impl VectorOptions {
    fn parse(args: &mut Arguments<'_>) -> Result<Self> {
        let has_graph = args.choice("the vector algorithm", &[("FLAT", false), ("HNSW", true)])?;
        let (mut args, mut element, mut dimensions, mut metric) = (args.counted("VECTOR")?, None, None, None);
        let (mut links, mut ef_construction, mut ef_runtime, mut epsilon) = (16, 200, 10, 0.01);
        while let Some(word) = args.keyword() {
            match word.as_str() {
                "TYPE" => element = Some(args.choice(&word, ELEMENTS)?),
                "DIM" => dimensions = Some(args.integer(&word, 1..=DIMENSIONS_MAX)?),
                "DISTANCE_METRIC" => metric = Some(args.choice(&word, METRICS)?),
                // Ignored, because memory is allocated per vector.
                "INITIAL_CAP" | "BLOCK_SIZE" => _ = args.integer(&word, 0..=usize::MAX)?,
                "M" if has_graph => links = args.integer(&word, 2..=LINKS_MAX)?,
                "EF_CONSTRUCTION" if has_graph => {
                    ef_construction = args.integer(&word, 1..=CONSTRUCTION_CANDIDATES_MAX)?;
                }
                "EF_RUNTIME" if has_graph => ef_runtime = args.integer(&word, 1..=RESULTS_MAX)?,
                "EPSILON" if has_graph => epsilon = args.amount(&word)?,
                _ => return unknown(&word),
            }
        }
        let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
            return invalid("Missing mandatory parameter: a vector field needs TYPE, DIM and DISTANCE_METRIC");
        };
        Ok(Self {
            space: Space::new(element, dimensions, metric),
            has_graph,
            links,
            ef_construction,
            ef_runtime,
            epsilon,
        })
    }
}
