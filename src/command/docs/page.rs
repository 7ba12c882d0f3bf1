//! Generates `docs/reference/commands.md` from the command table.

use super::help::usage;
use crate::command::spec::{CommandSpec, Group};
use crate::command::table;
use crate::ordered::ColdSort;

const PREFACE: &str = "\
# Commands

Generated from the command table by `make docs`; do not edit.

This page lists every command and subcommand. [Compatibility](compatibility.md) describes the differences from Redis and the
[commands that only kvorum has](compatibility.md#commands-that-only-kvorum-has). See also
[range queries](../operate/engines.md#range-queries) for the bounds of KEYRANGE and KEYCOUNT, and
[read consistency](../develop/guarantees.md#read-consistency) for CLIENT READ-POLICY.

| notation | meaning |
|---|---|
| `<name>` | a value that you supply |
| `[A]` | optional |
| `(A\\|B)` | one of the alternatives |
| `...` | the preceding part may be repeated |
| N, M, K, L | as in Redis's documentation: the number of keys, elements or bytes that a command names, compares or returns |
| n | the size of the value at the key, in elements or, for a string, in bytes |

A cost applies to all three [engines](../operate/engines.md) unless it names them. `hash` finds a key, a hash field or a set member in O(1).
`lsm` and `btree` store each key, element, page of a [long string](../operate/engines.md#long-strings), and node of a list or sorted set
as one row, and their costs count the rows read or written. Each row takes O(log R) in an engine with R rows; this factor is omitted.
A write is logged as the command itself, however much data it changes.

";

const ENGINES: [&str; 3] = ["hash", "lsm", "btree"];

/// Costs that differ from the declared complexity, in the order of [`ENGINES`]. An empty string repeats the previous
/// engine's cost or, for the first engine, the declared complexity.
const EXCEPTIONS: &[(&str, [&str; 3])] = &[
    // COPY takes linear time on every engine. The disk engines rename or delete a value by changing one row, and sweep
    // its other rows later.
    ("COPY", ["O(n)", "", ""]),
    ("RENAME", ["O(1), plus DEL of the overwritten value", "O(1)", ""]),
    ("DEL", ["O(N+n)", "O(N)", ""]),
    ("UNLINK", ["O(N+n)", "O(N)", ""]),
    // On disk, a list is a tree with element counts, and these commands follow one path from its root to a leaf.
    ("LINDEX", ["O(n), one step per 8 KiB", "O(log(n))", ""]),
    ("LSET", ["O(n), one step per 8 KiB", "O(log(n))", ""]),
    ("LPUSH", ["O(N)", "O(N+log(n))", ""]),
    ("RPUSH", ["O(N)", "O(N+log(n))", ""]),
    ("LPOP", ["O(N)", "O(N+log(n))", ""]),
    ("RPOP", ["O(N)", "O(N+log(n))", ""]),
    ("LRANGE", ["O(N), plus LINDEX to find the first", "O(N+log(n))", ""]),
    // Only `btree` keeps keys in order.
    ("KEYS", ["O(N) for all keys", "", "O(N) for the keys with the pattern's prefix"]),
    (
        "SCAN",
        [
            "O(COUNT) per call",
            "",
            "O(COUNT) per call; [skips keys](../operate/engines.md#scanning-a-prefix) outside the MATCH prefix",
        ],
    ),
    ("KEYCOUNT", ["not supported", "not supported", "O(N) for the keys in the range"]),
    ("KEYRANGE", ["not supported", "not supported", "O(N) for the keys returned"]),
];

/// Returns the text of `docs/reference/commands.md`: every command and subcommand, by group.
pub fn commands_page() -> String {
    let mut specs: Vec<&CommandSpec> = table::all().collect();
    specs.cold_sort_by_key(|spec| (heading(spec.group), spec.name));
    let mut contents = String::new();
    let mut sections = String::new();
    for group in specs.chunk_by(|one, other| one.group == other.group) {
        let title = heading(group[0].group);
        let anchor = title.to_lowercase().replace(' ', "-").replace('/', "");
        contents += &format!("- [{title}](#{anchor})\n");
        sections += &format!("\n## {title}\n\n| syntax | summary | cost |\n|---|---|---|\n");
        sections.extend(group.iter().copied().flat_map(rows));
    }
    format!("{PREFACE}{contents}{sections}")
}

fn heading(group: Group) -> &'static str {
    match group {
        Group::Bitmap => "Bitmaps",
        Group::Cluster => "Cluster",
        Group::Connection => "Connection",
        Group::Extension(id) => id.identity().title,
        Group::Generic => "Keys",
        Group::Geo => "Geospatial indexes",
        Group::Hash => "Hashes",
        Group::Hyperloglog => "HyperLogLog",
        Group::List => "Lists",
        Group::Pubsub => "Pub/sub",
        Group::Scripting => "Scripts and functions",
        Group::Search => "Search",
        Group::Server => "Server",
        Group::SortedSet => "Sorted sets",
        Group::Stream => "Streams",
        Group::Set => "Sets",
        Group::String => "Strings",
        Group::Transactions => "Transactions",
    }
}

/// Returns the table row of a command, followed by those of its subcommands.
fn rows(spec: &CommandSpec) -> Vec<String> {
    let summary = match spec.deprecated {
        // Redis's deprecation notes prefix a code span with `!` if it is not a command name.
        Some(deprecated) => {
            format!("{} Deprecated in favor of {}.", spec.summary, deprecated.replaced_by.replace("`!", "`"))
        }
        None => spec.summary.to_owned(),
    };
    let needs_subcommand = !spec.subcommands.is_empty() && !spec.arity.accepts(1);
    let mut rows = vec![if needs_subcommand {
        row(&format!("{} <subcommand>", spec.name), &summary, "")
    } else {
        row(&format!("{}{}", spec.name, usage(spec.args)), &summary, &cost(spec.name, spec.complexity))
    }];
    let mut subcommands: Vec<_> = spec.subcommands.iter().collect();
    subcommands.cold_sort_by_key(|subcommand| subcommand.name);
    for subcommand in subcommands {
        let name = format!("{} {}", spec.name, subcommand.name);
        let syntax = format!("{name}{}", usage(subcommand.args));
        rows.push(row(&syntax, subcommand.summary, &cost(&name, subcommand.complexity)));
    }
    rows
}

fn row(syntax: &str, summary: &str, cost: &str) -> String {
    // Escape `|`, which ends a cell even in a code span, and `*`, which starts emphasis.
    format!("| `{}` | {summary} | {} |\n", syntax.replace('|', "\\|"), cost.replace('*', "\\*"))
}

/// Returns the declared complexity or, if the engines differ, one line per distinct cost.
fn cost(name: &str, declared: &str) -> String {
    let Some((_, costs)) = EXCEPTIONS.iter().find(|(other, _)| *other == name) else { return declared.to_owned() };
    let mut lines: Vec<(Vec<&str>, &str)> = Vec::new();
    for (engine, &cost) in ENGINES.into_iter().zip(costs) {
        match lines.last_mut() {
            Some((engines, last)) if cost.is_empty() || cost == *last => engines.push(engine),
            _ => lines.push((vec![engine], if cost.is_empty() { declared } else { cost })),
        }
    }
    if let [(_, cost)] = lines.as_slice() {
        return (*cost).to_owned();
    }
    let lines: Vec<String> = lines.iter().map(|(engines, cost)| format!("{}: {cost}", engines.join(", "))).collect();
    lines.join("<br>")
}

#[cfg(test)]
mod costs;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_are_of_commands() {
        for (name, _) in EXCEPTIONS {
            assert!(table::find(name.as_bytes()).is_some(), "{name}");
        }
    }

    #[test]
    fn engines_are_named_only_where_they_differ() {
        assert_eq!(cost("GET", "O(1)"), "O(1)");
        assert_eq!(cost("COPY", "O(N)"), "O(n)");
        assert_eq!(cost("DEL", "O(N)"), "hash: O(N+n)<br>lsm, btree: O(N)");
        assert!(cost("KEYRANGE", "O(N)").starts_with("hash, lsm: not supported<br>btree: "));
    }

    #[test]
    fn syntax_is_complete() {
        let page = commands_page();
        for syntax in [
            "`KEYRANGE <start> <end> [LIMIT <count>] [REV] [WITHVALUES]`",
            r"`CLIENT READ-POLICY [LEASE\|READ-INDEX\|FOLLOWER\|STALE\|DEFAULT]`",
            "[KEYS <key> [<key> ...]]",
            "[PREFIX <prefix> [PREFIX <prefix> ...]]",
        ] {
            assert!(page.contains(syntax), "{syntax}");
        }
    }
}
