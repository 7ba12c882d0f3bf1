//! Regular expressions in paths. Each is compiled once per command, and charged to the budget before it runs.
//!
//! The `regex` crate cannot be interrupted, and its size limit does not cover the expansion of character classes. So
//! the worst-case cost of compiling and matching is estimated from the pattern's syntax tree.
//!
//! The compiled size and the Unicode tables come from the crate. An upgrade that changes them can change a result,
//! which matters while replicas run different versions.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::{self, Ast, ClassSet, ClassSetItem, Flag, GroupKind, RepetitionKind, RepetitionRange};
use regex_syntax::hir::{Class, Hir, HirKind, Look};

use super::PATTERN_MAX_BYTES;
use super::budget::{Budget, Exceeded, Limited};
use crate::level::Level;

/// Limits nesting, because the regex compiler recurses over groups and repetitions.
const PATTERN_NESTING_MAX: u32 = 32;
/// Limits on the compiled size, tried in order so that a small pattern is charged little. Each attempt costs one step
/// per byte of its limit, which also bounds the memory of a command's patterns.
const SIZE_LIMITS_BYTES: [usize; 5] = [4 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20];
const STEPS_PER_SOURCE_BYTE: usize = 100;
/// Steps for building a class such as `\w` or `\p{Greek}` from the Unicode tables.
const UNICODE_CLASS_STEPS: usize = 50_000;
/// Steps for looking up a compiled pattern and starting a search.
const SEARCH_STEPS: usize = 10;
/// From `Level::JSON_REPETITIONS` on, an estimate above this many steps per byte is refined with `active_states`.
const CHEAP_STEPS_PER_BYTE_MAX: usize = 32;
/// Matching costs are estimated per class of text length, one per power of two. The last class covers all longer texts.
const LENGTH_CLASSES: usize = 12;
const CODE_POINTS: usize = char::MAX as usize + 1;

#[derive(Clone, Copy)]
pub(super) enum Anchoring {
    Anywhere,
    Whole,
}

/// A command's compiled patterns, by anchoring and source. `None` marks an invalid pattern.
#[derive(Debug, Default)]
pub(super) struct Patterns([BTreeMap<Box<str>, Option<Pattern>>; 2]);

#[derive(Debug)]
struct Pattern {
    regex: Regex,
    steps_per_byte: [usize; LENGTH_CLASSES],
}

/// Returns whether `text` matches. An invalid pattern matches nothing.
pub(super) fn is_match(source: &str, anchoring: Anchoring, text: &str, budget: &mut Budget) -> Limited<bool> {
    if source.len() > PATTERN_MAX_BYTES {
        return Err(Exceeded::Pattern);
    }
    budget.charge(SEARCH_STEPS + source.len() / 4)?;
    let table = anchoring as usize;
    let class = ((usize::BITS - text.len().leading_zeros()) as usize).min(LENGTH_CLASSES - 1);
    let steps_per_byte =
        |pattern: &Option<Pattern>| pattern.as_ref().map_or(0, |pattern| pattern.steps_per_byte[class]);
    if !budget.patterns.0[table].contains_key(source) {
        let pattern = compile(source, anchoring, budget)?;
        budget.patterns.0[table].insert(source.into(), pattern);
    }
    budget.charge(budget.patterns.0[table].get(source).map_or(0, steps_per_byte).saturating_mul(text.len() + 1))?;
    Ok(matches!(budget.patterns.0[table].get(source), Some(Some(pattern)) if pattern.regex.is_match(text)))
}

