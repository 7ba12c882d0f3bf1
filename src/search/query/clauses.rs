//! Parses the clauses for TAG, NUMERIC, GEO and VECTOR fields, and query attributes.

use super::scanner::{Scanner, literal_glob};
use super::syntax::{Neighbours, Node, Term};
use crate::search::arguments::Arguments;
use crate::search::error::{Result, invalid, quoted, unsupported};
use crate::search::limits::Limits;
use crate::search::schema::definition::Definition;
use crate::search::schema::field::{Field, Flag, RESULTS_MAX};
use crate::search::text::{lowercase, take_escaped, unescaped};
use crate::search::value::{ordinal, parse_number, point};
use crate::search::vectors::nearest::Target;

pub(super) const NEEDS_INDEX_EMPTY: &str =
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";
const UNITS: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
const TRUTHS: &[(&str, bool)] = &[("true", true), ("false", false), ("1", true), ("0", false)];

/// Builds the pattern for a suffix, prefix or infix query. `text` may be one piece of a longer `word`. Returns `None`
/// if `word` is shorter than the configured minimum.
pub(super) fn affix(is_suffix: bool, text: &[u8], is_prefix: bool, word: &[u8]) -> Option<Term> {
    let star = |has_star: bool| b"*".repeat(has_star.into());
    (word.len() >= Limits::current().affix_min_bytes)
        .then(|| Term::Pattern([star(is_suffix), literal_glob(text), star(is_prefix)].concat()))
}

pub(super) fn circle(field: usize, args: &mut Arguments<'_>) -> Result<Node> {
    let center = parse_number(args.value("the longitude")?).zip(parse_number(args.value("the latitude")?));
    let Some(center) = center.and_then(|(longitude, latitude)| point(longitude, latitude)) else {
        return invalid("Invalid GeoFilter lat/lon");
    };
    Ok(Node::Circle(field, center, args.amount("the radius")? * args.choice("the unit", UNITS)?))
}

impl Neighbours {
    fn set(&mut self, name: &str, value: &[u8]) -> Result<()> {
        let args = &mut Arguments(&[value]);
        match name {
            "AS" | "YIELD_DISTANCE_AS" => self.alias = Some(value.to_vec()),
            "EF_RUNTIME" => self.target.ef_runtime = args.integer(name, 1..=RESULTS_MAX)?,
            "EPSILON" => self.target.epsilon = args.amount(name)?,
            "HYBRID_POLICY" => self.target.is_exact = args.choice(name, &[("ADHOC_BF", true), ("BATCHES", false)])?,
            // Accepted but ignored: the graph search has no batches, and each shard returns all K neighbors.
            "BATCH_SIZE" | "SHARD_K_RATIO" => _ = args.amount(name)?,
            _ => return unsupported(format!("the vector attribute {name}")),
        }
        Ok(())
    }
}

