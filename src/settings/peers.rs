//! The syntax of `cluster-peers`.

use std::net::Ipv6Addr;

const PEERS_MAX: usize = 1024;
/// Maximum length of a DNS host name.
const HOST_MAX_BYTES: usize = 255;

/// Splits `HOST`, `HOST:PORT`, `IPV6` or `[IPV6]:PORT` into host and port.
pub(crate) fn split(entry: &str) -> Option<(&str, Option<u16>)> {
    let is_ipv6 = |host: &&str| host.parse::<Ipv6Addr>().is_ok();
    if is_ipv6(&entry) {
        return Some((entry, None));
    }
    let (host, port) = match entry.rsplit_once(':').filter(|_| !entry.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port != 0)?)),
        None => (entry, None),
    };
    let is_name = (1..=HOST_MAX_BYTES).contains(&host.len())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let host = if is_name { host } else { host.strip_prefix('[')?.strip_suffix(']').filter(is_ipv6)? };
    Some((host, port))
}

/// Validates the list, and returns it in lower case, separated by single spaces. Commas are accepted as separators too.
pub(super) fn canonical(_current: &str, asked: &str) -> Result<String, String> {
    let asked = asked.to_ascii_lowercase().replace(',', " ");
    let entries: Vec<&str> = asked.split_whitespace().collect();
    if entries.len() > PEERS_MAX {
        return Err(format!("more than {PEERS_MAX} peers"));
    }
    for (at, entry) in entries.iter().enumerate() {
        if split(entry).is_none() {
            return Err(format!("'{entry}' is not an address"));
        }
        if entries[..at].contains(entry) {
            return Err(format!("'{entry}' is listed twice"));
        }
    }
    Ok(entries.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_hosts_with_optional_ports() {
        assert_eq!(split("db-0.db"), Some(("db-0.db", None)));
        assert_eq!(split("10.0.0.1:16379"), Some(("10.0.0.1", Some(16379))));
        assert_eq!([split("::1"), split("[::1]")], [Some(("::1", None)); 2]);
        assert_eq!(split("[::1]:7"), Some(("::1", Some(7))));
        for bad in ["a:", ":1", "a:0", "a:65536", "[a]:1", "redis://a", "a:1:2"] {
            assert_eq!(split(bad), None, "{bad}");
        }
        assert_eq!(canonical("", "A,b:1\r\n c,").as_deref(), Ok("a b:1 c"));
        assert!(canonical("", "a b A").is_err_and(|why| why.contains("twice")));
    }
}
