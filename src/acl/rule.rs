//! The syntax that all rules share, and their errors.

/// An invalid rule, user name or ACL file, or a forbidden change. The message lacks the `ERR` prefix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    #[error("Error in ACL SETUSER modifier '{rule}': {why}")]
    Rule { rule: String, why: &'static str },
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unmatched(String),
    /// An invalid line in an ACL file.
    #[error("line {number}: {why}")]
    Line {
        /// Starts at 1.
        number: usize,
        /// Never quotes a rule that may be a password.
        why: String,
    },
    #[error("{0}")]
    Other(&'static str),
}

/// The channels that a new user or selector may use (`acl-pubsub-default`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Channels {
    /// `allchannels`
    All,
    /// `resetchannels`
    None,
}

/// The result of applying one rule; the error is the reason.
pub(super) type Applied = Result<(), &'static str>;

pub(super) const SYNTAX: &str = "Syntax error";

/// Returns whether `text` can be written as one word in an ACL file.
pub(super) fn is_one_word(text: &[u8]) -> bool {
    !text.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b))
}

pub(super) fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

/// Joins the non-empty parts with spaces.
pub(super) fn join(parts: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(&b' ')
}

/// Applies rules in order. The words from an opening parenthesis to a closing one are one rule.
pub(super) fn apply_all<'w>(
    words: impl IntoIterator<Item = &'w [u8]>,
    mut apply: impl FnMut(&[u8]) -> Applied,
) -> Result<(), AclError> {
    let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    let mut words = words.into_iter();
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while first.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend_from_slice(words.next().ok_or_else(|| AclError::Unmatched(shown(first)))?);
        }
        apply(&rule).map_err(|why| AclError::Rule { rule: shown(&rule), why })?;
    }
    Ok(())
}
