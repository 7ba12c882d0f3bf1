//! Predicts the channels on which a script publishes, so that only their subscriber counts need to be logged with a call.

use crate::script::tokens::Token::{self, Name, String, Symbol};
use crate::script::tokens::Tokens;

/// A script with more pieces than this, in all its channel expressions, gets no prediction.
const PIECES_MAX: usize = 256;
/// The number of tokens within which the first argument of a call must end.
const COMMAND_TOKENS_MAX: usize = 8;

/// An operand of Lua's `..`.
#[derive(Debug, PartialEq, Eq)]
enum Piece {
    Text(Vec<u8>),
    /// Any of the call's keys and arguments.
    Value,
}

/// The channel expressions of all calls that may be a PUBLISH or SPUBLISH. Empty if any of them is not understood.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Templates(Vec<Vec<Piece>>);

impl Templates {
    pub(super) fn of(text: &[u8]) -> Self {
        Self::scan(text).unwrap_or_default()
    }

    fn scan(text: &[u8]) -> Option<Self> {
        let is_library = Tokens::of(text).any(|token| token == Name(b"register_function"));
        let tables: [&[u8]; 2] = if is_library { [b"keys", b"args"] } else { [b"KEYS", b"ARGV"] };
        let tables = tables.map(|table| if is_assigned(text, table) { &[][..] } else { table });
        let (mut tokens, mut templates, mut pieces) = (Tokens::of(text), Vec::new(), 0);
        while let Some(token) = tokens.next() {
            match (token, tokens.peek::<3>()) {
                (Name(name), [Symbol(b"("), command, after]) if name.ends_with(b"call") => {
                    let is_literal = matches!((command, after), (String(_), Symbol(b"," | b")")));
                    if (is_literal && !is_publish(command)) || command == Name(b"function") {
                        continue;
                    }
                    // In `pcall(redis.call, …)`, the second argument is not the channel.
                    let is_end = |token: &Token<'_>| matches!(token, Symbol(b",") | Name(b"call" | b"pcall"));
                    tokens.by_ref().take(COMMAND_TOKENS_MAX).find(is_end).filter(|end| matches!(end, Symbol(_)))?;
                    let template = argument(&mut tokens, text, tables)?;
                    pieces += template.len();
                    // Stop early, because each variable costs a pass over the text.
                    (pieces <= PIECES_MAX).then_some(())?;
                    templates.push(template);
                }
                // The name may reach a call that this scan does not recognise.
                _ if is_publish(token) => return None,
                _ => {}
            }
        }
        Some(Self(templates))
    }

    /// Returns every channel that the templates can form from `values`, or `None` if there are more than `max`, or if
    /// their names exceed `max_bytes`.
    pub(super) fn fill(&self, values: &[&[u8]], (max, max_bytes): (usize, usize)) -> Option<Vec<Vec<u8>>> {
        let (mut all, mut all_bytes) = (Vec::new(), 0);
        // A longer value is a payload. If it does name a channel, PUBLISH fails instead of counting wrongly.
        let values = Vec::from_iter(values.iter().copied().filter(|value| value.len() <= max_bytes / 16));
        for template in &self.0 {
            let (mut names, mut bytes) = (vec![Vec::<u8>::new()], 0);
            for piece in template {
                let ends = match piece {
                    Piece::Text(text) => &[&text[..]][..],
                    Piece::Value => &values[..],
                };
                bytes = bytes * ends.len() + names.len() * ends.iter().map(|end| end.len()).sum::<usize>();
                if all.len() + names.len() * ends.len() > max || all_bytes + bytes > max_bytes {
                    return None;
                }
                names =
                    names.iter().flat_map(|start| ends.iter().map(move |&end| [&start[..], end].concat())).collect();
            }
            all_bytes += bytes;
            all.append(&mut names);
        }
        (!self.0.is_empty()).then_some(all)
    }
}