impl Scanner<'_> {
    /// Parses the tags after a `{`.
    pub(super) fn tags(&mut self, field: Option<&Field>) -> Result<Vec<Term>> {
        let (mut terms, has) = (Vec::new(), |flag| field.is_none_or(|field| field.has(flag)));
        let cased = |text: Vec<u8>| if has(Flag::CaseSensitive) { text } else { lowercase(&text) };
        loop {
            self.enter()?;
            if let Some(glob) = self.wildcard()? {
                terms.push(Term::Pattern(cased(glob)));
            } else {
                let (is_suffix, tags, is_prefix) = (self.accept("*"), self.tag()?, self.accept("*"));
                for tag in tags.into_iter().map(cased) {
                    match is_suffix || is_prefix {
                        false if tag.is_empty() && !has(Flag::IndexEmpty) => return invalid(NEEDS_INDEX_EMPTY),
                        false => terms.push(Term::Exact(tag)),
                        true => terms.extend(affix(is_suffix, &tag, is_prefix, &tag)),
                    }
                }
            }
            self.leave();
            if !self.accept("|") {
                return self.expect("}").map(|()| terms);
            }
        }
    }

    /// Parses one tag. A parameter matches its value both as is and unescaped.
    fn tag(&mut self) -> Result<Vec<Vec<u8>>> {
        if let Some(value) = self.parameter()? {
            return Ok(Some(unescaped(value)).filter(|it| it != value).into_iter().chain([value.to_vec()]).collect());
        }
        if let Some(mut text) = self.in_quotes() {
            return Ok(vec![take_escaped(&mut text, |_| true)]);
        }
        let words = std::iter::from_fn(|| {
            self.peek();
            let word = take_escaped(&mut self.rest, |byte| !b"{}|*".contains(&byte) && !byte.is_ascii_whitespace());
            Some(word).filter(|word| !word.is_empty())
        });
        let tag = Vec::from_iter(words).join(&b' ');
        if tag.is_empty() { self.error("expected a tag") } else { Ok(vec![tag]) }
    }

    /// Returns a range bound's `ordinal`, and the amount by which to narrow the range: 1 after `(`, otherwise 0.
    pub(super) fn bound(&mut self) -> Result<(u64, u64)> {
        let (is_open, is_negated, before) = (self.accept("("), self.accept("-"), self.rest);
        self.accept("+");
        let text = self.value()?;
        let Some(number) = parse_number(text.strip_prefix(b"(").unwrap_or(&text)) else {
            self.rest = before;
            return self.error("expected a number");
        };
        Ok((ordinal(if is_negated { -number } else { number }), (is_open || text[0] == b'(').into()))
    }

    /// Parses a numeric range after its `[`.
    pub(super) fn range(&mut self, field: usize) -> Result<Node> {
        let min = self.bound()?;
        self.accept(",");
        let max = if self.peek() == Some(b']') { min } else { self.bound()? };
        self.expect("]").map(|()| Node::Range(field, min.0 + min.1, max.0 - max.1))
    }

    pub(super) fn comparison(&mut self, field: usize) -> Result<Node> {
        let Some(operator) = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|it| self.accept(it)) else {
            return self.error("expected `:` after the name of a field");
        };
        let (number, range) = (self.bound()?.0, |min, max| Node::Range(field, min, max));
        Ok(match operator {
            "==" => range(number, number),
            "!=" => Node::Not(Box::new(range(number, number))),
            "<=" => range(0, number),
            "<" => range(0, number - 1),
            ">=" => range(number, u64::MAX),
            _ => range(number + 1, u64::MAX),
        })
    }

    /// Parses a center and a radius after a `[`.
    pub(super) fn circle(&mut self, field: usize) -> Result<Node> {
        let mut next = || self.value().inspect(|_| _ = self.accept(","));
        let node = circle(field, &mut Arguments(&[&next()?, &next()?, &next()?, &next()?]))?;
        self.expect("]").map(|()| node)
    }

    /// Parses a VECTOR_RANGE clause after its `[`.
    pub(super) fn vector_range(&mut self, definition: &Definition, field: usize) -> Result<Node> {
        self.expect("VECTOR_RANGE")?;
        let radius = Arguments(&[&self.value()?]).amount("VECTOR_RANGE")?;
        let within = self.neighbours(definition, field, usize::MAX, radius)?;
        self.expect("]").map(|()| Node::Within(Box::new(within)))
    }

    /// Parses a KNN clause after `=>[`.
    pub(super) fn nearest(&mut self, definition: &Definition) -> Result<Neighbours> {
        self.expect("KNN")?;
        let count = Arguments(&[&self.value()?]).integer("KNN", 0..=RESULTS_MAX)?;
        let field = self.expect("@").and_then(|()| self.field(definition))?;
        let mut nearest = self.neighbours(definition, field, count, f64::INFINITY)?;
        nearest.alias = Some([b"__", &definition.fields[field].name[..], b"_score"].concat());
        while !self.accept("]") {
            nearest.set(&quoted(&self.word()?).to_ascii_uppercase(), &self.value()?)?;
        }
        self.attributes(&mut |name, value| nearest.set(name, value))?;
        Ok(nearest)
    }

    fn neighbours(&mut self, definition: &Definition, field: usize, count: usize, radius: f64) -> Result<Neighbours> {
        let Some(options) = definition.fields[field].vector else { return self.error("Expected a VECTOR field") };
        let Some(bytes) = self.parameter()? else { return self.error("expected a parameter with the vector") };
        options.space.check(bytes)?;
        let (vector, ef_runtime, epsilon) = (options.space.vector(bytes), options.ef_runtime, options.epsilon);
        Ok(Neighbours {
            field,
            target: Target { vector, count, radius, ef_runtime, epsilon, is_exact: false },
            alias: None,
        })
    }

    pub(super) fn field(&mut self, definition: &Definition) -> Result<usize> {
        let (before, name) = (self.rest, self.word()?);
        definition.field(&name).map(Ok).unwrap_or_else(|| {
            self.rest = before;
            self.error(format!("Unknown field `{}`", quoted(&name)))
        })
    }

    /// Parses any number of `=>{$name: value; …}` blocks. `set` gets each name in upper case.
    fn attributes(&mut self, set: &mut dyn FnMut(&str, &[u8]) -> Result<()>) -> Result<()> {
        while self.accept_all(&["=>", "{"]) {
            while !self.accept("}") {
                let name = self.expect("$").and_then(|()| self.word())?;
                self.expect(":")?;
                set(&quoted(&name).to_ascii_uppercase(), &self.value()?)?;
                self.accept(";");
            }
        }
        Ok(())
    }

    /// Applies the attributes that follow a node.
    pub(super) fn with_attributes(&mut self, mut node: Option<Node>) -> Result<Option<Node>> {
        let mut weight = None;
        self.attributes(&mut |name, value| {
            let args = &mut Arguments(&[value]);
            match (name, &mut node) {
                ("WEIGHT", _) => weight = Some(args.amount(name)?),
                (_, Some(Node::Within(within))) => within.set(name, value)?,
                ("SLOP", Some(Node::And(_, proximity))) => proximity.slop = slop(args)?,
                ("INORDER", Some(Node::And(_, proximity))) => proximity.is_ordered = args.choice(name, TRUTHS)?,
                // These affect only an intersection.
                ("SLOP" | "INORDER", _) => {}
                ("PHONETIC", _) if !args.choice(name, TRUTHS)? => {}
                _ => return unsupported(format!("the attribute {name}")),
            }
            Ok(())
        })?;
        Ok(if let Some(weight) = weight {
            node.map(|node| Node::Weighted(Box::new(node.scored()), weight))
        } else {
            node
        })
    }
}

pub(super) fn slop(args: &mut Arguments<'_>) -> Result<Option<usize>> {
    if args.accept("-1") { Ok(None) } else { args.integer("SLOP", 0..=u32::MAX as usize).map(Some) }
}
