//! Command and category names that older builds reject. Most come from Redis and Valkey ACL files.
//!
//! A rule may use these names whether or not kvorum has them. A name that kvorum lacks matches nothing.

/// Names that every build accepts.
const ALWAYS_ACCEPTED: [&str; 2] = ["failover", "restore-asking"];

/// Subcommands that builds before feature level 6 reject.
pub(super) const OF_LEVEL_6: [&[u8]; 3] = [b"backup|release", b"backup|takeover", b"client|ordered"];
/// Subcommands that builds before feature level 8 reject.
pub(super) const OF_LEVEL_8: [&[u8]; 1] = [b"backup|unfence"];

/// The categories, and below them the commands, that come from Redis 8 with its bundled modules and from Valkey 9.
const CATEGORIES: &str = "@array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk @vectorset";
const COMMANDS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset \
    arnext arop arring arscan arseek arset client|capa client|import-source cluster|cancelslotmigrations \
    cluster|flushslot cluster|getslotmigrations cluster|migrateslots cluster|migration cluster|syncslots clusterscan \
    script|show sentinel sflush trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem \
    vsetattr vsim xcfgset xidmprecord xnack";
/// The prefixes of the commands of Redis's bundled modules, such as `json` in `json.get`.
const MODULE_PREFIXES: &str = "_ft bf cf cms ft json search tdigest timeseries topk ts";

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

/// Returns whether a lower-case name is a Redis or Valkey name that builds before feature level 5 reject.
pub(super) fn is_newer(name: &[u8]) -> bool {
    let name = str::from_utf8(name).unwrap_or_default();
    let is_of_module = name.split_once('.').is_some_and(|(prefix, command)| {
        is_listed(MODULE_PREFIXES, prefix)
            && !command.is_empty()
            && command.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_|".contains(&byte))
    });
    is_of_module || is_listed(CATEGORIES, name) || is_listed(COMMANDS, name)
}

/// Returns whether every build accepts a lower-case name, even a build that lacks the command.
pub(super) fn is_always_accepted(name: &[u8]) -> bool {
    ALWAYS_ACCEPTED.iter().any(|accepted| accepted.as_bytes() == name)
}
