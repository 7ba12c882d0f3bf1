//! The client filters of `CLIENT KILL` and `CLIENT LIST`: Redis's, and Valkey's additions.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::ordered::{IntoTree, VecMap};
use crate::server::commands::call::Call;
use crate::server::connection::clients::Client;
use crate::server::replies::lossy;
use crate::settings::Setting;
use crate::types::number::parse_i64;

/// The letters that a FLAGS filter accepts. Some of them never apply to a kvorum client.
const FLAG_LETTERS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";
const CAPABILITY_LETTERS: &[u8] = b"r";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Normal,
    Pubsub,
    /// Has sent SYNC or PSYNC.
    Replica,
    /// The `master` type, which no client has here.
    Other,
}

impl Class {
    fn of(client: &Client) -> Self {
        if client.replica.get().is_some() {
            Self::Replica
        } else if client.inbox.is_subscribed() {
            Self::Pubsub
        } else {
            Self::Normal
        }
    }

    fn named(name: &[u8]) -> Result<Self, CommandError> {
        match lossy(name).to_ascii_lowercase().as_str() {
            "normal" => Ok(Self::Normal),
            "pubsub" => Ok(Self::Pubsub),
            "replica" | "slave" => Ok(Self::Replica),
            "master" | "primary" => Ok(Self::Other),
            _ => Err(CommandError::Text(format!("ERR Unknown client type '{}'", lossy(name)))),
        }
    }
}

