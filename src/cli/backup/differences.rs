//! The settings and keyspaces in which a restore's target differs from the source of the backup.

use std::collections::BTreeSet;

use crate::backup::{Details, Meta};
use crate::cli::pipeline::Pipeline;
use crate::settings::Settings;
use crate::storage::KeyspaceRules;
use crate::types::text::one_line;

/// The result of a comparison.
pub(super) struct Differences {
    /// What to print.
    pub(super) lines: Vec<String>,
    /// The target will evict keys, and lacks a keyspace that protected some from that.
    pub(super) endangers_keys: bool,
}

/// What an archive of 0.5.0 tells of its source. It lacks the policies of keyspaces, and the settings of single nodes.
fn details_of(meta: &Meta) -> anyhow::Result<Details> {
    let (rules, defaults) = (KeyspaceRules::decode(&meta.keyspaces)?, Settings::default());
    let mut settings = meta.settings.clone();
    let is_default = |name: &str| meta.settings.iter().all(|(changed, _)| changed != name);
    let unchanged =
        crate::settings::SETTINGS.iter().filter(|it| it.cluster_wide && !it.sensitive && is_default(it.name));
    settings.extend(unchanged.map(|spec| (spec.name.to_owned(), defaults.get(spec.setting))));
    settings.push(("default-engine".to_owned(), rules.default_engine().to_string()));
    settings.push(("databases".to_owned(), meta.databases.to_string()));
    Ok(Details { settings, keyspaces: rules.tables(), ..Details::default() })
}

/// `restored` are the settings that the restore will set. `keyspaces` are the target's tables, with empty lines between them.
pub(super) fn compare(
    (meta, details): &(Meta, Option<Details>),
    restored: &[(String, String)],
    target: &mut Pipeline,
    keyspaces: &str,
) -> anyhow::Result<Differences> {
    let source = details.clone().map_or_else(|| details_of(meta), Ok)?;
    let (mut lines, mut unknown, mut policy) = (Vec::new(), 0, "noeviction".to_owned());
    for (name, theirs) in &source.settings {
        let (own, is_restored) = (target.setting(name)?, restored.iter().any(|(it, _)| it == name));
        let Some(own) = own else {
            unknown += 1;
            continue;
        };
        if name == "maxmemory-policy" {
            policy.clone_from(if is_restored { theirs } else { &own });
        }
        if own != *theirs && is_restored {
            lines.push(one_line(format_args!("{name} will change from '{own}' to '{theirs}'")).to_string());
        } else if own != *theirs {
            lines.push(one_line(format_args!("{name} stays '{own}'; the source had '{theirs}'")).to_string());
        }
    }
    lines.extend((unknown > 0).then(|| format!("{unknown} of the target's settings cannot be read, and may differ")));

    let theirs: BTreeSet<&str> = source.keyspaces.iter().map(|table| table.trim()).collect();
    let own: BTreeSet<&str> = keyspaces.split("\n\n").map(str::trim).filter(|table| !table.is_empty()).collect();
    lines
        .extend(theirs.difference(&own).map(|table| format!("the target lacks this keyspace of the source:\n{table}")));
    lines.extend(own.difference(&theirs).map(|table| format!("only the target has this keyspace:\n{table}")));
    if details.is_none() && !theirs.is_empty() {
        lines.push(
            "an archive of 0.5.0 lacks the policies and limits of keyspaces; take them from the source".to_owned(),
        );
    }
    let protects = |table: &&str| {
        let is_milder =
            |own: &str| own.starts_with("noeviction") || (own.starts_with("volatile") && policy.starts_with("allkeys"));
        if details.is_none() {
            return !own.iter().any(|it| it.starts_with(table));
        }
        !table.contains("\nengine = \"hash\"")
            || table.split_once("\nmaxmemory-policy = \"").is_some_and(|(_, own)| is_milder(own))
    };
    Ok(Differences { lines, endangers_keys: policy != "noeviction" && theirs.difference(&own).any(protects) })
}