fn compile(source: &str, anchoring: Anchoring, budget: &mut Budget) -> Limited<Option<Pattern>> {
    let source_steps = (source.len() + 1) * STEPS_PER_SOURCE_BYTE;
    budget.charge(source_steps)?;
    let mut tree = match ast::parse::ParserBuilder::new().nest_limit(PATTERN_NESTING_MAX).build().parse(source) {
        Ok(tree) => tree,
        Err(error) if matches!(error.kind(), ast::ErrorKind::NestLimitExceeded(_)) => return Err(Exceeded::Pattern),
        Err(_) => return Ok(None),
    };
    remove_captures(&mut tree);
    let mut cost = Cost { compile_steps: source_steps, ignores_case: false };
    let mut steps_per_byte = [cost.states(&tree).saturating_add(2); LENGTH_CLASSES];
    let source = match anchoring {
        Anchoring::Anywhere => tree.to_string(),
        Anchoring::Whole => format!(r"\A(?:{tree})\z"),
    };
    if budget.level >= Level::JSON_REPETITIONS && steps_per_byte[0] > CHEAP_STEPS_PER_BYTE_MAX {
        budget.charge(cost.compile_steps)?;
        let Ok(tree) = regex_syntax::parse(&source) else { return Ok(None) };
        for (class, steps) in steps_per_byte.iter_mut().enumerate() {
            let text_bytes = if class + 1 < LENGTH_CLASSES { 1 << class } else { usize::MAX };
            *steps = active_states(&tree, None, text_bytes).saturating_add(2).min(*steps);
        }
    }
    for limit_bytes in SIZE_LIMITS_BYTES {
        budget.charge(cost.compile_steps.saturating_add(limit_bytes))?;
        match RegexBuilder::new(&source).size_limit(limit_bytes).dfa_size_limit(limit_bytes).build() {
            Ok(regex) => return Ok(Some(Pattern { regex, steps_per_byte })),
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(_) => return Ok(None),
        }
    }
    Err(Exceeded::Pattern)
}

/// Like [`Cost::states`], but omits the copies of a repetition that cannot be active, given the text's length and the
/// preceding expression `before`.
fn active_states(tree: &Hir, before: Option<&Hir>, text_bytes: usize) -> usize {
    let states = |tree, before| active_states(tree, before, text_bytes);
    match tree.kind() {
        HirKind::Empty => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(_) => 2,
        HirKind::Look(_) => 3,
        HirKind::Capture(capture) => states(&capture.sub, before),
        HirKind::Alternation(trees) => trees.iter().map(|tree| states(tree, before)).fold(1, usize::saturating_add),
        HirKind::Concat(trees) => {
            let preceding = std::iter::once(before).chain(trees.iter().map(Some));
            trees.iter().zip(preceding).map(|(tree, before)| states(tree, before)).fold(0, usize::saturating_add)
        }
        HirKind::Repetition(repetition) => {
            let body = &*repetition.sub;
            let reachable = match body.properties().minimum_len() {
                _ if before.is_some_and(|before| delimits(before, body)) => 1,
                Some(body_bytes @ 1..) => (text_bytes / body_bytes).saturating_add(1),
                _ => usize::MAX,
            };
            let copies = repetition.max.unwrap_or(repetition.min).max(1) as usize;
            states(body, None).saturating_add(1).saturating_mul(copies.min(reachable))
        }
    }
}

/// Returns whether `before` cannot end inside a run of the class `body`, so that partial matches never overlap.
fn delimits(before: &Hir, body: &Hir) -> bool {
    let HirKind::Class(Class::Unicode(class)) = body.kind() else { return false };
    let has = |character| class.iter().any(|range| (range.start()..=range.end()).contains(&character));
    match before.kind() {
        HirKind::Look(Look::Start) => true,
        HirKind::Literal(literal) => literal.0.last().is_some_and(|&last| last.is_ascii() && !has(char::from(last))),
        _ => false,
    }
}

/// Makes all groups non-capturing. Captures are never read, and a search would allocate a slot for each one in every
/// state, which the size limit does not cover.
fn remove_captures(tree: &mut Ast) {
    match tree {
        Ast::Group(group) => {
            if group.is_capturing() {
                group.kind = GroupKind::NonCapturing(ast::Flags { span: group.span, items: Vec::new() });
            }
            remove_captures(&mut group.ast);
        }
        Ast::Repetition(repetition) => remove_captures(&mut repetition.ast),
        Ast::Alternation(alternation) => alternation.asts.iter_mut().for_each(remove_captures),
        Ast::Concat(concat) => concat.asts.iter_mut().for_each(remove_captures),
        _ => {}
    }
}

