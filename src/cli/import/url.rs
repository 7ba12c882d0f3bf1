//! The server to copy from, as applications name it: a `redis://` or `rediss://` URL, or a .NET connection string.

use percent_encoding::percent_decode_str;
use reqwest::Url;

use crate::cli::{Credentials, Node};

const DEFAULT_PORT: u16 = 6379;
const FORM: &str = "the URL must be redis[s]://[USER:PASSWORD@]HOST[:PORT][/DB], with '/', '?', '#' and '%' in the password percent-encoded";
/// Options that mark an operand as a connection string of StackExchange.Redis.
const DOTNET_OPTIONS: [&str; 10] = [
    "password",
    "user",
    "ssl",
    "abortconnect",
    "defaultdatabase",
    "allowadmin",
    "connecttimeout",
    "connectretry",
    "synctimeout",
    "servicename",
];
/// Parts of the names of options that say which data to read or how to log in. Such an option cannot be ignored.
const DECISIVE: [&str; 5] = ["database", "pass", "auth", "sentinel", "host["];

/// Returns whether an operand names a server rather than a file. Anything like a URL counts, because a mistyped one may
/// contain a password too.
pub(in crate::cli) fn is_url(operand: &[u8]) -> bool {
    let text = String::from_utf8_lossy(operand).to_ascii_lowercase();
    let parts = || unquoted(&text).split([',', ';']).map(unquoted);
    let is_option = |part: &str| part.split_once('=').is_some_and(|(name, _)| DOTNET_OPTIONS.contains(&name.trim()));
    let has_options = text.contains([',', ';']) && text.contains('=');
    text.contains("://") || (has_options && parts().any(|part| is_option(part) || has_port(part)))
}