/// Returns whether the script declares or assigns `table` or one of its elements, which then need not be the call's values.
fn is_assigned(text: &[u8], table: &[u8]) -> bool {
    let (mut tokens, mut before) = (Tokens::of(text), Symbol(b""));
    while let Some(token) = tokens.next() {
        if token == Name(table)
            && (before == Name(b"local")
                || matches!(tokens.peek::<4>(), [Symbol(b"="), ..] | [Symbol(b"["), _, Symbol(b"]"), Symbol(b"=")]))
        {
            return true;
        }
        before = token;
    }
    false
}

fn is_publish(token: Token<'_>) -> bool {
    matches!(token, String(word) if word.eq_ignore_ascii_case(b"publish") || word.eq_ignore_ascii_case(b"spublish"))
}

/// Parses an argument that is a concatenation, or a local variable of `text` that holds one and has no other use.
fn argument(tokens: &mut Tokens<'_>, text: &[u8], tables: [&[u8]; 2]) -> Option<Vec<Piece>> {
    if let [name @ Name(_), Symbol(b"," | b")")] = tokens.peek() {
        let mut all = Tokens::of(text);
        (all.clone().filter(|token| *token == name).count() == 2).then_some(())?;
        while all.peek() != [Name(b"local"), name, Symbol(b"=")] {
            all.next()?;
        }
        all.nth(2);
        let (pieces, end) = concatenation(&mut all, tables)?;
        return (matches!(end, Name(_) | Symbol(b";")) && !matches!(end, Name(b"and" | b"or"))).then_some(pieces);
    }
    concatenation(tokens, tables).filter(|(_, end)| matches!(end, Symbol(b"," | b")"))).map(|(pieces, _)| pieces)
}

/// Parses literals and elements of `tables` that are joined by `..`. Also returns the token after them.
fn concatenation<'t>(tokens: &mut Tokens<'t>, tables: [&[u8]; 2]) -> Option<(Vec<Piece>, Token<'t>)> {
    let mut pieces = Vec::new();
    loop {
        pieces.push(match (tokens.next()?, tokens.peek::<3>()) {
            (String(text), _) if !text.contains(&b'\\') => Piece::Text(text.to_vec()),
            (Name(table), [Symbol(b"["), Name(_), Symbol(b"]")]) if tables.contains(&table) => {
                tokens.nth(2);
                Piece::Value
            }
            _ => return None,
        });
        match tokens.next()? {
            Symbol(b"..") => {}
            end => return Some((pieces, end)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concatenations_of_literals_and_arguments_are_predicted() {
        for (text, wanted) in [
            ("redis.call('get', x) redis.call('PUBLISH', 'News', x)", Some("News")),
            ("redis.call(ARGV[1], 'u:' .. KEYS[i], x)", Some("u:a u:b")),
            ("redis.call('publish', KEYS[1] .. ARGV[1], x)", Some("aa ab ba bb")),
            ("redis.call('publish', KEYS[1] .. ARGV[1] .. ARGV[2], x)", None),
            ("redis.call('publish', KEYS[1], x) redis.call('publish', x, x)", None),
            ("redis.call('publish', KEYS[1], x) pcall(redis.call, 'publish', x, x)", None),
            ("redis.call(unpack(ARGV))", None),
            ("local c = 'u:' .. ARGV[1] return redis.call('publish', c, x)", Some("u:a u:b")),
            ("ARGV[1] = f() redis.call('publish', ARGV[1], x)", None),
            ("local KEYS = f() redis.call('publish', KEYS[1], x)", None),
            ("local c = ARGV[1] or 'all' return redis.call('publish', c, x)", None),
            ("local c = ARGV[1] c = f() return redis.call('publish', c, x)", None),
        ] {
            let names = Templates::of(text.as_bytes()).fill(&[b"a", b"b"], (4, 100)).map(|names| names.join(&b' '));
            assert_eq!(names.as_deref(), wanted.map(str::as_bytes), "{text}");
        }
    }
}
