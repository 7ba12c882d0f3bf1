//! Converts a running standalone server into a one-node cluster. See `docs/internals/conversion.md`.
//!
//! No data is copied and no group is reopened. The server keeps its node number, its logs and its snapshots.
//!
//! | last completed step | state after a crash |
//! |---|---|
//! | commit the cluster's layout to the metadata, and sync the log | standalone, which ignores these values |
//! | write the node's number to `node-id` | standalone |
//! | write `cluster-id` | one-node cluster |
//! | attach the raft groups to the bus | one-node cluster |

use std::sync::Arc;

use anyhow::{Context as _, ensure};

use crate::acl::Users;
use crate::cluster::coordinator::join::fresh_id;
use crate::cluster::metadata::keyspace_records::wanted_value;
use crate::cluster::metadata::records::NodeRecord;
use crate::cluster::metadata::ring::Ring;
use crate::cluster::metadata::state::{Changes, founded_name, lay_out, level_value, setting_name};
use crate::cluster::metadata::{Metadata, MetadataError, Transaction};
use crate::cluster::node::ClusterNode;
use crate::cluster::shared::users;
use crate::cluster::start::ClusterNodeOptions;
use crate::datadir::{self, DataDir};
use crate::fail_point::FailPoint;
use crate::level::Level;
use crate::ordered::{IntoTree, VecMap};
use crate::runtime::{block_in_place, join_all};
use crate::shard::Shard;

pub(crate) struct Standalone<'a> {
    pub(crate) data_dir: &'a DataDir,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) shards: Vec<Arc<Shard>>,
    /// `None` if no ACL users have been configured.
    pub(crate) users: Option<&'a Users>,
}

impl ClusterNode {
    /// Converts the server's data directory to that of a one-node cluster, and returns the node. The shards run
    /// unchanged until [`ClusterNode::adopt_shards`]. `record` holds the node's addresses.
    ///
    /// On error, the server keeps running standalone.
    pub(crate) async fn convert(
        options: ClusterNodeOptions,
        server: Standalone<'_>,
        record: NodeRecord,
        replicas: usize,
    ) -> anyhow::Result<Arc<Self>> {
        let name = server.data_dir.first_node_id();
        ensure!(record.name == name, "this server is not node {}", record.name);
        // Reuse the cluster ID if a failed attempt has already written one.
        let id = server.data_dir.cluster_id()?.unwrap_or_else(fresh_id);
        let node = Self::with_bus(options, name, Some(id))?;
        node.take_over(server, id, record, replicas).await.inspect_err(|_| node.bus.shutdown())?;
        tracing::warn!(cluster = format!("{id:032x}"), "this server is now the first node of a cluster");
        Ok(node)
    }

    async fn take_over(
        &self,
        server: Standalone<'_>,
        id: u128,
        record: NodeRecord,
        replicas: usize,
    ) -> anyhow::Result<()> {
        let peers = [(self.number, record.bus_address())];
        let changes = self.first_values(&server, id, record, replicas)?;
        server.metadata.transact(Transaction::new(None, changes)).await?;
        block_in_place(|| {
            self.log.sync().context("cannot sync the log")?;
            // Record the conversion in the shards now: after a crash they open as replicas, without `adopt_shards`.
            server.shards.iter().for_each(|shard| shard.note_conversion());
            server.data_dir.rename_to_first_node()?;
            FailPoint::ConversionPrepared.reach();
            anyhow::Ok(datadir::set_cluster_id(server.data_dir.path(), id, &peers)?)
        })?;
        FailPoint::ConversionDecided.reach();
        server.metadata.group().join(&self.bus).await?;
        if server.metadata.began_as_one_shard() {
            self.factory.settings.note_one_shard();
        }
        self.metadata.get_or_init(|| server.metadata);
        server.shards.into_iter().for_each(|shard| self.shards.insert(shard.id(), shard));
        Ok(())
    }

    /// Returns the new cluster's initial metadata. It overwrites any values left by an interrupted attempt.
    fn first_values(
        &self,
        server: &Standalone<'_>,
        id: u128,
        record: NodeRecord,
        replicas: usize,
    ) -> anyhow::Result<Changes> {
        let mut layout = lay_out(id, vec![record], server.shards.len(), replicas)?;
        layout.ring = Ring::of_standalone(&layout.shards.keys().copied().into_set());
        let mut changes = layout.creation()?;
        changes.extend(layout.shards.keys().map(|shard| (founded_name(*shard), Some(Vec::new()))));
        // Start the cluster at the feature level in force, because the logs already contain entries of that level.
        let values = [level_value(Level::in_force()), wanted_value(&self.factory.rules)];
        changes.extend(values.map(|(name, value)| (name, Some(value))));
        changes.push(users::first_list(server.users).map_err(anyhow::Error::msg)?);
        changes.extend(self.changed_settings(&server.metadata));
        Ok(changes)
    }

    fn changed_settings(&self, metadata: &Metadata) -> Changes {
        let (state, own) = (metadata.state(), self.factory.settings.changed_cluster_wide());
        let own: VecMap<&str, String> = own.into_iter().map(|(setting, value)| (setting.spec().name, value)).collect();
        let gone = state.settings.keys().filter(|name| !own.contains_key(&name.as_str()));
        let mut changes: Changes = gone.map(|name| (setting_name(name), None)).collect();
        let new = own.into_iter().filter(|(name, value)| state.settings.get(*name) != Some(value));
        changes.extend(new.map(|(name, value)| (setting_name(name), Some(value.into_bytes()))));
        changes
    }

    /// Commits the cluster-wide settings that clients changed during the conversion. Call this after CONFIG SET has
    /// started to go through this node, and before the node applies the metadata's settings.
    pub(crate) async fn adopt_settings(&self) -> anyhow::Result<()> {
        let metadata = self.metadata().context("the metadata is not open")?;
        loop {
            let epoch = metadata.epoch();
            match metadata.transact(Transaction::new(Some(epoch), self.changed_settings(metadata))).await {
                Err(MetadataError::Conflict) => {}
                other => return Ok(other?),
            }
        }
    }

    /// Turns the shards of a converted server into replicated groups. Reads may then need this `ClusterNode`, so it
    /// must be registered with the server first.
    ///
    /// Fails if a shard has stopped. The next start opens that shard as a replica.
    pub(crate) async fn adopt_shards(&self) -> anyhow::Result<()> {
        let state = self.state().context("the metadata contains no cluster")?;
        let (cluster, shards) = (self.raft_options(), self.shards.by_id());
        let joining = shards.iter().map(|(id, shard)| shard.join(&cluster, state.first_ring.slots_of(*id)));
        // Not `try_join_all`: a failed join must not cancel the others.
        Ok(join_all(joining).await.into_iter().collect::<Result<(), _>>()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::node::router::equal_ranges;
    use crate::types::{ShardId, Slot};

    #[test]
    fn every_shard_keeps_the_slots_that_it_had() {
        for count in [1, 2, 3, 5, 7, 8, 100, 1023, 1024] {
            let ring = Ring::of_standalone(&(1..=count).map(ShardId).collect());
            for (position, slot) in equal_ranges(count as usize).iter().zip(0..) {
                assert_eq!(
                    ring.owner(Slot(slot)),
                    Some(ShardId(u32::from(*position) + 1)),
                    "{count} shards, slot {slot}"
                );
            }
        }
    }
}
