//! `hash-tag-prefixes`: rules that make a key's prefix act as its hash tag.
//!
//! The rules determine slots, which are stored in logs, rows and snapshots. So they are fixed for the life of a
//! process, and must be the same for a data directory, for all nodes of a cluster, and when a backup is replayed.

use std::sync::OnceLock;

const RULES_MAX: usize = 32;
const RULE_MAX_BYTES: usize = 64;

static OF_PROCESS: OnceLock<TagPrefixes> = OnceLock::new();

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidPrefixes {
    /// The rules are limited because they are matched against every key.
    #[error("at most {RULES_MAX} prefixes of {RULE_MAX_BYTES} bytes each are allowed")]
    TooLong,
    #[error("in {0:?}, each '*' needs a separator after it, as in 'bull:*:'; a prefix needs no '*' at its end")]
    OpenStar(String),
    #[error("{0:?} contains a brace, a comma or a control character; separate prefixes with spaces")]
    Character(String),
}

/// Rules in order of precedence. A `*` matches up to the first occurrence of the rule's next character.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TagPrefixes(Vec<String>);

impl TagPrefixes {
    /// Parses whitespace-separated rules.
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidPrefixes> {
        let parse = |(position, rule): (usize, &str)| match rule {
            _ if position >= RULES_MAX || rule.len() > RULE_MAX_BYTES => Err(InvalidPrefixes::TooLong),
            _ if rule.contains(['{', '}', ',']) || rule.contains(char::is_control) => {
                Err(InvalidPrefixes::Character(rule.to_owned()))
            }
            _ if !rule.split('*').skip(1).all(|rest| rest.starts_with(|next: char| next.is_ascii())) => {
                Err(InvalidPrefixes::OpenStar(rule.to_owned()))
            }
            _ => Ok(rule.to_owned()),
        };
        text.split_whitespace().enumerate().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the first rule that looks like a comment or contains quotes. `parse` must accept such rules, because
    /// released builds do and existing data may depend on them.
    pub(crate) fn find_mistake(text: &str) -> Option<&str> {
        const QUOTES: [char; 12] = ['"', '\'', '`', '‘', '’', '‚', '“', '”', '„', '«', '»', '‟'];
        text.split_whitespace().find(|rule| rule.starts_with('#') || rule.contains(QUOTES))
    }

    /// Formats the rules for [`parse`](Self::parse).
    pub(crate) fn text(&self) -> String {
        self.0.join(" ")
    }

    /// Installs these rules for the process, which must not hold any keys yet. Returns `false` if different rules are
    /// already installed. An empty list installs nothing, so a later call can still install rules.
    #[must_use]
    pub(crate) fn enforce(self) -> bool {
        if self.0.is_empty() {
            return Self::of_process().is_none();
        }
        OF_PROCESS.set(self).err().is_none_or(|refused| Self::of_process() == Some(&refused))
    }

    /// Returns the process's rules, or `None` if it has none.
    #[inline]
    pub(crate) fn of_process() -> Option<&'static Self> {
        OF_PROCESS.get()
    }

    pub(crate) fn text_of_process() -> String {
        Self::of_process().map(Self::text).unwrap_or_default()
    }

    /// Returns the prefix of `name` that the first matching rule matches, or all of `name` if no rule matches.
    #[inline(never)]
    pub(crate) fn tag_of<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        self.0.iter().find_map(|rule| matched_len(rule.as_bytes(), name)).map_or(name, |len| &name[..len])
    }
}

fn matched_len(rule: &[u8], name: &[u8]) -> Option<usize> {
    rule.iter().enumerate().try_fold(0, |len, (at, byte)| match byte {
        b'*' => memchr::memchr(rule[at + 1], &name[len..]).map(|skipped| len + skipped),
        _ => (name.get(len) == Some(byte)).then_some(len + 1),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_fits_gives_the_tag() {
        let rules = TagPrefixes::parse(" bull:*:  bull rq: */*/").unwrap();
        for (name, tag) in [
            ("bull:mail:17:lock", "bull:mail:"),
            ("bull::1", "bull::"),
            ("bull:mail", "bull"),
            ("rq:job:a/b/c", "rq:"),
            ("a/b/c", "a/b/"),
            ("RQ:job", "RQ:job"),
            ("rq", "rq"),
            ("", ""),
        ] {
            assert_eq!(rules.tag_of(name.as_bytes()), tag.as_bytes(), "{name}");
        }
    }

    #[test]
    fn likely_mistakes_are_refused() {
        for text in ["bull:*", "a**:", "{a}", "a:,b:", "a\0", &"a ".repeat(33), &"a".repeat(65)] {
            assert!(TagPrefixes::parse(text).is_err(), "{text}");
        }
    }
}
