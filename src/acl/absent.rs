//! Command and category names from Redis and Valkey that rules may use although kvorum lacks them, so that their ACL
//! files load. Such a name matches nothing. Stored rules contain these names, so all of them must keep parsing.

/// The categories, and below them the commands, that come from Redis 8 with its bundled modules and from Valkey 9.
const CATEGORIES: &str = "@array @cms @cuckoo @tdigest @timeseries @topk @vectorset";
const COMMANDS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
    armset arnext arop arring arscan arseek arset client|import-source cluster|cancelslotmigrations cluster|flushslot \
    cluster|getslotmigrations cluster|migrateslots cluster|migration cluster|syncslots clusterscan script|show sflush \
    trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim";
/// The prefixes of the commands of Redis's bundled modules, such as `json` in `json.get`.
const MODULE_PREFIXES: &str = "_ft bf cf cms ft json search tdigest timeseries topk ts";

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

/// Returns whether a lower-case name is accepted even if kvorum has no such command or category.
pub(super) fn is_accepted(name: &[u8]) -> bool {
    let name = str::from_utf8(name).unwrap_or_default();
    let is_of_module = name.split_once('.').is_some_and(|(prefix, command)| {
        is_listed(MODULE_PREFIXES, prefix)
            && !command.is_empty()
            && command.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_|".contains(&byte))
    });
    is_of_module || is_listed(CATEGORIES, name) || is_listed(COMMANDS, name)
}
