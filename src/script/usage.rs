//! Which commands about the server a text may call, as far as its string literals tell.
//!
//! The client's node prepares the replies of those before the script runs. A wrong guess costs time or gives the script an
//! error, but never makes replicas differ.

use std::collections::BTreeSet;

use memchr::memmem;

/// Stands for all sections of INFO.
const EVERYTHING: &[u8] = b"everything";
/// A text that names more sections gets all.
const SECTIONS_MAX: usize = 32;
const SEARCHES: [&str; 7] =
    ["ft._list", "ft.aggregate", "ft.aliaslist", "ft.hybrid", "ft.info", "ft.search", "ft.tagvals"];
const FLUSHES: [&str; 2] = ["flushall", "flushdb"];

/// What a text may need of the server.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The sections of INFO that it names.
    sections: BTreeSet<Vec<u8>>,
    names_pubsub: bool,
    names_search: bool,
    names_flush: bool,
    /// It calls commands whose names are not literals.
    has_variable_commands: bool,
    /// It may call PUBLISH or SPUBLISH.
    pub may_publish: bool,
    /// It may use the reply of one of those that it names.
    counts_receivers: bool,
    /// It names a command about all keys.
    pub names_all_keys: bool,
}

impl Usage {
    pub(super) fn of(text: &[u8]) -> Self {
        let text = text.to_ascii_lowercase();
        let has_variable_commands = memmem::find_iter(&text, "call").any(|at| {
            let arguments = text[at + "call".len()..].trim_ascii_start().strip_prefix(b"(");
            arguments.is_some_and(|it| literal(it).is_none() && !it.trim_ascii_start().starts_with(b"function"))
        });
        let mut sections = BTreeSet::new();
        for (before, behind) in uses(&text, "info") {
            match before.strip_suffix(b"(").map(|callee| (callee.trim_ascii_end(), literal_arguments(behind))) {
                Some((_, Some(names))) if names.is_empty() => sections.extend([b"default".to_vec()]),
                Some((_, Some(names))) => sections.extend(names.into_iter().map(<[u8]>::to_vec)),
                // Probably a log level.
                Some((callee, None)) if !callee.ends_with(b"call") => {}
                Some((_, None)) => sections.extend([EVERYTHING.to_vec()]),
                None if has_variable_commands && may_become_command(before) => sections.extend([EVERYTHING.to_vec()]),
                None => {}
            }
        }
        if sections.len() > SECTIONS_MAX {
            sections = BTreeSet::from([EVERYTHING.to_vec()]);
        }
        let names_pubsub =
            uses(&text, "pubsub").any(|(before, _)| before.ends_with(b"(") || may_become_command(before));
        let may_publish = has_variable_commands || memmem::find(&text, b"publish").is_some();
        let counts_receivers =
            uses(&text, "publish").chain(uses(&text, "spublish")).any(|(before, _)| !is_statement(before));
        let names = |commands: &[&str]| commands.iter().any(|name| uses(&text, name).next().is_some());
        let (names_search, names_flush) = (names(&SEARCHES), names(&FLUSHES));
        let names_all_keys = names_flush || names(&["keys", "scan", "dbsize", "randomkey"]);
        Self {
            sections,
            names_pubsub,
            names_search,
            names_flush,
            has_variable_commands,
            may_publish,
            counts_receivers,
            names_all_keys,
        }
    }

    /// Whether a call with these keys and arguments may use the reply of PUBLISH or SPUBLISH.
    pub fn may_count_receivers(&self, values: &[&[u8]]) -> bool {
        self.counts_receivers || self.is_passed(values, b"publish") || self.is_passed(values, b"spublish")
    }

    /// The sections of INFO that a call with these keys and arguments may ask for.
    pub fn info_sections(&self, values: &[&[u8]]) -> Vec<&[u8]> {
        if self.is_passed(values, b"info") {
            vec![EVERYTHING]
        } else {
            self.sections.iter().map(Vec::as_slice).collect()
        }
    }

    /// Whether a call with these keys and arguments may call PUBSUB.
    pub fn may_call_pubsub(&self, values: &[&[u8]]) -> bool {
        self.names_pubsub || self.is_passed(values, b"pubsub")
    }

    /// Whether a call with these keys and arguments may call `FT.*`.
    pub fn may_search(&self, values: &[&[u8]]) -> bool {
        self.names_search || SEARCHES.iter().any(|name| self.is_passed(values, name.as_bytes()))
    }

