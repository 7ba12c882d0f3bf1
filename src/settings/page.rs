//! Generates `docs/reference/settings.md` from the settings table.
//!
//! It shows defaults as the table declares them, never as a [`Settings`](super::Settings) resolves them: the absolute
//! path of `dir` and the number of threads would differ between machines.

use super::bytes;
use super::spec::{Kind, SettingSpec, When, bounds};
use super::table::{SETTINGS, Setting};
use crate::ordered::ColdSort;

const PREFACE: &str = "\
# Settings

Generated from the settings table by `make docs`; do not edit.

Every setting is both a flag of `kvorum server` (`--maxmemory 1gb`) and a line of the
[configuration file](../operate/configuration.md), in Redis's format (`maxmemory 1gb`) or TOML (`maxmemory = \"1gb\"`). A file in
Redis's format has [Redis's defaults](../operate/configuration.md#defaults) for `dir`, `bind`, `appendonly` and `save`.

| column | meaning |
|---|---|
| values | A size is in bytes, or has a unit: `k`, `m` and `g` are powers of 1000, and `kb`, `mb` and `gb` powers of 1024. |
| CONFIG SET | Whether CONFIG SET changes the setting at run time. A *protected* setting also needs `enable-protected-configs`. |
| cluster-wide | Whether CONFIG SET on one node [changes it on all nodes](../operate/cluster.md#cluster-wide-settings). |

A setting marked † takes effect on all nodes, but CONFIG GET shows the new value only on the node where it was set.

";

const TABLE_HEAD: &str = "\
| setting | default | values | CONFIG SET | cluster-wide | description |
|---|---|---|---|---|---|
";

const IGNORED_PREFACE: &str = "
## Ignored Redis settings

kvorum accepts these settings and reports them in CONFIG GET, so that tools written for Redis keep working. They have no effect.
If you change one, a warning in the log names it.

";

/// Returns the text of `docs/reference/settings.md`: the active settings by topic, then the ignored ones.
pub fn settings_page() -> String {
    let (mut ignored, mut active): (Vec<&SettingSpec>, Vec<&SettingSpec>) =
        SETTINGS.iter().filter(|spec| !spec.hidden).partition(|spec| spec.compat);
    active.cold_sort_by_key(|spec| spec.group);
    let mut contents = String::new();
    let mut sections = String::new();
    for group in active.chunk_by(|one, other| one.group == other.group) {
        let title = group[0].group.heading();
        contents += &format!("- [{title}](#{})\n", title.to_lowercase().replace(' ', "-"));
        sections += &format!("\n## {title}\n\n{TABLE_HEAD}");
        sections.extend(group.iter().copied().map(row));
    }
    contents += "- [Ignored Redis settings](#ignored-redis-settings)\n";
    ignored.cold_sort_by_key(|spec| spec.name);
    let names: Vec<String> = ignored.into_iter().map(ignored_name).collect();
    let lines: Vec<String> = names.chunks(4).map(|line| line.join(", ")).collect();
    format!("{PREFACE}{contents}{sections}{IGNORED_PREFACE}{}.\n", lines.join(",\n"))
}

fn row(spec: &SettingSpec) -> String {
    let default = if spec.default.is_empty() { "empty".to_owned() } else { format!("`{}`", spec.default) };
    let config_set = match spec.when {
        When::StartOnly => "no",
        When::Runtime if spec.protected => "protected",
        When::Runtime => "yes",
    };
    let cluster_wide = match spec.setting {
        // The password is replicated as part of the users, not as a setting.
        Setting::Requirepass => "yes †",
        _ if spec.cluster_wide => "yes",
        _ => "no",
    };
    let aliases: String = spec.aliases.iter().map(|alias| format!(" Alias: `{alias}`.")).collect();
    let (name, values, doc) = (spec.name, values(spec), spec.doc);
    format!("| `{name}` | {default} | {values} | {config_set} | {cluster_wide} | {doc}{aliases} |\n")
}

/// A shorter form of [`SettingSpec::allowed`]: the preface explains the units once.
fn values(spec: &SettingSpec) -> String {
    match spec.kind {
        Kind::Bool => "`yes`, `no`".to_owned(),
        Kind::Enum(words) => format!("`{}`", words.join("`, `")),
        Kind::Bytes { min, max } => format!("a size {}", bounds(min, max, bytes::format)),
        Kind::Int { .. } | Kind::BytesOrPercent | Kind::String | Kind::Special { .. } => spec.allowed(),
    }
}

fn ignored_name(spec: &SettingSpec) -> String {
    let note = if spec.setting == Setting::Replicaof { " (only `no one`)" } else { "" };
    format!("`{}`{note}", spec.names().collect::<Vec<_>>().join("` or `"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_setting_is_listed() {
        let page = settings_page();
        for spec in SETTINGS.iter().filter(|spec| !spec.hidden) {
            assert!(spec.names().all(|name| page.contains(&format!("`{name}`"))), "{}", spec.name);
            assert_eq!(page.contains(&format!("\n| `{}` |", spec.name)), !spec.compat, "{}", spec.name);
            assert!(!spec.doc.contains('|'), "a bar would end the table cell of {}", spec.name);
        }
    }

    #[test]
    fn defaults_do_not_depend_on_the_machine() {
        assert!(row(Setting::Dir.spec()).starts_with("| `dir` | `kvorum-data` |"));
        assert!(row(Setting::IoThreads.spec()).starts_with("| `io-threads` | `0` |"));
    }
}
