//! Compares the settings, keyspaces and users of a restore's target with those of the backup's source.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::{Details, Meta};
use crate::cli::AdminError;
use crate::cli::legacy::details_of;
use crate::cli::pipeline::Pipeline;
use crate::ordered::IntoTree;
use crate::resp::client::Value;
use crate::settings::is_removed;
use crate::types::text::{key, one_line};

pub(super) struct Differences {
    pub(super) lines: Vec<String>,
    /// The target evicts keys, and lacks a keyspace that protected some keys from eviction on the source.
    pub(super) endangers_keys: bool,
}

/// Compares settings and keyspaces. `restored` are the settings that the restore will set. `keyspaces` are the target's
/// TOML tables, separated by empty lines.
pub(super) fn compare(
    (meta, details): &(Meta, Option<Details>),
    restored: &[(String, String)],
    target: &mut Pipeline,
    keyspaces: &str,
) -> anyhow::Result<Differences> {
    let source = details.clone().map_or_else(|| details_of(meta), Ok)?;
    let (mut lines, mut unknown, mut policy) = (Vec::new(), 0, "noeviction".to_owned());
    for (name, theirs) in source.settings.iter().filter(|(name, value)| !is_removed(name, value)) {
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

    let theirs: BTreeSet<&str> = source.keyspaces.iter().map(|table| table.trim()).into_set();
    let own: BTreeSet<&str> = keyspaces.split("\n\n").map(str::trim).filter(|table| !table.is_empty()).into_set();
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

/// Parses an ACL file into the rules of each user.
fn rules_by_user(file: &[u8]) -> BTreeMap<&[u8], Vec<&[u8]>> {
    let users = file.split(|&byte| byte == b'\n').filter_map(|line| {
        let mut words = line.strip_prefix(b"user ")?.split(|&byte| byte == b' ');
        Some((words.next()?, words.collect()))
    });
    users.into_map()
}

/// Returns one line for each user that restoring the backup's ACL file would add, remove or change.
pub(super) fn compare_users(restored: &[u8], target: &mut Pipeline) -> Result<Vec<String>, AdminError> {
    const KEEP: &str = "--keep-users leaves the target's users as they are";
    let listed = match target.call(&[b"ACL", b"LIST"]) {
        Ok(Value::Array(lines)) => Vec::from_iter(lines.iter().map(Value::text)).join("\n"),
        Ok(_) | Err(AdminError::Refused { .. }) => {
            return Ok(vec![format!("the target's users cannot be read, and will all be replaced; {KEEP}")]);
        }
        Err(error) => return Err(error),
    };
    let (own, theirs) = (rules_by_user(listed.as_bytes()), rules_by_user(restored));
    let is_password = |rule: &&[u8]| rule.starts_with(b"#") || *rule == b"nopass";
    let is_open = |rules: &[&[u8]]| rules.contains(&&b"on"[..]) && rules.contains(&&b"nopass"[..]);
    let describe = |name: &&[u8]| {
        let change = match (own.get(name), theirs.get(name)) {
            (None, _) => "be added",
            (_, None) => "be removed",
            // A restore never removes the password of the target's default user.
            (Some(own), Some(theirs)) if *name == b"default" && is_open(theirs) && !is_open(own) => return None,
            (Some(own), Some(theirs)) => {
                let [own, theirs] =
                    [own, theirs].map(|rules| rules.iter().copied().partition::<Vec<_>, _>(is_password));
                match (own.0 == theirs.0, own.1 == theirs.1) {
                    (true, true) => return None,
                    (false, true) => "get the passwords of the backup",
                    (true, false) => "get the permissions of the backup",
                    (false, false) => "get the passwords and permissions of the backup",
                }
            }
        };
        Some(format!("user '{}' will {change}", key(name)))
    };
    let mut lines = Vec::from_iter(own.keys().chain(theirs.keys()).into_set().into_iter().filter_map(describe));
    lines.extend((!lines.is_empty()).then(|| KEEP.to_owned()));
    Ok(lines)
}
