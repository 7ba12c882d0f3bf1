//! Patterns of arguments.
//!
//! Words stand for themselves, `<name>` is a random value (see `values.rs`), `<=text>` is a word with signs in it, `( … )` groups,
//! `|` separates alternatives, and after a group or a word `?` makes it optional, `*` stands for none to three, `+` for one to three.

use std::collections::BTreeSet;

use super::values::Values;

pub(crate) enum Pattern {
    Word(String),
    Value(String),
    Sequence(Vec<Pattern>),
    OneOf(Vec<Pattern>),
    /// From so many to so many times.
    Repeated(u64, u64, Box<Pattern>),
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Self {
        let mut tokens = tokens(text);
        tokens.reverse();
        let pattern = alternatives(&mut tokens);
        assert!(tokens.is_empty(), "more ) than (: {text}");
        pattern
    }

    /// Appends random arguments that match.
    pub(crate) fn produce(&self, values: &mut Values<'_>, args: &mut Vec<Vec<u8>>) {
        match self {
            Self::Word(word) => args.push(word.as_bytes().to_vec()),
            Self::Value(name) => values.produce(name, args),
            Self::Sequence(parts) => parts.iter().for_each(|part| part.produce(values, args)),
            Self::OneOf(choices) => choices[values.below(choices.len() as u64) as usize].produce(values, args),
            Self::Repeated(least, most, part) => {
                let times = least + values.below(most - least + 1);
                (0..times).for_each(|_| part.produce(values, args));
            }
        }
    }

    /// Adds its literal words, in upper case.
    pub(crate) fn add_words(&self, words: &mut BTreeSet<String>) {
        match self {
            Self::Word(word) => words.extend([word.to_ascii_uppercase()]),
            Self::Value(name) => words.extend(name.strip_prefix('=').map(str::to_ascii_uppercase)),
            Self::Sequence(parts) | Self::OneOf(parts) => parts.iter().for_each(|part| part.add_words(words)),
            Self::Repeated(_, _, part) => part.add_words(words),
        }
    }
}

fn tokens(text: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let mut word = String::new();
    let mut in_value = false;
    for c in text.chars() {
        in_value = (in_value || c == '<') && c != '>';
        if !in_value && matches!(c, '(' | ')' | '|' | '?' | '*' | '+' | ' ') {
            if !word.is_empty() {
                tokens.push(std::mem::take(&mut word));
            }
            if c != ' ' {
                tokens.push(c.to_string());
            }
        } else {
            word.push(c);
        }
    }
    if !word.is_empty() {
        tokens.push(word);
    }
    tokens
}

/// Reads up to a `)` or the end; the next token is the last of `tokens`.
fn alternatives(tokens: &mut Vec<String>) -> Pattern {
    let mut choices = Vec::new();
    let mut sequence = Vec::new();
    while let Some(token) = tokens.pop() {
        let part = match token.as_str() {
            ")" => {
                tokens.push(token);
                break;
            }
            "|" => {
                choices.push(Pattern::Sequence(std::mem::take(&mut sequence)));
                continue;
            }
            "(" => {
                let inner = alternatives(tokens);
                assert_eq!(tokens.pop().as_deref(), Some(")"), "a group is closed");
                inner
            }
            value if value.starts_with('<') => Pattern::Value(value.trim_matches(['<', '>']).to_owned()),
            word => Pattern::Word(word.to_owned()),
        };
        let (least, most) = match tokens.last().map(String::as_str) {
            Some("?") => (0, 1),
            Some("*") => (0, 3),
            Some("+") => (1, 3),
            _ => {
                sequence.push(part);
                continue;
            }
        };
        tokens.pop();
        sequence.push(Pattern::Repeated(least, most, Box::new(part)));
    }
    choices.push(Pattern::Sequence(sequence));
    if choices.len() == 1 { choices.remove(0) } else { Pattern::OneOf(choices) }
}
