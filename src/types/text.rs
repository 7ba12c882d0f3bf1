//! Escapes untrusted text from clients, peers and files, so that it cannot forge a line or control a terminal.
//!
//! Logs, INFO, metrics and the CLI escape text where they write it, so their callers need not.

use std::fmt::{self, Display, Write};

/// Maximum number of bytes of a key that a message shows.
const KEY_SHOWN_MAX_BYTES: usize = 1024;

/// Displays a value on one line, with its control characters escaped.
pub(crate) fn one_line(value: impl Display) -> impl Display {
    fmt::from_fn(move |out| write!(Escaper { out, keeps_newlines: false }, "{value}"))
}

/// Like [`one_line`], but keeps line feeds. The output of `serde_json` stays valid JSON.
pub(crate) fn lines(value: impl Display) -> impl Display {
    fmt::from_fn(move |out| write!(Escaper { out, keeps_newlines: true }, "{value}"))
}

/// Formats a key as escaped ASCII, truncated if it is very long.
pub(crate) fn key(key: &[u8]) -> String {
    let shown = &key[..key.len().min(KEY_SHOWN_MAX_BYTES)];
    format!("{}{}", shown.escape_ascii(), if shown.len() < key.len() { "…" } else { "" })
}

/// Strips the quoted arguments, which contain the password, from a peer's reply to AUTH. A server without that command
/// echoes them in its error.
pub(crate) fn auth_error(reply: &str) -> &str {
    reply.split(", with args beginning with").next().unwrap_or(reply)
}

/// Returns true for control characters, Unicode line separators, and bidirectional embeddings, overrides and isolates.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

struct Escaper<W> {
    out: W,
    keeps_newlines: bool,
}

impl<W: Write> Write for Escaper<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut written = 0;
        for (at, character) in text.char_indices() {
            if !needs_escape(character) || (character == '\n' && self.keeps_newlines) {
                continue;
            }
            self.out.write_str(&text[written..at])?;
            written = at + character.len_utf8();
            match u8::try_from(character) {
                Ok(byte @ ..0x20) => write!(self.out, "{}", byte.escape_ascii())?,
                // `serde_json` leaves characters from U+007F on unescaped. JSON's notation keeps its output valid.
                _ => write!(self.out, "\\u{:04x}", u32::from(character))?,
            }
        }
        self.out.write_str(&text[written..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_letters_are_not() {
        let text = "a\r\nb\x1b[2J\0\x7f\u{9b}\u{2028}\u{202e}é東";
        assert_eq!(one_line(text).to_string(), r"a\r\nb\x1b[2J\x00\u007f\u009b\u2028\u202eé東");
        assert_eq!(lines("a\r\nb\n").to_string(), "a\\r\nb\n");
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!({ "zone": "a\n\x1b\x7f\u{9b}\u{202e}\\" });
        let escaped = lines(&value).to_string();
        assert!(escaped.is_ascii());
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }

    #[test]
    fn long_keys_are_truncated() {
        assert_eq!(key(b"a\n\xff"), r"a\n\xff");
        assert_eq!(key(&[b'k'; KEY_SHOWN_MAX_BYTES + 1]), "k".repeat(KEY_SHOWN_MAX_BYTES) + "…");
    }
}