enum Test<'a> {
    Ids(BTreeSet<u64>),
    Class(Class),
    Address(&'a [u8]),
    LocalAddress(&'a [u8]),
    Ip(&'a [u8]),
    User(&'a [u8]),
    Name(&'a [u8]),
    Library(&'a [u8]),
    LibraryVersion(&'a [u8]),
    Db(i64),
    /// The client has all of these flags.
    Flags(BTreeSet<u8>),
    Capabilities(BTreeSet<u8>),
    MinAgeSeconds(i64),
    MinIdleSeconds(i64),
}

impl Test<'_> {
    fn passes(&self, client: &Client, now_ms: i64) -> bool {
        // An unset label does not match the empty string.
        let is_label = |label: &str, wanted: &[u8]| !label.is_empty() && label.as_bytes() == wanted;
        let has_all = |found: &str, wanted: &BTreeSet<u8>| wanted.iter().all(|it| found.as_bytes().contains(it));
        match self {
            Self::Ids(ids) => ids.contains(&client.id),
            Self::Class(class) => *class == Class::of(client),
            Self::Address(address) => client.peer.to_string().as_bytes() == *address,
            Self::LocalAddress(address) => client.local_address().as_bytes() == *address,
            Self::Ip(ip) => !client.peer.is_unix() && client.peer.ip().to_string().as_bytes() == *ip,
            Self::User(name) => client.login.lock().user == *name,
            Self::Name(name) => is_label(&client.labels.lock().name, name),
            Self::Library(name) => is_label(&client.labels.lock().library, name),
            Self::LibraryVersion(version) => is_label(&client.labels.lock().library_version, version),
            Self::Db(db) => i64::from(client.db.load(Relaxed)) == *db,
            Self::Flags(letters) => has_all(&client.flags(), letters),
            Self::Capabilities(letters) => has_all(client.capabilities(), letters),
            Self::MinAgeSeconds(seconds) => (now_ms - client.created_ms) / 1000 >= *seconds,
            Self::MinIdleSeconds(seconds) => (now_ms - client.active_ms.load(Relaxed)) / 1000 >= *seconds,
        }
    }
}

pub(in crate::server::commands) struct Filter<'a> {
    /// Keyed by option name, so that the last occurrence of an option wins. The flag is set for `NOT-` options.
    tests: VecMap<String, (Test<'a>, bool)>,
    own_id: u64,
    skips_own: bool,
}

impl<'a> Filter<'a> {
    /// Selects the client with this address, even if it is the caller.
    pub(in crate::server::commands) fn address(address: &'a [u8]) -> Self {
        Self { tests: [(String::new(), (Test::Address(address), false))].into(), own_id: 0, skips_own: false }
    }

    /// Parses the arguments after the subcommand. `skips_own` is the default for SKIPME.
    pub(in crate::server::commands) fn parse(call: &Call<'a>, skips_own: bool) -> Result<Self, CommandError> {
        let mut filter = Self { tests: VecMap::new(), own_id: call.session.client.id, skips_own };
        let mut args = call.args[2..].iter().copied().peekable();
        while let Some(option) = args.next() {
            let (option, value) = (lossy(option).to_ascii_lowercase(), args.next().ok_or(SYNTAX)?);
            let (name, is_negated) = option.strip_prefix("not-").map_or((option.as_str(), false), |name| (name, true));
            let test = match (name, is_negated) {
                ("skipme", false) if value.eq_ignore_ascii_case(b"yes") || value.eq_ignore_ascii_case(b"no") => {
                    filter.skips_own = value.eq_ignore_ascii_case(b"yes");
                    continue;
                }
                ("id", _) => {
                    let more = std::iter::from_fn(|| args.next_if(|arg| parse_i64(arg).is_some()));
                    Test::Ids(std::iter::once(value).chain(more).map(id).collect::<Result<Vec<_>, _>>()?.into_set())
                }
                ("type", _) => Test::Class(Class::named(value)?),
                ("addr", _) => Test::Address(value),
                ("laddr", _) => Test::LocalAddress(value),
                ("ip", _) => Test::Ip(value),
                ("user", _) if call.server.acl.users().get(value).is_some() => Test::User(value),
                ("user", _) => return Err(CommandError::Text(format!("ERR No such user '{}'", lossy(value)))),
                ("name", _) => Test::Name(value),
                ("lib-name", _) => Test::Library(value),
                ("lib-ver", _) => Test::LibraryVersion(value),
                ("db", _) => Test::Db(database(&option, value, call.server.settings.int(Setting::Databases))?),
                ("flags", _) => Test::Flags(letters(name, is_negated, value, FLAG_LETTERS)?),
                ("capa", _) => Test::Capabilities(letters(name, is_negated, value, CAPABILITY_LETTERS)?),
                ("maxage", false) => Test::MinAgeSeconds(seconds(name, value)?),
                ("idle", false) => Test::MinIdleSeconds(seconds(name, value)?),
                _ => return Err(SYNTAX),
            };
            filter.tests.insert(option, (test, is_negated));
        }
        Ok(filter)
    }

    pub(in crate::server::commands) fn fits(&self, client: &Client, now_ms: i64) -> bool {
        !(self.skips_own && client.id == self.own_id)
            && self.tests.values().all(|(test, is_negated)| test.passes(client, now_ms) != *is_negated)
    }
}

fn id(value: &[u8]) -> Result<u64, CommandError> {
    let id = parse_i64(value).filter(|&id| id > 0);
    id.map(i64::unsigned_abs).ok_or(CommandError::Static("ERR client-id should be greater than 0"))
}

fn integer(option: &str, value: &[u8]) -> Result<i64, CommandError> {
    parse_i64(value).ok_or_else(|| CommandError::Text(format!("ERR {option} is not an integer or out of range")))
}

fn seconds(option: &str, value: &[u8]) -> Result<i64, CommandError> {
    match integer(option, value)? {
        ..=0 => Err(CommandError::Text(format!("ERR {option} should be greater than 0"))),
        seconds => Ok(seconds),
    }
}

fn database(option: &str, value: &[u8], count: i64) -> Result<i64, CommandError> {
    let option = option.to_ascii_uppercase();
    match integer(&option, value)? {
        db if (0..count).contains(&db) => Ok(db),
        _ => Err(CommandError::Text(format!("ERR {option} number should be between 0 and {}", count - 1))),
    }
}

fn letters(name: &str, is_negated: bool, value: &[u8], known: &[u8]) -> Result<BTreeSet<u8>, CommandError> {
    if value.iter().all(|letter| known.contains(letter)) {
        return Ok(known.iter().copied().filter(|letter| value.contains(letter)).into_set());
    }
    let filter = if is_negated { format!("NOT-{}", name.to_ascii_uppercase()) } else { "provided".to_owned() };
    Err(CommandError::Text(format!("ERR Unknown {name} found in the {filter} filter: {}", lossy(value))))
}
