//! Finds the nodes that would treat a client differently from the others.
//!
//! Until the metadata has the users or a cluster-wide setting, each node takes them from its own configuration. The
//! cluster status therefore asks every node for digests of its users and settings. The digests are salted and
//! truncated, so that they cannot be used in place of a password.

use std::sync::{Arc, Weak};
use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::clock;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::{ClusterNode, services};
use crate::level::Level;
use crate::ordered::{IntoTree, VecMap};
use crate::runtime::join_all;
use crate::settings::Setting;
use crate::stats::problems::{Code, Problem};
use crate::types::NodeId;

const TIMEOUT: Duration = Duration::from_secs(1);
/// A change reaches the nodes at different moments, so a difference counts only if it is the same after this long.
const RECHECK_DELAY: Duration = Duration::from_millis(300);
const USERS: &str = "users";
const RENAMES: &str = "rename-command";

/// The settings to compare. Each can change whether a client is admitted, or the reply to a request.
const OBSERVABLE: [Setting; 21] = [
    Setting::ProtectedMode,
    Setting::TlsAuthClients,
    Setting::Databases,
    Setting::TlsAuthClientsUser,
    Setting::AclPubsubDefault,
    Setting::ClusterRouting,
    Setting::ClusterIdentity,
    Setting::ClusterDataScope,
    Setting::MultiKeyCommands,
    Setting::OrderedPipelines,
    Setting::ReadPolicy,
    Setting::SentinelMasterName,
    Setting::MaxmemoryPolicy,
    Setting::NotifyKeyspaceEvents,
    Setting::ProtoMaxBulkLen,
    Setting::ScriptMaxSteps,
    Setting::ScriptMaxMemory,
    Setting::SearchDefaultDialect,
    Setting::SearchMaxSearchResults,
    Setting::SearchMaxAggregateResults,
    Setting::SearchMinPrefix,
];

/// A digest for [`USERS`], [`RENAMES`] and each setting. Keyed by name, because [`OBSERVABLE`] may differ by build.
type Fingerprint = VecMap<String, u32>;

/// Returns an empty fingerprint until `ClusterNode::serve` has been called.
fn fingerprint(node: &ClusterNode, salt: u64) -> Fingerprint {
    let Some(server) = node.server.get().and_then(Weak::upgrade) else { return Fingerprint::new() };
    let digest = |(name, value): (&str, Vec<u8>)| {
        let hash = Sha256::new_with_prefix(salt.to_le_bytes()).chain_update(value).finalize();
        (name.to_owned(), u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]))
    };
    // These defaults differ between the builds of a rolling upgrade.
    let has_new_default = |it| matches!(it, Setting::ReadPolicy | Setting::ClusterDataScope);
    let compared = OBSERVABLE.into_iter().filter(|&it| !has_new_default(it) || Level::CONFIRMED_READS.is_in_force());
    let settings = compared.map(|it| (it.spec().name, node.factory.settings.get(it).into_bytes()));
    let renames = node.factory.settings.renames().iter().map(|it| [&it.from[..], b" ", &it.to, b"\n"].concat());
    let renames = renames.map(|it| it.to_ascii_lowercase()).into_set().into_iter().flatten().collect();
    [(USERS, with_sorted_passwords(&server.users_text())), (RENAMES, renames)]
        .into_iter()
        .chain(settings)
        .map(digest)
        .collect()
}

fn with_sorted_passwords(users: &[u8]) -> Vec<u8> {
    let mut words = Vec::from_iter(users.split(|&byte| byte == b' '));
    words.chunk_by_mut(|one, next| one.starts_with(b"#") && next.starts_with(b"#")).for_each(<[_]>::sort_unstable);
    words.join(&b' ')
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::FINGERPRINT, node.handler(|node, _, salt| async move { Ok(fingerprint(&node, salt)) }));
}

async fn gather(node: &ClusterNode, state: &ClusterState, salt: u64) -> VecMap<NodeId, Fingerprint> {
    let of = async |other: NodeId| {
        if other == node.number {
            return Some((other, fingerprint(node, salt)));
        }
        Some((other, tokio::time::timeout(TIMEOUT, node.call(other, services::FINGERPRINT, &salt)).await.ok()?.ok()?))
    };
    join_all(state.nodes.keys().map(|&other| of(other))).await.into_iter().flatten().collect()
}

/// The nodes whose digest is not the most common one, each with its digest, and one node that has the common digest.
type Disagreement = (Vec<(NodeId, u32)>, NodeId);

fn outliers(all: &VecMap<NodeId, Fingerprint>) -> VecMap<String, Disagreement> {
    let of_name = |name: &str| {
        let digests = Vec::from_iter(all.iter().filter_map(|(node, it)| Some((*node, *it.get(name)?))));
        let mut counts = VecMap::<u32, usize>::new();
        digests.iter().for_each(|(_, digest)| *counts.entry(*digest).or_default() += 1);
        let &(typical, common) = digests.iter().max_by_key(|(_, digest)| counts[digest])?;
        let others = Vec::from_iter(digests.into_iter().filter(|(_, digest)| *digest != common));
        (!others.is_empty()).then(|| (name.to_owned(), (others, typical)))
    };
    OBSERVABLE.iter().map(|it| it.spec().name).chain([USERS, RENAMES]).filter_map(of_name).collect()
}

/// Returns a problem for the users, and for each setting, on which the responding nodes disagree.
pub(in crate::cluster) async fn differences(node: &ClusterNode, state: &ClusterState) -> Vec<Problem> {
    let salt = clock::entropy();
    let first = outliers(&gather(node, state, salt).await);
    if first.is_empty() {
        return Vec::new();
    }
    tokio::time::sleep(RECHECK_DELAY).await;
    let second = outliers(&gather(node, state, salt).await);
    let describe = |(name, (others, typical)): (&String, &Disagreement)| {
        let others = Vec::from_iter(others.iter().map(|(node, _)| state.address(*node))).join(", ");
        let typical = state.address(*typical);
        Code::NodesDiffer.with(match &name[..] {
            USERS => format!(
                "the users or passwords of {others} differ from those of {typical}; start all nodes with the same \
                 requirepass, users or aclfile, and with obey-cluster-users yes"
            ),
            _ => {
                format!("the setting {name} of {others} differs from that of {typical}; give all nodes the same value")
            }
        })
    };
    second.iter().filter(|&(name, now)| first.get(name) == Some(now)).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_passwords_makes_no_difference() {
        assert_eq!(with_sorted_passwords(b"user a on #2 #1 -@all +get\n"), b"user a on #1 #2 -@all +get\n");
    }

    #[test]
    fn the_minority_differs_and_a_node_without_a_digest_does_not() {
        let of = |digests: &[Option<u32>]| {
            let fingerprint = |digest: &Option<u32>| digest.map(|it| (USERS.to_owned(), it)).into_iter().collect();
            outliers(&(0..).map(NodeId).zip(digests.iter().map(fingerprint)).collect()).get(USERS).cloned()
        };
        assert_eq!(of(&[Some(7), None, Some(7)]), None);
        assert_eq!(of(&[Some(7), Some(7), Some(8)]), Some((vec![(NodeId(2), 8)], NodeId(1))));
    }
}