fn has_port(host: &str) -> bool {
    !host.contains('/') && host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Removes surrounding spaces and quotes, which a value copied from a `.env` file often has.
fn unquoted(text: &str) -> &str {
    let text = text.trim();
    ['"', '\''].iter().find_map(|&quote| text.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(text)
}

fn is_password_option(name: &str) -> bool {
    matches!(&*name.to_ascii_lowercase(), "password" | "pass" | "auth" | "auth[pass]" | "auth[password]")
}

/// A source while its URL or connection string is being parsed.
struct Source {
    address: String,
    credentials: Credentials,
    db: Option<u16>,
    /// The names of the options that only tune a client library.
    ignored: Vec<String>,
}

impl Source {
    fn of_url(text: &str, given: Credentials) -> Result<Self, &'static str> {
        let url = Url::parse(text).ok().filter(|url| url.fragment().is_none()).ok_or(FORM)?;
        if !matches!(url.scheme(), "redis" | "rediss" | "valkey" | "valkeys") {
            return Err(FORM);
        }
        let address = format!("{}:{}", url.host_str().ok_or(FORM)?, url.port().unwrap_or(DEFAULT_PORT));
        let db = Some(url.path().trim_matches('/')).filter(|db| !db.is_empty());
        let decoded =
            |part: &str| (!part.is_empty()).then(|| percent_decode_str(part).decode_utf8_lossy().into_owned());
        let has_query_password = url.query_pairs().any(|(name, _)| is_password_option(&name));
        // The parsed URL does not tell `user@` from `user:@`.
        let has_empty_password = text.split(['/', '?']).nth(2).is_some_and(|authority| authority.contains(":@"));
        let (user, password) = match (decoded(url.username()), url.password().and_then(decoded).or(given.password)) {
            // As in redis-cli, a single word before the `@` is the password, unless one is given in another way.
            (password, None) if !has_query_password && !has_empty_password => (None, password),
            both => both,
        };
        let uses_tls = matches!(url.scheme(), "rediss" | "valkeys");
        let credentials = Credentials { user, password, uses_tls, ..given };
        let db = db.map(str::parse).transpose().map_err(|_| FORM)?;
        let mut source = Self { address, credentials, db, ignored: Vec::new() };
        // Symfony passes a user and a password as the list `auth[]`.
        let mut listed =
            url.query_pairs().filter(|(name, _)| matches!(&**name, "auth[]" | "auth[0]" | "auth[1]")).count();
        for (name, value) in url.query_pairs() {
            let name = match &*name {
                "auth[]" | "auth[0]" if std::mem::take(&mut listed) > 1 => "user",
                "auth[]" | "auth[0]" | "auth[1]" => "password",
                other => other,
            };
            source.take_option(name, &value)?;
        }
        Ok(source)
    }

    fn of_connection_string(text: &str, credentials: Credentials) -> Result<Self, &'static str> {
        const FORM: &str = "a connection string must be HOST[:PORT],NAME=VALUE,...; use a URL if a value has a comma";
        let parts = || text.split(',').map(str::trim).filter(|part| !part.is_empty());
        // Further hosts are other nodes of the same cluster.
        let hosts = Vec::from_iter(parts().filter(|part| !part.contains('=')));
        let host = *hosts.first().filter(|host| !host.contains([';', '@'])).ok_or(FORM)?;
        // After an option, a word without a port may be the end of a password.
        let mut later = parts().skip_while(|part| !part.contains('=')).filter(|part| !part.contains('='));
        if hosts.len() > 1 && !later.all(has_port) {
            return Err(FORM);
        }
        let mut source = Self { address: host.to_owned(), credentials, db: None, ignored: Vec::new() };
        for (name, value) in parts().filter_map(|part| part.split_once('=')) {
            source.take_option(name.trim(), value.trim())?;
        }
        if !host.contains(':') || host.ends_with(']') {
            source.address += if source.credentials.uses_tls { ":6380" } else { ":6379" };
        }
        Ok(source)
    }

    /// Applies an option that says where or how to connect. Notes the others, which only tune a client library.
    fn take_option(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let (own, is) = (&mut self.credentials, |words: &[&str]| words.iter().any(|it| value.eq_ignore_ascii_case(it)));
        match name.to_ascii_lowercase().as_str() {
            "db" | "database" | "defaultdatabase" | "dbindex" | "db_index" | "select" => {
                let db = value.parse().map_err(|_| "the database must be a number")?;
                if self.db.replace(db).is_some_and(|other| other != db) {
                    return Err("the URL names two databases");
                }
            }
            "user" | "username" | "auth[user]" | "auth[username]" => {
                own.user = Some(value.to_owned()).filter(|it| !it.is_empty())
            }
            _ if is_password_option(name) => own.password = Some(value.to_owned()).filter(|it| !it.is_empty()),
            "scheme" if is(&["tls", "rediss"]) => own.uses_tls = true,
            "ssl" | "tls" | "usessl" | "use_ssl" | "usetls" | "use_tls" | "secure" => {
                own.uses_tls |= is(&["true", "1", "yes"])
            }
            "sslhost" => drop(own.server_name.get_or_insert_with(|| value.to_owned())),
            "ssl_ca_certs" | "ssl[cafile]" => drop(own.authority.get_or_insert_with(|| value.into())),
            "ssl_certfile" | "ssl_keyfile" | "ssl[local_cert]" if own.identity.is_none() => {
                return Err("pass the client certificate with --source-cert and --source-key");
            }
            "ssl_cert_reqs" => own.ignores_name |= is(&["none", "cert_none"]),
            "ssl_check_hostname" => own.ignores_name |= is(&["false", "0", "no"]),
            "servicename" | "sentinelmasterid" | "redis_sentinel" | "sentinel_master" | "master_name" => {
                return Err("name the master itself, not its Sentinels");
            }
            // An `@` means that the `?` was part of a password, whose beginning would be taken for the host.
            _ if name.contains('@') || value.contains('@') => return Err(FORM),
            other
                if other.starts_with("db")
                    || other.ends_with("db")
                    || DECISIVE.iter().any(|part| other.contains(part)) =>
            {
                return Err(
                    "an unknown option names a database, a login or more servers; use redis[s]://USER:PASSWORD@HOST:PORT/DB",
                );
            }
            // A word without a value may be the end of a password.
            _ => self.ignored.extend((!value.is_empty()).then(|| name.to_owned())),
        }
        Ok(())
    }
}

