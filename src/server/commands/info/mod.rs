//! `INFO`: sections of `field:value` lines, with the field names that Redis tools read.
//!
//! Fields for features that kvorum lacks are 0, so that tools still find them. kvorum's own additions include the field
//! `kvorum_version` and the sections `raft`, `engines`, `scrub`, `backup`, `problems` and `shards`.

mod average_ttl;
mod counters;
mod data;
pub(in crate::server) mod key_counts;
mod key_sizes;
mod keyspace;
mod process;
mod scrub;

use std::fmt::{Arguments, Display, Write as _};
use std::sync::Arc;

use super::call::{Call, Executed, late_error};
use crate::resp::Reply;
use crate::runtime;
use crate::server::Server;
use crate::shard::Shard;
use crate::stats::problems::Problems;
use crate::types::ShardId;
use crate::types::text::one_line;

const USUAL_REPLY_BYTES: usize = 8 * 1024;

/// An INFO section. `default` is whether INFO without arguments includes it.
struct Section {
    name: &'static str,
    default: bool,
    write: fn(&mut Writer, &Server),
}

const fn section(name: &'static str, default: bool, write: fn(&mut Writer, &Server)) -> Section {
    Section { name, default, write }
}

/// The sections in reply order, except `keysizes`, which `info` appends.
const SECTIONS: &[Section] = &[
    section("server", true, process::server),
    section("tls", true, process::tls),
    section("clients", true, process::clients),
    section("memory", true, process::memory),
    section("persistence", true, data::persistence),
    section("stats", true, counters::stats),
    section("replication", true, data::replication),
    section("cpu", true, process::cpu),
    section("modules", true, |out, _| modules(out)),
    section("commandstats", false, counters::commandstats),
    section("errorstats", true, counters::errorstats),
    section("latencystats", false, counters::latencystats),
    section("cluster", true, data::cluster),
    section("keyspace", true, keyspace::keyspace),
    section("raft", true, data::raft),
    section("engines", true, data::engines),
    section("scrub", true, scrub::scrub),
    section("backup", true, backup),
    section("search", true, search),
    section("problems", true, |out, server| problems(out, "node", &server.local_problems())),
    section("shards", true, data::shards),
];

fn modules(out: &mut Writer) {
    out.title("Modules");
    for (name, version) in super::misc::modules() {
        out.field("module", format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"));
    }
}

fn search(out: &mut Writer, server: &Server) {
    out.title("Search");
    server.search_figures().into_iter().for_each(|(name, _, value)| out.field(name, value));
}

/// Writes only the codes and counts of the problems, because users who may not run CLUSTER STATUS may run INFO.
fn problems(out: &mut Writer, scope: &str, problems: &Problems) {
    out.title("Problems");
    out.field("problems_scope", scope);
    out.field("problems", problems.counts().map(|(_, count)| count).sum::<usize>());
    for (number, (code, count)) in problems.counts().filter(|&(_, count)| count > 0).enumerate() {
        let (code, severity) = (code.name(), problems.severity_of(code).name());
        out.field(format_args!("problem{number}"), format_args!("code={code},severity={severity},count={count}"));
    }
}

/// Collects the problems of all nodes. Only `INFO problems` without other sections does this, so that other INFO
/// requests do not wait long for an unresponsive node.
fn problems_of_cluster(call: &Call<'_>) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move {
        let (mut writer, mut out) = (Writer::default(), Vec::new());
        problems(&mut writer, "cluster", &server.all_problems().await);
        Reply::new(&mut out, protocol).verbatim("txt", writer.text.as_bytes());
        out.into()
    })))
}

#[derive(Default)]
struct Writer {
    text: String,
    /// The shards to report to a client that sums the key counts of all primaries. `None` for other clients.
    own_shards: Option<Vec<ShardId>>,
    /// Whether to report TLS ports.
    is_tls: bool,
    presents_as_cluster: bool,
}

impl Writer {
    /// Returns the replicas whose keys are reported.
    fn shards(&self, server: &Server) -> Vec<Arc<Shard>> {
        server.router().shards().filter(|shard| self.describes(shard)).cloned().collect()
    }

    fn describes(&self, shard: &Shard) -> bool {
        self.own_shards.as_ref().is_none_or(|own| shard.is_leader() || own.contains(&shard.id()))
    }

    fn title(&mut self, title: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.text.extend(["# ", title, "\r\n"]);
    }

    /// Writes one line, escaping control characters in the name and the value.
    fn field(&mut self, name: impl Name, value: impl Display) {
        name.push_to(&mut self.text);
        self.text.push(':');
        push_escaped(&mut self.text, &value);
        self.text.push_str("\r\n");
    }

    /// Writes 0 for each of these fields, which have no equivalent in kvorum.
    fn zeros(&mut self, names: &[&'static str]) {
        self.text.extend(names.iter().flat_map(|&name| [name, ":0\r\n"]));
    }
}

/// The name of a field. Most are constants, which need neither formatting nor escaping.
trait Name {
    fn push_to(self, text: &mut String);
}

impl Name for &'static str {
    fn push_to(self, text: &mut String) {
        text.push_str(self);
    }
}

