//! Values that earlier releases accepted. A configuration that has one is refused with its remedy. In a cluster's
//! metadata or a backup, it is ignored.

use super::table::Setting;

pub(super) fn remedy(setting: Setting, value: &str) -> Option<&'static str> {
    let is = |removed: &str| value.eq_ignore_ascii_case(removed);
    match setting {
        Setting::CrossShardTransactions if is("no") => Some(
            "requests across shards are always atomic; remove the setting, and for speed use 'multi-key-commands split' \
             and 'ordered-pipelines no'",
        ),
        Setting::ClusterDataScope | Setting::ClusterUseMemberPorts if is("auto") => {
            Some("'auto' no longer exists; remove the setting, which has the same effect")
        }
        Setting::MaxFeatureLevel if ["5", "6", "7"].contains(&value) => Some(
            "this version can hold only level 8, that of 0.8.0; to keep the way back to an earlier version open, \
             upgrade to 0.8.0 first",
        ),
        _ => None,
    }
}

pub(crate) fn is_removed(name: &str, value: &str) -> bool {
    Setting::named(name).is_some_and(|setting| remedy(setting, value).is_some())
}
