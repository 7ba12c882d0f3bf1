//! Glob patterns for `KEYS`, `SCAN … MATCH`, `PSUBSCRIBE` and ACL rules.
//!
//! | pattern | matches |
//! |---|---|
//! | `*` | any bytes, or none |
//! | `?` | any byte |
//! | `[abc]`, `[a-c]` | one of these bytes |
//! | `[^abc]` | any other byte |
//! | `\x` | the literal byte `x` |
//!
//! The quirks of Redis's `stringmatchlen` are preserved: a class without `]` ends with the pattern; `[]…` is an empty
//! class; an escaped byte in a class is always case-sensitive; range bounds compare as signed bytes and may be given in
//! either order; and a pattern with a star matches the empty string only if it is a single `*`.
//!
//! Matching is not recursive. Every element of a pattern except a star consumes exactly one byte, so after a mismatch
//! only the last star needs to backtrack: extending an earlier star would only leave less text for the same remainder.
//! The cost is at most the text's length times the smaller of the two lengths.

use std::collections::{BTreeMap, BTreeSet};

/// A match fails if it meets more runs of stars than this before the text ends. Redis has this limit on its recursion.
const STARS_MAX: usize = 1000;

/// Longer character classes are compiled to lookup tables.
const SHORT_CLASS_BYTES: usize = 32;

/// A compiled pattern. Matching a short text is cheap, however long the pattern is.
pub struct Pattern {
    /// The pattern, with consecutive stars collapsed into one.
    parts: Vec<u8>,
    /// The numbers of bytes at the start and at the end of `parts` that match only themselves.
    literal_ends: (usize, usize),
    matches_all: bool,
    nocase: bool,
    /// Keyed by the offset in `parts` after the `[`.
    long_classes: BTreeMap<usize, LongClass>,
}

/// A character class as a lookup table, with the offset of the next pattern element.
struct LongClass {
    takes: [bool; 256],
    next: usize,
}

impl Pattern {
    /// Compiles a pattern. With `nocase`, ASCII letters match in either case.
    pub fn new(pattern: &[u8], nocase: bool) -> Self {
        let mut parts = Vec::with_capacity(pattern.len());
        let mut long_classes = BTreeMap::new();
        let (mut rest, mut head, mut tail) = (pattern, 0, 0);
        while let [first, behind @ ..] = rest {
            let is_literal = !nocase && !matches!(first, b'*' | b'?' | b'[' | b'\\');
            head += usize::from(is_literal && head == parts.len());
            tail = if is_literal { tail + 1 } else { 0 };
            let length = match first {
                b'*' => {
                    parts.push(b'*');
                    rest = &rest[rest.iter().take_while(|byte| **byte == b'*').count()..];
                    continue;
                }
                b'\\' if !behind.is_empty() => 2,
                b'[' => {
                    let length = class_end(behind);
                    if length > SHORT_CLASS_BYTES {
                        let begin = parts.len() + 1;
                        long_classes.insert(begin, LongClass::new(&behind[..length], begin + length, nocase));
                    }
                    1 + length
                }
                _ => 1,
            };
            parts.extend_from_slice(&rest[..length]);
            rest = &rest[length..];
        }
        Self { parts, literal_ends: (head, tail), matches_all: pattern == b"*", nocase, long_classes }
    }

    pub fn matches(&self, text: &[u8]) -> bool {
        let pattern = &self.parts;
        if self.matches_all {
            return true;
        }
        if text.is_empty() {
            return pattern.is_empty();
        }
        // Most texts differ at one end. The ends are short, so a loop is cheaper than a call of `memcmp`.
        let (head, tail) = self.literal_ends;
        if text.len() < head.max(tail)
            || pattern.iter().rev().zip(text.iter().rev()).take(tail).any(|(a, b)| a != b)
            || pattern[..head].iter().zip(text).any(|(a, b)| a != b)
        {
            return false;
        }
        let (mut part, mut at) = (head, head);
        // Backtracking state: the pattern offset after the last star, and the text offset last tried for it.
        let mut retry: Option<(usize, usize)> = None;
        let mut stars = 0;
        while at < text.len() {
            if pattern.get(part) == Some(&b'*') {
                part += 1;
                stars += 1;
                if stars > STARS_MAX {
                    return false;
                }
                if part == pattern.len() {
                    return true;
                }
                retry = Some((part, at));
            } else if let Some(next) = self.match_one(part, text[at]) {
                part = next;
                at += 1;
            } else if let Some((after_star, tried)) = retry {
                part = after_star;
                at = tried + 1;
                retry = Some((after_star, at));
            } else {
                return false;
            }
        }
        matches!(pattern[part..], [] | [b'*'])
    }

