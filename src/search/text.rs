//! Tokenization and stemming.

use std::ops::Range;
use std::sync::LazyLock;

use regex_syntax::hir::{Class, ClassUnicode, Hir, HirKind};
use rust_stemmers::{Algorithm, Stemmer};

pub(super) type Language = Algorithm;

pub(super) const LANGUAGES: &[(&str, Language)] = &[
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

#[rustfmt::skip]
pub(super) fn is_default_stop_word(word: &[u8]) -> bool {
    matches!(
        word,
        b"a" | b"an" | b"and" | b"are" | b"as" | b"at" | b"be" | b"but" | b"by" | b"for" | b"if" | b"in" | b"into" | b"is"
            | b"it" | b"no" | b"not" | b"of" | b"on" | b"or" | b"such" | b"that" | b"the" | b"their" | b"then" | b"there"
            | b"these" | b"they" | b"this" | b"to" | b"was" | b"will" | b"with"
    )
}

/// Unicode punctuation and spaces, plus the zero-width space and the byte order mark. Connector punctuation, like `_`,
/// is part of a word.
static SEPARATORS: LazyLock<ClassUnicode> =
    LazyLock::new(|| match regex_syntax::parse(r"[\p{P}\s\x{200B}\x{FEFF}--\p{Pc}]").map(Hir::into_kind) {
        Ok(HirKind::Class(Class::Unicode(class))) => class,
        _ => unreachable!("the pattern is a class"),
    });

/// The word lengths that are stemmed. Shorter words are skipped as in Redis, and longer ones because stemming could
/// take quadratic time.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=128;

pub(super) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

pub(super) fn lowercase(text: &[u8]) -> Vec<u8> {
    match str::from_utf8(text) {
        // Convert each character on its own, so that a lower-cased prefix is still a prefix of the lower-cased word.
        Ok(text) if !text.is_ascii() => text.chars().flat_map(char::to_lowercase).collect::<String>().into(),
        _ => text.to_ascii_lowercase(),
    }
}

/// Consumes and returns the leading bytes that `belongs` accepts. A backslash escapes any byte.
pub(super) fn take_escaped(text: &mut &[u8], belongs: impl Fn(u8) -> bool) -> Vec<u8> {
    let mut taken = Vec::new();
    loop {
        let (byte, rest) = match *text {
            [b'\\', byte, rest @ ..] => (byte, rest),
            [byte, rest @ ..] if belongs(*byte) => (byte, rest),
            _ => return taken,
        };
        taken.push(*byte);
        *text = rest;
    }
}

/// Removes backslashes before punctuation and whitespace, as Redis does in a parameter.
pub(super) fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let next = || {
        if matches!(text, [b'\\', next, ..] if next.is_ascii_punctuation() || next.is_ascii_whitespace()) {
            text = &text[1..];
        }
        text.split_off_first().copied()
    };
    std::iter::from_fn(next).collect()
}

pub(super) fn first_char(text: &[u8]) -> Option<char> {
    text[..text.len().min(4)].utf8_chunks().next()?.valid().chars().next()
}

/// Returns whether a character is a non-ASCII word separator. A backslash cannot escape these.
fn is_separator(letter: char) -> bool {
    !letter.is_ascii() && {
        let ranges = SEPARATORS.ranges();
        ranges.get(ranges.partition_point(|range| range.end() < letter)).is_some_and(|range| range.start() <= letter)
    }
}

/// Splits a query word at non-ASCII separators. For example, `today—finally` yields two words.
pub(super) fn pieces(word: &[u8]) -> Vec<&[u8]> {
    str::from_utf8(word)
        .map_or(vec![word], |word| word.split(is_separator).filter(|it| !it.is_empty()).map(str::as_bytes).collect())
}

pub(super) struct Words<'t> {
    text: &'t [u8],
    at: usize,
    word: Vec<u8>,
}

impl<'t> Words<'t> {
    pub(super) fn of(text: &'t [u8]) -> Self {
        Self { text, at: 0, word: Vec::new() }
    }

    /// Returns the next word's byte range, and the word in lower case.
    #[inline]
    pub(super) fn next_word(&mut self) -> Option<(Range<usize>, &[u8])> {
        let (mut start, mut at) = (self.at, self.at);
        self.word.clear();
        loop {
            let (bytes, kept) = match self.text[at..] {
                [] => break,
                [byte @ (b'a'..=b'z' | b'0'..=b'9' | b'_'), ..] => (1, Some(byte)),
                [byte @ b'A'..=b'Z', ..] => (1, Some(byte.to_ascii_lowercase())),
                [b'\\', byte @ ..0x80, ..] => (2, Some(byte.to_ascii_lowercase())),
                [b'\\', _, ..] => {
                    at += 1;
                    continue;
                }
                [..0x80, ..] => (1, None),
                [byte, ..] => match first_char(&self.text[at..]).filter(|&letter| is_separator(letter)) {
                    Some(separator) => (separator.len_utf8(), None),
                    None => (1, Some(byte)),
                },
            };
            match kept {
                Some(byte) => self.word.push(byte),
                None if self.word.is_empty() => start = at + bytes,
                None => break,
            }
            at += bytes;
        }
        self.at = at;
        if !self.word.is_ascii() {
            self.word = lowercase(&self.word);
        }
        (!self.word.is_empty()).then_some((start..at, &self.word))
    }
}

/// Returns the stem of a word, or `None` if it equals the word or the word is not stemmed.
pub(super) fn stem(word: &[u8], language: Language) -> Option<Vec<u8>> {
    let word = str::from_utf8(word).ok().filter(|word| STEMMED_BYTES.contains(&word.len()))?;
    Some(Stemmer::create(language).stem(word)).filter(|stem| stem != word).map(|stem| stem.into_owned().into())
}
