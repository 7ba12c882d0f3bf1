//! Splits text into terms, and finds their stems.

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

/// In ascending order.
pub(super) const STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no", "not", "of",
    "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to", "was", "will", "with",
];

/// Shorter words are not stemmed, as in Redis. Longer ones could take quadratic time.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=128;

pub(super) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

pub(super) fn lowercase(text: &[u8]) -> Vec<u8> {
    match str::from_utf8(text) {
        // Character by character, so that a prefix stays a prefix.
        Ok(text) if !text.is_ascii() => text.chars().flat_map(char::to_lowercase).collect::<String>().into(),
        _ => text.to_ascii_lowercase(),
    }
}

/// Takes the bytes that `belongs` accepts from the front of a text. A backslash makes any byte belong.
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

/// The words of a text, in lower case.
pub(super) fn words(mut text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        loop {
            let word = take_escaped(&mut text, is_in_word);
            if !word.is_empty() {
                return Some(lowercase(&word));
            }
            text.split_off_first()?;
        }
    })
}

/// The stem of a word, if that differs from it.
pub(super) fn stem(word: &[u8], language: Language) -> Option<Vec<u8>> {
    let word = str::from_utf8(word).ok().filter(|word| STEMMED_BYTES.contains(&word.len()))?;
    Some(Stemmer::create(language).stem(word)).filter(|stem| stem != word).map(|stem| stem.into_owned().into())
}
