//! The `redis://` or `rediss://` URL of a server to copy from.

use percent_encoding::percent_decode_str;
use reqwest::Url;

use crate::cli::{Credentials, Node};

const DEFAULT_PORT: u16 = 6379;

/// Returns whether an operand is a URL rather than a path. Any scheme counts, because a URL with a mistyped scheme may
/// contain a password too.
pub(in crate::cli) fn is_url(operand: &[u8]) -> bool {
    let scheme = operand.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-".contains(byte)).count();
    scheme > 0 && operand[scheme..].starts_with(b"://")
}

/// Parses a URL into a server and a database. Credentials in the URL override the `given` ones. Errors never quote the
/// URL.
pub(in crate::cli) fn parse(text: &str, given: Credentials) -> Result<(Node, Option<u16>), &'static str> {
    const FORM: &str = "the URL must be redis[s]://[USER:PASSWORD@]HOST[:PORT][/DB], with '/', '?', '#' and '%' in the password percent-encoded";
    let url = Url::parse(text).ok().filter(|url| url.query().is_none() && url.fragment().is_none()).ok_or(FORM)?;
    if !matches!(url.scheme(), "redis" | "rediss" | "valkey" | "valkeys") {
        return Err(FORM);
    }
    let address = format!("{}:{}", url.host_str().ok_or(FORM)?, url.port().unwrap_or(DEFAULT_PORT));
    let db =
        Some(url.path().trim_matches('/')).filter(|db| !db.is_empty()).map(str::parse).transpose().map_err(|_| FORM)?;
    let decoded = |part: &str| (!part.is_empty()).then(|| percent_decode_str(part).decode_utf8_lossy().into_owned());
    let (user, password) = match (decoded(url.username()), url.password().and_then(decoded).or(given.password)) {
        // As in redis-cli, a single word before the `@` is the password.
        (password, None) => (None, password),
        both => both,
    };
    let uses_tls = matches!(url.scheme(), "rediss" | "valkeys");
    if !uses_tls && (given.authority.is_some() || given.identity.is_some() || given.server_name.is_some()) {
        return Err("the TLS options of the source need a rediss:// URL");
    }
    // Omit the default user's name, because Redis 5 has no users.
    let user = user.filter(|name| name != "default");
    Ok((Node { address, credentials: Credentials { user, password, uses_tls, ..given } }, db))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_the_server_its_credentials_and_a_database() {
        for (text, expected) in [
            ("redis://host", ("host:6379", None, None, false, None)),
            ("REDISS://me:a%2Fb@c@[::1]:7/3", ("[::1]:7", Some("me"), Some("a/b@c"), true, Some(3))),
            ("redis://:secret@host/", ("host:6379", None, Some("secret"), false, None)),
            ("redis://secret@host", ("host:6379", None, Some("secret"), false, None)),
        ] {
            let (Node { address, credentials: it }, db) = parse(text, Credentials::default()).unwrap();
            assert_eq!((address.as_str(), it.user.as_deref(), it.password.as_deref(), it.uses_tls, db), expected);
        }
        for bad in [
            "redis+tls://:a@host",
            "redis://",
            "redis://host:x",
            "redis://host/x",
            "redis://me:1/2@host",
            "redis://me:1#2@host",
        ] {
            assert!(is_url(bad.as_bytes()) && parse(bad, Credentials::default()).is_err(), "{bad}");
        }
    }
}