/// Parses an operand into a server, a database and the names of ignored options. A password in `text` overrides
/// `given`. Errors never quote `text`.
pub(in crate::cli) fn parse(text: &str, given: Credentials) -> Result<(Node, Option<u16>, Vec<String>), &'static str> {
    let text = unquoted(text);
    let is_connection_string = !text.split([',', '=']).next().is_some_and(|first| first.contains("://"));
    let Source { address, mut credentials, db, ignored } =
        if is_connection_string { Source::of_connection_string(text, given) } else { Source::of_url(text, given) }?;
    let Credentials { uses_tls, authority, identity, server_name, .. } = &credentials;
    if !uses_tls && (authority.is_some() || identity.is_some() || server_name.is_some()) {
        return Err("the TLS options of the source need a rediss:// URL");
    }
    // Always check the host name unless a CA file is given, because anyone can get a certificate from a public CA.
    credentials.ignores_name &= credentials.authority.is_some();
    // A `nopass` user logs in with any password. The default user needs no login then.
    if credentials.user.as_ref().is_some_and(|name| name != "default") {
        credentials.password.get_or_insert_default();
    }
    Ok((Node { address, credentials }, db, ignored))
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
            (
                " 'redis://me@host?db=2&family=0&password=a%26b' ",
                ("host:6379", Some("me"), Some("a&b"), false, Some(2)),
            ),
            ("\"rediss://host/1?ssl_cert_reqs=CERT_REQUIRED&db=1\"", ("host:6379", None, None, true, Some(1))),
            ("host,other,Password=a://b=,ssl=True,abortConnect=False", ("host:6380", None, Some("a://b="), true, None)),
            ("redis://me:@host?dbindex=5", ("host:6379", Some("me"), Some(""), false, Some(5))),
            ("redis://host?auth[]=me&auth[]=a", ("host:6379", Some("me"), Some("a"), false, None)),
            ("password=a,host:7,keepAlive=9", ("host:7", None, Some("a"), false, None)),
            ("[::1]:7, user=me, password=a, defaultDatabase=4", ("[::1]:7", Some("me"), Some("a"), false, Some(4))),
        ] {
            assert!(is_url(text.as_bytes()), "{text}");
            let (Node { address, credentials: it }, db, _) = parse(text, Credentials::default()).unwrap();
            assert_eq!((address.as_str(), it.user.as_deref(), it.password.as_deref(), it.uses_tls, db), expected);
        }
        for bad in [
            "redis+tls://:a@host",
            "redis://",
            "redis://host:x",
            "redis://host/x",
            "redis://me:1/2@host",
            "redis://me:1#2@host",
            "redis://me:1?2@host",
            "redis://host/1?db=2",
            "REDIS_URL=redis://:a@host",
            "host,password=a,b",
            "host;password=a",
            "password=a,b,host:7",
            "redis://host?db_number=2",
        ] {
            assert!(is_url(bad.as_bytes()) && parse(bad, Credentials::default()).is_err(), "{bad}");
        }
        assert!(!is_url(b"dump,version=2.rdb"));
    }

    #[test]
    fn a_name_goes_unchecked_only_with_a_private_authority() {
        let ignores = |text| parse(text, Credentials::default()).unwrap().0.credentials.ignores_name;
        assert!(!ignores("rediss://host?ssl_cert_reqs=none") && !ignores("rediss://host?ssl_ca_certs=ca.pem"));
        assert!(ignores("rediss://host?ssl_check_hostname=False&ssl_ca_certs=ca.pem"));
    }
}
