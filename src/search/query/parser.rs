//! Parses the operators and words of a query, and the options that change its meaning.
//!
//! From dialect 2 on, `-`, `~` and a field name apply to one word, and `|` has lower precedence than a space. In
//! dialect 1, they apply to a sequence of words, and `|` has higher precedence. A clause that only has stop words
//! parses to `None` and is dropped.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::clauses::{NEEDS_INDEX_EMPTY, affix, circle, slop};
use super::scanner::{Parameters, Scanner};
use super::syntax::{Node, Proximity, Query, Term};
use crate::ordered::IntoTree;
use crate::search::arguments::{Arguments, name_in};
use crate::search::error::{Result, invalid, quoted};
use crate::search::schema::definition::Definition;
use crate::search::schema::field::{Flag, KINDS, Kind};
use crate::search::text::{Words, is_in_word, lowercase, pieces};

type Fields = Arc<[usize]>;

#[derive(Default)]
pub(in crate::search) struct Options<'q> {
    pub(in crate::search) parameters: Parameters<'q>,
    /// 0 if the command has no DIALECT, which means dialect 1.
    pub(in crate::search) dialect: usize,
    is_verbatim: bool,
    keeps_stop_words: bool,
    proximity: Proximity,
    fields: Option<BTreeSet<&'q [u8]>>,
    filters: Vec<Node>,
}