    /// Matches one byte against the non-star element at `part`. Returns the next element's offset, or `None` on a
    /// mismatch or at the end of the pattern.
    #[inline]
    fn match_one(&self, part: usize, byte: u8) -> Option<usize> {
        let (literal, next) = match &self.parts[part..] {
            [] => return None,
            [b'?', ..] => return Some(part + 1),
            [b'[', class @ ..] => {
                let (takes, next) = match self.long_classes.get(&(part + 1)) {
                    Some(class) => (class.takes[usize::from(byte)], class.next),
                    None => {
                        let (takes, length) = match_class(class, byte, self.nocase);
                        (takes, part + 1 + length)
                    }
                };
                return takes.then_some(next);
            }
            [b'\\', escaped, ..] => (*escaped, part + 2),
            [literal, ..] => (*literal, part + 1),
        };
        same(literal, byte, self.nocase).then_some(next)
    }
}

/// Returns whether `text` matches `pattern`. With `nocase`, ASCII letters match in either case.
pub fn matches(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
    Pattern::new(pattern, nocase).matches(text)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Member {
    Escaped(u8),
    Literal(u8),
    Range(u8, u8),
}

impl Member {
    fn takes(self, byte: u8, nocase: bool) -> bool {
        match self {
            Member::Escaped(escaped) => escaped == byte,
            Member::Literal(literal) => same(literal, byte, nocase),
            Member::Range(from, to) => in_range(from, to, byte, nocase),
        }
    }
}

/// Consumes the next member of a class, after its `[` and `^`. At the end, consumes the `]` and returns `None`.
fn next_member(class: &mut &[u8]) -> Option<Member> {
    let (member, length) = match **class {
        [] => return None,
        [b'\\', escaped, ..] => (Member::Escaped(escaped), 2),
        [b']', ..] => {
            *class = &class[1..];
            return None;
        }
        [from, b'-', to, ..] => (Member::Range(from, to), 3),
        [literal, ..] => (Member::Literal(literal), 1),
    };
    *class = &class[length..];
    Some(member)
}

/// Strips a leading `^` from a class. Returns whether the class is negated, and the rest.
fn members(class: &[u8]) -> (bool, &[u8]) {
    class.strip_prefix(b"^").map_or((false, class), |class| (true, class))
}

/// Returns the length of a class, including its `]`. `class` is the rest of the pattern after the `[`.
fn class_end(class: &[u8]) -> usize {
    let (_, mut rest) = members(class);
    while next_member(&mut rest).is_some() {}
    class.len() - rest.len()
}

/// Returns whether the class at the start of `class` matches `byte`, and the class's length.
fn match_class(class: &[u8], byte: u8, nocase: bool) -> (bool, usize) {
    let (negated, mut rest) = members(class);
    let mut found = false;
    while let Some(member) = next_member(&mut rest) {
        found |= member.takes(byte, nocase);
    }
    (found != negated, class.len() - rest.len())
}

impl LongClass {
    fn new(class: &[u8], next: usize, nocase: bool) -> Self {
        let (negated, mut rest) = members(class);
        let mut takes = [negated; 256];
        // Each member costs 256 tests, so skip repeated members.
        let mut known = BTreeSet::new();
        while let Some(member) = next_member(&mut rest) {
            if known.insert(member) {
                for byte in (0..=u8::MAX).filter(|byte| member.takes(*byte, nocase)) {
                    takes[usize::from(byte)] = !negated;
                }
            }
        }
        Self { takes, next }
    }
}

fn same(left: u8, right: u8, nocase: bool) -> bool {
    if nocase { left.eq_ignore_ascii_case(&right) } else { left == right }
}

fn in_range(from: u8, to: u8, byte: u8, nocase: bool) -> bool {
    let fold = |byte: u8| if nocase { byte.to_ascii_lowercase().cast_signed() } else { byte.cast_signed() };
    let (low, high) = if from.cast_signed() > to.cast_signed() { (to, from) } else { (from, to) };
    (fold(low)..=fold(high)).contains(&fold(byte))
}

/// Returns the prefix of every case-sensitive match: the pattern up to its first `*`, `?` or `[`, with escapes
/// resolved. An engine that orders keys bytewise scans only the keys with this prefix.
pub fn literal_prefix(pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    let mut rest = pattern;
    loop {
        rest = match rest {
            [] | [b'*' | b'?' | b'[', ..] => return prefix,
            [b'\\', escaped, tail @ ..] => {
                prefix.push(*escaped);
                tail
            }
            [literal, tail @ ..] => {
                prefix.push(*literal);
                tail
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), false)
    }

    #[test]
    fn parts() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("", "a", false),
            ("a", "", false),
            ("*", "", true),
            ("**", "", false),
            ("*", "anything", true),
            ("foo*", "foo", true),
            ("foo*", "foobar", true),
            ("foo*", "fo", false),
            ("*foo*", "a foo b", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("h[a-b]llo", "hcllo", false),
            ("h\\?llo", "h?llo", true),
            ("h\\?llo", "hello", false),
            ("h\\", "h\\", true),
            ("[\\]]", "]", true),
            ("[a", "a", true),
            ("[a-", "-", true),
            ("[]a]", "]", false),
            ("[^", "x", true),
            ("[^]", "x", true),
            ("[", "[", false),
            ("*[0-9][0-9]", "key:42", true),
            ("*[0-9][0-9]", "key:4", false),
            ("a*b*c", "aXbXbXc", true),
            ("a*b*c", "aXbXbX", false),
            ("*ab", "aab", true),
        ] {
            assert_eq!(check(pattern, text), expected, "{pattern} against {text}");
        }
    }

    #[test]
    fn case() {
        assert!(matches(b"HeLLo*", b"hEllO!", true));
        assert!(!matches(b"HeLLo*", b"hEllO!", false));
        assert!(matches(b"[A-C]x", b"bX", true));
        assert!(matches(b"[a]", b"A", true));
        assert!(!matches(b"[\\a]", b"A", true));
    }

    #[test]
    fn bounds_are_signed_bytes() {
        assert!(matches(b"[a-\xff]", b"A", false));
        assert!(!matches(b"[a-\xff]", b"b", false));
        assert!(matches(b"[\x80-\xff]", b"\xc3", false));
    }

    #[test]
    fn many_stars_are_cheap() {
        let pattern = "a*".repeat(30_000) + "b*";
        let text = "a".repeat(60_000);
        assert!(!check(&pattern, &text));
        assert!(!check(&("*?".repeat(50_000) + "b*"), &text));
    }

    #[test]
    fn long_patterns_cost_short_texts_little() {
        let class = "~".repeat(1 << 20);
        let class = Pattern::new(format!("*[{class}a-c]b").as_bytes(), false);
        let stars = Pattern::new(format!("x{}y", "*".repeat(1 << 20)).as_bytes(), false);
        // This would take minutes if every match scanned the whole pattern.
        for number in 0..100_000 {
            assert!(class.matches(format!("{number}ab").as_bytes()));
            assert!(!class.matches(format!("{number}db").as_bytes()));
            assert!(stars.matches(format!("x{number}y").as_bytes()));
            assert!(!stars.matches(b"x"));
        }
    }

    #[test]
    fn prefixes() {
        for (pattern, prefix) in
            [("user:*", "user:"), ("*", ""), ("abc", "abc"), ("a\\*b?", "a*b"), ("x[ab]", "x"), ("t\\", "t\\")]
        {
            assert_eq!(literal_prefix(pattern.as_bytes()), prefix.as_bytes(), "{pattern}");
        }
    }

    /// A naive reference matcher. It takes exponential time, so use it only for short patterns.
    fn matches_by_definition(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
        match (pattern.first(), text) {
            (None, _) => text.is_empty(),
            (Some(b'*'), _) => {
                (0..=text.len()).any(|taken| matches_by_definition(&pattern[1..], &text[taken..], nocase))
            }
            (Some(_), []) => false,
            (Some(b'['), [byte, rest @ ..]) => {
                let (takes, length) = match_class(&pattern[1..], *byte, nocase);
                takes && matches_by_definition(&pattern[1 + length..], rest, nocase)
            }
            (Some(_), [byte, rest @ ..]) => Pattern::new(pattern, nocase)
                .match_one(0, *byte)
                .is_some_and(|next| matches_by_definition(&pattern[next..], rest, nocase)),
        }
    }

    proptest! {
        #[test]
        fn one_star_back_is_enough(pattern in r"[ab*?\[\]\\^-]{0,10}", text in "[abAB]{1,10}", nocase: bool) {
            let expected = matches_by_definition(pattern.as_bytes(), text.as_bytes(), nocase);
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), nocase), expected);
        }

        #[test]
        fn a_long_class_takes_what_a_short_one_does(class in r"[a-f\\\]^-]{33,60}", byte: u8, nocase: bool) {
            let (expected, _) = match_class(class.as_bytes(), byte, nocase);
            let long = LongClass::new(class.as_bytes(), 0, nocase);
            prop_assert_eq!(long.takes[usize::from(byte)], expected);
            let whole = format!("[{class}");
            let end = 1 + class_end(class.as_bytes());
            prop_assert_eq!(Pattern::new(&whole.as_bytes()[..end], nocase).matches(&[byte]), expected);
        }

        #[test]
        fn any_match_begins_with_the_prefix(pattern in r"[ab*?\[\]\\^-]{0,8}", text in r"[ab\\\]-]{0,6}") {
            if check(&pattern, &text) {
                prop_assert!(text.as_bytes().starts_with(&literal_prefix(pattern.as_bytes())));
            }
        }

        #[test]
        fn escaped_text_matches_itself_only(text in ".{1,20}", other in ".{0,20}") {
            let escape = |c: char| if c.is_ascii() { format!("\\{c}") } else { c.to_string() };
            let pattern: String = text.chars().map(escape).collect();
            prop_assert!(check(&pattern, &text));
            prop_assert_eq!(check(&pattern, &other), text == other);
            prop_assert_eq!(literal_prefix(pattern.as_bytes()), text.as_bytes());
        }
    }
}
