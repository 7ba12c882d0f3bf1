//! Cluster-wide settings in the metadata of earlier releases.

use std::collections::BTreeMap;

use crate::cluster::metadata::state::ClusterState;
use crate::level::Level;
use crate::settings::{Setting, Settings, is_removed};

/// Returns the value that a cluster keeps because it was created before the setting existed, unless an operator has
/// chosen one. The default would open ports, or change the contents of RDB files.
pub(crate) fn kept_value(state: &ClusterState, own: &Settings, setting: Setting) -> Option<&'static str> {
    let kept = match setting {
        Setting::ClusterUseMemberPorts if !state.began_with_member_ports => "no",
        Setting::ClusterDataScope if !state.began_with_cluster_scope => "node",
        _ => return None,
    };
    let name = setting.spec().name;
    let is_shared = state.settings.get(name).is_some_and(|value| !is_removed(name, value));
    (!is_shared && !own.is_configured(setting)).then_some(kept)
}

/// Returns the metadata's settings without the values that no longer exist, and with each [`kept_value`].
pub(in crate::cluster) fn effective(state: &ClusterState, own: &Settings) -> BTreeMap<String, String> {
    let mut values = state.settings.clone();
    values.retain(|name, value| !is_removed(name, value));
    for setting in [Setting::ClusterUseMemberPorts, Setting::ClusterDataScope] {
        if let Some(kept) = kept_value(state, own, setting) {
            values.insert(setting.spec().name.to_owned(), kept.to_owned());
        }
    }
    values
}

/// Returns whether nodes of the last release may still apply `cross-shard-transactions no`. Splitting their only shard
/// would make them refuse requests with keys of several slots.
pub(in crate::cluster) fn forbids_transactions(state: &ClusterState) -> bool {
    let stored = state.settings.get(Setting::CrossShardTransactions.spec().name);
    state.level <= Level::LAST_RELEASE && stored.is_some_and(|value| value == "no")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_cluster_keeps_its_value_until_an_operator_chooses_one() {
        const NAME: &str = "cluster-data-scope";
        for (is_new, stored, configured, expected) in [
            (true, None, None, None),
            (true, Some("auto"), None, None),
            (true, Some("node"), None, Some("node")),
            (false, None, None, Some("node")),
            (false, Some("auto"), None, Some("node")),
            (false, Some("cluster"), None, Some("cluster")),
            (false, None, Some("cluster"), None),
        ] {
            let mut state = ClusterState { began_with_cluster_scope: is_new, ..ClusterState::default() };
            state.settings.extend(stored.map(|it| (NAME.to_owned(), it.to_owned())));
            let own = Settings::with(configured.map(|it| (NAME, it)).as_slice()).expect("valid");
            let found = effective(&state, &own).remove(NAME);
            assert_eq!(found.as_deref(), expected, "{is_new} {stored:?} {configured:?}");
        }
    }
}