impl<'q> Options<'q> {
    /// Parses the option `word`. Returns false if it is not a query option.
    pub(in crate::search) fn accept(
        &mut self,
        word: &str,
        args: &mut Arguments<'q>,
        index: &Definition,
    ) -> Result<bool> {
        let mut field = |kind| {
            let name = args.value(word)?;
            let found = index.field(name).filter(|&field| index.fields[field].kind == kind);
            found.map_or_else(|| invalid(format!("`{}` is not a {} field", quoted(name), name_in(KINDS, &kind))), Ok)
        };
        match word {
            "FILTER" => {
                let (field, none) = (field(Kind::Numeric)?, Parameters::new());
                let text = [args.value(word)?, b" ", args.value(word)?, b"]"].concat();
                self.filters.push(Scanner::new(&text, &none).range(field)?);
            }
            "GEOFILTER" => self.filters.push(circle(field(Kind::Geo)?, args)?),
            "DIALECT" => self.dialect = args.integer(word, 1..=4)?,
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            "SLOP" => self.proximity.slop = slop(args)?,
            "INORDER" => self.proximity.is_ordered = true,
            "INFIELDS" => self.fields = Some(args.counted(word)?.0.iter().copied().into_set()),
            "PARAMS" => {
                let mut pairs = args.counted(word)?;
                while let Some(name) = pairs.next() {
                    if self.parameters.insert(name, pairs.value(word)?).is_some() {
                        return invalid(format!("Duplicate parameter `{}`", quoted(name)));
                    }
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(in crate::search) fn parse(&self, index: &Definition, text: &[u8]) -> Result<Query> {
        let is_searched = |&field: &usize| {
            let field = &index.fields[field];
            field.kind == Kind::Text && self.fields.as_ref().is_none_or(|names| names.contains(&&field.name[..]))
        };
        let mut parser = Parser { index, options: self, scanner: Scanner::new(text, &self.parameters) };
        let fields = (0..index.fields.len()).filter(is_searched).collect();
        let mut root = if parser.is_at_clause() { parser.expression(&fields)? } else { None }.unwrap_or(Node::Nothing);
        let scanner = &mut parser.scanner;
        let nearest = scanner.accept_all(&["=>", "["]).then(|| scanner.nearest(index)).transpose()?;
        if scanner.peek().is_some() {
            return scanner.error("expected the end of the query");
        }
        if !self.filters.is_empty() {
            root = Node::And([root].into_iter().chain(self.filters.clone()).collect(), Proximity::default());
        }
        Ok(Query { root, nearest })
    }
}

struct Parser<'q> {
    index: &'q Definition,
    options: &'q Options<'q>,
    scanner: Scanner<'q>,
}

fn joined(mut nodes: Vec<Node>, join: impl FnOnce(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(join(nodes)) } else { nodes.pop() }
}

/// Joins nodes that must be adjacent and in order: the words of a phrase, or the pieces of a word such as `O’Brien`.
fn adjacent(nodes: Vec<Node>) -> Option<Node> {
    joined(nodes, |nodes| Node::And(nodes, Proximity { slop: Some(0), is_ordered: true }))
}

impl Parser<'_> {
    /// Joins the nodes for the pieces into which non-ASCII separators split `text`. If all separators are typographic
    /// apostrophes or hyphens, the pieces must match as a phrase. Otherwise they count as separate words.
    fn of_pieces(&self, text: &[u8], nodes: Vec<Node>) -> Option<Node> {
        let letters = String::from_utf8_lossy(text).replace(['‘', '’', '\u{2010}', '\u{2011}'], "");
        if pieces(letters.as_bytes()).len() > 1 {
            joined(nodes, |nodes| Node::And(nodes, self.options.proximity))
        } else {
            adjacent(nodes)
        }
    }

    fn is_first_dialect(&self) -> bool {
        self.options.dialect < 2
    }

    /// Skips punctuation that only separates words, and returns whether a clause follows.
    fn is_at_clause(&mut self) -> bool {
        while let Some(byte) = self.scanner.peek() {
            let before = self.scanner.rest;
            let is_skipped = match byte {
                b'\'' => self.is_first_dialect() || self.scanner.in_quotes().is_none(),
                b'=' => !before.starts_with(b"=>"),
                _ => b",.!?/#&+<>^`".contains(&byte) || byte.is_ascii_control() || before == b"\\",
            };
            self.scanner.rest = &before[usize::from(is_skipped)..];
            if !is_skipped {
                return !b")|=".contains(&byte);
            }
        }
        false
    }

    fn expression(&mut self, fields: &Fields) -> Result<Option<Node>> {
        if self.is_first_dialect() { self.intersection(fields) } else { self.union(fields) }
    }

    fn union(&mut self, fields: &Fields) -> Result<Option<Node>> {
        let mut nodes = Vec::new();
        loop {
            nodes.extend(if self.is_first_dialect() { self.clause(fields) } else { self.intersection(fields) }?);
            if self.is_at_clause() || !self.scanner.accept("|") {
                if nodes.iter().any(Node::has_scores) && !nodes.iter().any(Node::has_words) {
                    nodes = nodes.into_iter().map(Node::scored).collect();
                }
                return Ok(joined(nodes, Node::Or));
            }
        }
    }

    fn intersection(&mut self, fields: &Fields) -> Result<Option<Node>> {
        let mut nodes = Vec::new();
        loop {
            nodes.extend(if self.is_first_dialect() { self.union(fields) } else { self.clause(fields) }?);
            if !self.is_at_clause() {
                return Ok(joined(nodes, |nodes| Node::And(nodes, self.options.proximity)));
            }
        }
    }

    fn clause(&mut self, fields: &Fields) -> Result<Option<Node>> {
        self.scanner.enter()?;
        self.is_at_clause();
        let node = if self.scanner.accept("-") {
            self.clause(fields)?.map(|node| Node::Not(Box::new(node)))
        } else if self.scanner.accept("~") {
            self.clause(fields)?.map(|node| Node::Optional(Box::new(node.scored())))
        } else if self.scanner.accept("(") {
            let node = self.expression(fields)?;
            self.scanner.expect(")")?;
            node
        } else if self.scanner.accept("@") {
            self.in_field(fields)?
        } else if self.scanner.accept_all(&["ismissing", "(", "@"]) {
            Some(self.missing()?)
        } else if let Some(text) = self.scanner.in_quotes() {
            self.phrase(fields, text)?
        } else {
            self.words(fields)?
        };
        self.scanner.leave();
        self.scanner.with_attributes(node)
    }

    fn missing(&mut self) -> Result<Node> {
        let field = self.scanner.field(self.index)?;
        if !self.index.fields[field].has(Flag::IndexMissing) {
            let name = quoted(&self.index.fields[field].name);
            return invalid(format!("'ismissing' requires field '{name}' to be defined with 'INDEXMISSING'"));
        }
        self.scanner.expect(")").map(|()| Node::Missing(field))
    }

    /// Parses a field clause after its `@`. In dialect 1, a field that is unknown or of the wrong type matches nothing.
    fn in_field(&mut self, searched: &Fields) -> Result<Option<Node>> {
        let (index, is_lenient, start, mut named) =
            (self.index, self.is_first_dialect(), self.scanner.rest, Vec::new());
        let scanner = &mut self.scanner;
        loop {
            scanner.enter().map(|()| scanner.leave())?;
            let field = if is_lenient { index.field(&scanner.word()?) } else { Some(scanner.field(index)?) };
            named.extend(field.filter(|field| !named.contains(field)));
            if !scanner.accept_attached("|") {
                break;
            }
        }
        let (at, field) = (named.first().copied().unwrap_or(0), named.first().map(|&at| &index.fields[at]));
        let (kind, node) = if !scanner.accept(":") {
            (Kind::Numeric, scanner.comparison(at)?)
        } else if scanner.accept("{") {
            (Kind::Tag, Node::Tags(at, scanner.tags(field)?))
        } else if scanner.accept("[") {
            match field.map(|field| field.kind) {
                Some(Kind::Vector) => (Kind::Vector, scanner.vector_range(index, at)?),
                Some(Kind::Geo) => (Kind::Geo, scanner.circle(at)?),
                _ => (Kind::Numeric, scanner.range(at)?),
            }
        } else if is_lenient || named.iter().all(|&at| index.fields[at].kind == Kind::Text) {
            let fields = named.into_iter().filter(|at| searched.contains(at)).collect();
            return self.clause(&fields);
        } else {
            (Kind::Text, Node::Nothing)
        };
        match field.filter(|field| field.kind == kind && named.len() == 1) {
            Some(field) if !field.has(Flag::NoIndex) => Ok(Some(node)),
            None if !is_lenient => {
                scanner.rest = start;
                scanner.error(format!("Expected a {} field", name_in(KINDS, &kind)))
            }
            _ => Ok(Some(Node::Nothing)),
        }
    }

    fn is_stop_word(&self, word: &[u8]) -> bool {
        !self.options.keeps_stop_words && self.index.is_stop_word(word)
    }

    fn empty_text(&self, fields: &Fields) -> Result<Option<Node>> {
        if !fields.iter().any(|&field| self.index.fields[field].has(Flag::IndexEmpty)) {
            return invalid(NEEDS_INDEX_EMPTY);
        }
        Ok(Some(Node::Word(Arc::clone(fields), Term::Exact(Vec::new()))))
    }

    fn phrase(&mut self, fields: &Fields, text: &[u8]) -> Result<Option<Node>> {
        if text.is_empty() {
            return self.empty_text(fields);
        }
        let (mut nodes, mut words) = (Vec::new(), Words::of(text));
        while let Some((_, word)) = words.next_word() {
            self.scanner.enter().map(|()| self.scanner.leave())?;
            nodes
                .extend((!self.is_stop_word(word)).then(|| Node::Word(Arc::clone(fields), Term::Exact(word.to_vec()))));
        }
        Ok(adjacent(nodes))
    }

    fn words(&mut self, fields: &Fields) -> Result<Option<Node>> {
        let mut nodes = Vec::from_iter(self.word(fields)?);
        while self.is_first_dialect() && self.is_at_clause() && self.scanner.peek().is_some_and(is_in_word) {
            self.scanner.enter().map(|()| self.scanner.leave())?;
            nodes.extend(self.word(fields)?);
        }
        Ok(joined(nodes, |nodes| Node::And(nodes, self.options.proximity)))
    }

    fn word(&mut self, fields: &Fields) -> Result<Option<Node>> {
        let (scanner, node) = (&mut self.scanner, |term| Node::Word(Arc::clone(fields), term));
        if let Some(glob) = scanner.wildcard()? {
            let piece = |glob| scanner.enter().map(|()| scanner.leave()).map(|()| node(Term::Pattern(lowercase(glob))));
            let words = pieces(&glob).into_iter().filter(|it| !self.index.is_stop_word(&lowercase(it)));
            let nodes = words.map(piece).collect::<Result<_>>()?;
            return Ok(self.of_pieces(&glob, nodes).or(Some(Node::Nothing)));
        }
        let marks = ["%%%", "%%", "%"].into_iter().find(|marks| scanner.accept(marks));
        let is_suffix = marks.is_none() && scanner.accept("*");
        if is_suffix && !scanner.rest.first().is_some_and(|&byte| is_in_word(byte) || b"$\\".contains(&byte)) {
            return Ok(Some(Node::All));
        }
        // A parameter is never dropped entirely for being a stop word, because that would widen the query.
        let is_parameter = scanner.peek() == Some(b'$');
        let (text, is_prefix) =
            (lowercase(&scanner.word_or_parameter()?), marks.is_none() && scanner.accept_attached("*"));
        marks.map_or(Ok(()), |marks| scanner.expect(marks))?;
        if text.is_empty() && marks.is_none() && !is_suffix && !is_prefix {
            return self.empty_text(fields);
        }
        let (words, mut nodes) = (pieces(&text), Vec::new());
        for (at, &word) in words.iter().enumerate() {
            if at > 0 {
                self.scanner.enter().map(|()| self.scanner.leave())?;
            }
            let (is_suffix, is_prefix) = (is_suffix && at == 0, is_prefix && at + 1 == words.len());
            nodes.extend(match marks {
                _ if is_suffix || is_prefix => {
                    Some(affix(is_suffix, word, is_prefix, &text).map_or(Node::Nothing, node))
                }
                _ if (words.len() > 1 || !is_parameter && marks.is_none()) && self.is_stop_word(word) => None,
                Some(marks) => Some(node(Term::Fuzzy(word.to_vec(), marks.len()))),
                None if self.options.is_verbatim => Some(node(Term::Exact(word.to_vec()))),
                None => Some(node(Term::Stemmed(word.to_vec()))),
            });
        }
        Ok(self.of_pieces(&text, nodes).or(is_parameter.then_some(Node::Nothing)))
    }
}