/// Returns the lowercase character if the tree is a single ASCII literal.
fn ascii_literal(tree: &Ast) -> Option<char> {
    match tree {
        Ast::Literal(literal) if literal.c.is_ascii() => Some(literal.c.to_ascii_lowercase()),
        _ => None,
    }
}

struct Cost {
    compile_steps: usize,
    /// Stays set after its group ends, which can only overestimate.
    ignores_case: bool,
}

impl Cost {
    /// Estimates the states that can be active at once, weighted by their cost. Adds the cost of building classes to
    /// `compile_steps`.
    fn states(&mut self, tree: &Ast) -> usize {
        match tree {
            Ast::Empty(_) | Ast::Literal(_) | Ast::Dot(_) => 1,
            Ast::Assertion(_) => 3,
            Ast::Flags(set) => {
                self.note_flags(Some(&set.flags));
                1
            }
            Ast::ClassPerl(_) => {
                self.unicode_class();
                2
            }
            Ast::ClassUnicode(_) => {
                self.unicode_class();
                self.fold_case(CODE_POINTS);
                2
            }
            Ast::ClassBracketed(class) => {
                self.class(&class.kind);
                2
            }
            Ast::Group(group) => {
                self.note_flags(group.flags());
                self.states(&group.ast)
            }
            Ast::Repetition(repetition) => {
                let copies = match repetition.op.kind {
                    RepetitionKind::Range(
                        RepetitionRange::Exactly(count)
                        | RepetitionRange::AtLeast(count)
                        | RepetitionRange::Bounded(_, count),
                    ) => count.max(1),
                    _ => 1,
                };
                self.states(&repetition.ast).saturating_add(1).saturating_mul(copies as usize)
            }
            Ast::Alternation(alternation) => {
                alternation.asts.iter().map(|tree| self.states(tree)).fold(1, usize::saturating_add)
            }
            Ast::Concat(concat) => concat
                .asts
                .chunk_by(|left, right| ascii_literal(left).and(ascii_literal(right)).is_some())
                .map(|run| match run {
                    [tree] => self.states(tree),
                    // Partial matches of a word overlap only where its first character recurs.
                    word => {
                        1 + word
                            .iter()
                            .filter(|tree| ascii_literal(tree) == word.first().and_then(ascii_literal))
                            .count()
                    }
                })
                .fold(0, usize::saturating_add),
        }
    }

    fn note_flags(&mut self, flags: Option<&ast::Flags>) {
        self.ignores_case |= flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);
    }

    /// Returns an upper bound on the number of code points in the class, as does [`Self::class_item`].
    fn class(&mut self, set: &ClassSet) -> usize {
        let code_points = match set {
            ClassSet::Item(item) => self.class_item(item),
            ClassSet::BinaryOp(operation) => self.class(&operation.lhs) + self.class(&operation.rhs),
        };
        self.fold_case(code_points.min(CODE_POINTS))
    }

    fn class_item(&mut self, item: &ClassSetItem) -> usize {
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) => 1,
            ClassSetItem::Range(range) => (range.end.c as usize).abs_diff(range.start.c as usize) + 1,
            ClassSetItem::Ascii(class) if !class.negated => 128,
            ClassSetItem::Ascii(_) | ClassSetItem::Perl(_) => self.unicode_class(),
            ClassSetItem::Unicode(_) => {
                self.unicode_class();
                self.fold_case(CODE_POINTS)
            }
            ClassSetItem::Bracketed(class) => self.class(&class.kind).max(if class.negated { CODE_POINTS } else { 0 }),
            ClassSetItem::Union(union) => {
                union.items.iter().map(|item| self.class_item(item)).fold(0, usize::saturating_add)
            }
        }
    }

    fn unicode_class(&mut self) -> usize {
        self.compile_steps = self.compile_steps.saturating_add(UNICODE_CLASS_STEPS);
        CODE_POINTS
    }

    /// Charges for case folding, which visits every code point of a class. Returns `code_points`.
    fn fold_case(&mut self, code_points: usize) -> usize {
        if self.ignores_case {
            self.compile_steps = self.compile_steps.saturating_add(code_points + code_points.min(4096) * 10);
        }
        code_points
    }
}