impl Name for Arguments<'_> {
    fn push_to(self, text: &mut String) {
        push_escaped(text, &self);
    }
}

fn push_escaped(text: &mut String, value: &dyn Display) {
    let start = text.len();
    let _ = write!(text, "{value}");
    // Few values need escaping, and checking bytes is far cheaper than writing every piece through `one_line`.
    if !text.as_bytes()[start..].iter().all(|byte| matches!(byte, b' '..=b'~')) {
        let plain = text.split_off(start);
        let _ = write!(text, "{}", one_line(plain));
    }
}

/// Without a `backup-url` the section has only its first field.
fn backup(out: &mut Writer, server: &Server) {
    let status = server.backup_status();
    out.title("Backup");
    // Omit the fields that may reveal the backup location, because users who may not run BACKUP STATUS may run INFO.
    let is_public =
        |name: &str| !matches!(name, "url" | "last_failure" | "storage_error" | "gap_reason" | "retention_error");
    let fields = status.fields().into_iter().filter(|(name, _)| is_public(name));
    let fields = fields.chain([("storage_failing", u8::from(status.storage_error.is_some()).to_string())]);
    for (name, value) in fields.take(if status.is_enabled { usize::MAX } else { 1 }) {
        out.field(format_args!("backup_{name}"), value);
    }
}

/// `INFO [section …]`
pub(super) fn info(call: &mut Call<'_>) -> Executed {
    if call.args.len() == 2 && call.is_word(1, "problems") && call.server.cluster.is_some() {
        return problems_of_cluster(call);
    }
    let wanted = Wanted::parse(&call.args[1..]);
    let mut writer = Writer {
        text: String::with_capacity(USUAL_REPLY_BYTES),
        own_shards: call.server.redirects(call.session).then(|| call.server.own_shards()),
        is_tls: call.server.is_tls_client(&call.session.client),
        presents_as_cluster: call.server.presents_as_cluster(call.session),
    };
    for section in SECTIONS.iter().filter(|section| wanted.includes(section)) {
        (section.write)(&mut writer, call.server);
    }
    if !wanted.names.iter().any(|name| name.eq_ignore_ascii_case(b"keysizes")) {
        return call.text(&writer.text);
    }
    let (walker, protocol) = (Arc::clone(call.server), call.session.protocol);
    let walk = move || key_sizes::key_sizes(&mut writer, &walker).map(|()| writer.text);
    Ok(Some(Box::pin(async move {
        let failed = |error: &dyn Display| late_error(protocol, &format!("ERR reading keys failed: {error}"));
        match runtime::run_blocking(walk).await {
            Ok(Ok(text)) => {
                let mut out = Vec::new();
                Reply::new(&mut out, protocol).verbatim("txt", text.as_bytes());
                out.into()
            }
            Ok(Err(error)) => failed(&error),
            Err(error) => failed(&error),
        }
    })))
}

struct Wanted<'a> {
    all: bool,
    default: bool,
    names: &'a [&'a [u8]],
}

impl<'a> Wanted<'a> {
    fn parse(names: &'a [&'a [u8]]) -> Self {
        let has = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
        Self { all: has("all") || has("everything"), default: names.is_empty() || has("default"), names }
    }

    fn includes(&self, section: &Section) -> bool {
        let named = |name: &[u8]| {
            name.eq_ignore_ascii_case(section.name.as_bytes())
                || (section.name == "modules" && name.eq_ignore_ascii_case(b"module_list"))
        };
        self.all || (self.default && section.default) || self.names.iter().any(|name| named(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sections(line: &str) -> Vec<&'static str> {
        let names: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
        let wanted = Wanted::parse(&names);
        SECTIONS.iter().filter(|section| wanted.includes(section)).map(|section| section.name).collect()
    }

    #[test]
    fn sections_are_chosen_as_in_redis() {
        assert_eq!(sections("").len(), SECTIONS.len() - 2);
        assert_eq!(sections("default"), sections(""));
        assert_eq!(sections("everything").len(), SECTIONS.len());
        assert_eq!(sections("cpu all").len(), SECTIONS.len());
        assert_eq!(sections("cpu sentinel"), ["cpu"]);
        assert_eq!(sections("commandSTATS"), ["commandstats"]);
        assert_eq!(sections("cpu default"), sections(""));
        assert_eq!(sections("module_list keyspace"), ["modules", "keyspace"]);
        assert!(sections("sentinel").is_empty());
    }

    #[test]
    fn a_field_stays_on_its_line() {
        let mut writer = Writer::default();
        writer.field("a", "é ~");
        writer.field(format_args!("b\n"), "1\r\n# c");
        writer.field("d", "\u{7f}");
        writer.field("e", "\u{2028}");
        assert_eq!(writer.text, "a:é ~\r\nb\\n:1\\r\\n# c\r\nd:\\u007f\r\ne:\\u2028\r\n");
    }

    #[test]
    fn sections_are_apart() {
        let mut writer = Writer::default();
        writer.title("One");
        writer.field("a", 1);
        writer.title("Two");
        writer.zeros(&["b"]);
        assert_eq!(writer.text, "# One\r\na:1\r\n\r\n# Two\r\nb:0\r\n");
    }
}
