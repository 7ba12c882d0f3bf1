//! Code that the tools need only for the archives of earlier releases.

use crate::backup::{Details, Meta};
use crate::settings::{Group, SETTINGS, SettingSpec, Settings};
use crate::storage::KeyspaceRules;

/// Reconstructs the details for an archive of 0.5.0, which records neither keyspace policies nor per-node settings.
pub(super) fn details_of(meta: &Meta) -> anyhow::Result<Details> {
    let (rules, defaults) = (KeyspaceRules::decode(&meta.keyspaces)?, Settings::default());
    let mut settings = meta.settings.clone();
    // Such an archive never has the encoding settings, so their absence does not mean that they had their defaults.
    let is_archived = |spec: &SettingSpec| spec.cluster_wide && spec.group != Group::Encodings && !spec.sensitive;
    let is_default = |name: &str| meta.settings.iter().all(|(changed, _)| changed != name);
    let unchanged = SETTINGS.iter().filter(|spec| is_archived(spec) && is_default(spec.name));
    settings.extend(unchanged.map(|spec| (spec.name.to_owned(), defaults.get(spec.setting))));
    settings.push(("default-engine".to_owned(), rules.default_engine().to_string()));
    settings.push(("databases".to_owned(), meta.databases.to_string()));
    Ok(Details { settings, keyspaces: rules.tables(), ..Details::default() })
}