    /// The same for FLUSHALL and FLUSHDB.
    pub fn may_flush(&self, values: &[&[u8]]) -> bool {
        self.names_flush || FLUSHES.iter().any(|name| self.is_passed(values, name.as_bytes()))
    }

    fn is_passed(&self, values: &[&[u8]], command: &[u8]) -> bool {
        self.has_variable_commands && values.iter().any(|value| value.eq_ignore_ascii_case(command))
    }
}

/// The text before and behind each string literal that is a word.
fn uses<'t>(text: &'t [u8], word: &'t str) -> impl Iterator<Item = (&'t [u8], &'t [u8])> {
    memmem::find_iter(text, word).filter_map(move |at| {
        let start = at.checked_sub(1)?;
        let quote = Some(text[start]).filter(|quote| matches!(quote, b'"' | b'\''))?;
        Some((text[..start].trim_ascii_end(), text[at + word.len()..].strip_prefix(&[quote])?))
    })
}

/// Whether a literal behind this text is assigned, begins a table, or is passed on by `pcall`.
fn may_become_command(before: &[u8]) -> bool {
    before.ends_with(b"{") || before.ends_with(b"call,") || (before.ends_with(b"=") && !before.ends_with(b"=="))
}

/// Whether this text ends with the beginning of a call whose result is dropped.
fn is_statement(before: &[u8]) -> bool {
    const BEFORE_EXPRESSIONS: [&str; 9] = ["return", "if", "elseif", "while", "until", "and", "or", "not", "in"];
    let last_word = |text: &[u8]| {
        text.iter().rposition(|it| !it.is_ascii_alphanumeric() && !b"._".contains(it)).map_or(0, |at| at + 1)
    };
    let Some(callee) = before.strip_suffix(b"(").map(<[u8]>::trim_ascii_end) else { return false };
    let (before, name) = callee.split_at(last_word(callee));
    let before = before.trim_ascii_end();
    let word = &before[last_word(before)..];
    memmem::find(name, b"..").is_none()
        && before.last().is_none_or(|it| it.is_ascii_alphanumeric() || b"_;)]}'\"".contains(it))
        && !BEFORE_EXPRESSIONS.iter().any(|it| it.as_bytes() == word)
}

/// Splits off a string literal that is one word.
fn literal(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let [quote @ (b'"' | b'\''), rest @ ..] = text.trim_ascii_start() else { return None };
    let (word, rest) =
        rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count());
    Some((word, rest.strip_prefix(&[*quote])?))
}

/// The remaining arguments of a call, if they are a few such literals.
fn literal_arguments(mut rest: &[u8]) -> Option<Vec<&[u8]>> {
    let mut words = Vec::new();
    while !rest.trim_ascii_start().starts_with(b")") {
        let (word, behind) =
            literal(rest.trim_ascii_start().strip_prefix(b",")?).filter(|_| words.len() < SECTIONS_MAX)?;
        words.push(word);
        rest = behind;
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_are_counted_only_for_a_reply_that_is_used() {
        let counts = |before: &str| {
            Usage::of(format!("{before}redis.call('PUBLISH', c, m)").as_bytes()).may_count_receivers(&[])
        };
        assert!(
            ["return ", "local n = ", "if ", "n = n + ", "f(", "t = {1, ", "s = s..", "s = s .. "]
                .into_iter()
                .all(counts)
        );
        assert!(!["", "f() ", "if x then ", "x = 1;\n", "x = 'a' "].into_iter().any(counts));
    }

    #[test]
    fn info_is_prepared_only_where_it_may_be_called() {
        for (text, wanted) in [
            ("redis.call('INFO')", "default"),
            ("rcall( \"info\", 'Server' , 'memory' )", "memory server"),
            ("redis.call('info', ARGV[1])", "everything"),
            ("pcall(redis.call, 'info')", "everything"),
            ("redis.call('hget', KEYS[1], 'info')", ""),
            ("log('info', message) local info = 'info'", ""),
        ] {
            assert_eq!(Usage::of(text.as_bytes()).info_sections(&[]).join(&b' '), wanted.as_bytes(), "{text}");
        }
        assert_eq!(Usage::of(b"redis.call(unpack(ARGV))").info_sections(&[b"Info"]), [EVERYTHING]);
        assert!(Usage::of(b"redis.call('set', 'level', ARGV[1])").info_sections(&[b"info"]).is_empty());
    }
}
