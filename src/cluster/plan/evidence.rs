//! The coordinator's load history: averages by slot, the busiest keys, and the nodes' CPU usage.
//!
//! It is lost when the metadata leader changes. The next coordinator collects its own before it acts.

use std::collections::BTreeMap;

use super::View;
use super::balance::{Balancer, HOT, Policy, SlotLoad, SlotSize};
use crate::codec::{Decode, Encode};
use crate::limits::{HOT_KEYS_SHOWN_MAX, SAMPLED_KEYS_TRACKED_MAX};
use crate::ordered::{ColdSort, IntoTree, VecMap};
use crate::stats::load::Samples;
use crate::types::{NodeId, SLOT_COUNT, ShardId, Slot};

/// A node's load since the coordinator's previous request.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(in crate::cluster) struct LoadReport {
    /// `None` in the node's first report.
    pub(in crate::cluster) samples: Option<Samples>,
    /// The shards that the node leads.
    pub(in crate::cluster) led: Vec<ShardId>,
    /// `(slot, keys, bytes)` for the non-empty slots of each led shard whose store was not busy.
    pub(in crate::cluster) sizes: VecMap<ShardId, Vec<(u16, u64, u64)>>,
    /// The CPU time of the node's process since it started.
    pub(in crate::cluster) cpu_ms: u64,
    /// The node's free memory below `maxmemory`.
    pub(in crate::cluster) free_bytes: u64,
}

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct BusyKey {
    /// The key, truncated to [`crate::limits::HOT_KEY_MAX_BYTES`].
    pub(crate) key: Vec<u8>,
    pub(crate) slot: u16,
    pub(crate) shard: ShardId,
    /// Commands per second.
    pub(crate) operations: u64,
    /// The key's fraction of the total load.
    pub(crate) share: f64,
    /// Whether the key alone causes a large part of a node's load, which balancing cannot divide.
    pub(crate) is_hot: bool,
}

#[derive(Default)]
pub(in crate::cluster) struct Evidence {
    pub(in crate::cluster) balancer: Balancer,
    /// The smallest free memory of any node in the last reports.
    pub(in crate::cluster) free_bytes: u64,
    /// The average load of each tracked key, by slot and key.
    keys: BTreeMap<(u16, Vec<u8>), f64>,
    /// For each node, its last reported CPU time in ms and its average usage in cores.
    cpus: VecMap<NodeId, (u64, Option<f64>)>,
}

impl Evidence {
    /// Updates the averages from one round's reports. `interval_ms` is the time since the previous round. Slots whose
    /// leader did not report keep their averages.
    pub(in crate::cluster) fn observe(
        &mut self,
        (view, owners): (&View, &[ShardId]),
        policy: &Policy,
        reports: &VecMap<NodeId, LoadReport>,
        interval_ms: u64,
    ) {
        let sampled = || reports.values().filter_map(|report| Some((report, report.samples.as_ref()?)));
        let cores = |nanos: u64, samples: &Samples| nanos as f64 / samples.duration.as_nanos().max(1) as f64;
        let followers: VecMap<ShardId, usize> = sampled()
            .flat_map(|(report, _)| &report.led)
            .filter_map(|id| Some((*id, view.shards.get(id)?.replicas.len().max(2) - 1)))
            .collect();
        let mut measured = vec![None; usize::from(SLOT_COUNT)];
        for (load, owner) in measured.iter_mut().zip(owners) {
            *load = followers.contains_key(owner).then(SlotLoad::default);
        }
        for (_, samples) in sampled() {
            for (&slot, work) in &samples.slots {
                let Some(Some(load)) = measured.get_mut(usize::from(slot)) else { continue };
                load.operations += cores(work.operations, samples) * 1e9;
                load.leader += cores(work.leader_nanos, samples);
                load.follower += cores(work.replay_nanos, samples)
                    + cores(work.follower_nanos, samples) / followers[&owners[usize::from(slot)]] as f64;
            }
        }
        self.observe_sizes(owners, reports);
        self.free_bytes = reports.values().map(|report| report.free_bytes).min().unwrap_or(0);
        self.cpus.retain(|node, _| view.nodes.contains_key(node));
        let has_samples = !followers.is_empty();
        let weight =
            if has_samples { self.balancer.observe((view, owners), policy, &measured, interval_ms) } else { 0.0 };
        for (node, report) in reports {
            let (last_ms, average) = self.cpus.remove(node).unzip();
            let used = last_ms.and_then(|last_ms| report.cpu_ms.checked_sub(last_ms)).zip(report.samples.as_ref());
            let latest = used.map(|(used_ms, samples)| cores(used_ms * 1_000_000, samples));
            let average = latest.map(|latest| average.flatten().map_or(latest, |it| it + weight * (latest - it)));
            self.cpus.insert(*node, (report.cpu_ms, average));
        }
        self.keys.values_mut().for_each(|load| *load *= 1.0 - weight);
        for (_, samples) in sampled() {
            for (slot, key, nanos) in &samples.keys {
                *self.keys.entry((*slot, key.clone())).or_default() += weight * cores(*nanos, samples);
            }
        }
        let mut keys = Vec::from_iter(std::mem::take(&mut self.keys));
        keys.cold_sort_by(|(_, one), (_, other)| other.total_cmp(one));
        self.keys.extend(keys.into_iter().take(SAMPLED_KEYS_TRACKED_MAX));
    }

    fn observe_sizes(&mut self, owners: &[ShardId], reports: &VecMap<NodeId, LoadReport>) {
        let sizes = reports.values().flat_map(|report| &report.sizes).into_map();
        for (size, _) in self.balancer.sizes.iter_mut().zip(owners).filter(|(_, owner)| sizes.contains_key(owner)) {
            *size = SlotSize::default();
        }
        for &(slot, keys, bytes) in sizes.into_values().flatten() {
            if let Some(size) = self.balancer.sizes.get_mut(usize::from(slot)) {
                *size = SlotSize { keys, bytes };
            }
        }
    }

    /// Returns the average number of cores that a node's process uses.
    pub(in crate::cluster) fn cpu(&self, node: NodeId) -> Option<f64> {
        self.cpus.get(&node)?.1
    }

    /// Returns the busiest keys, busiest first. Omits keys with less than one command per second.
    pub(in crate::cluster) fn busy_keys(
        &self,
        view: &View,
        owner: impl Fn(Slot) -> Option<ShardId>,
        policy: &Policy,
    ) -> Vec<BusyKey> {
        let loads = self.balancer.loads();
        let followers = view.replication_factor.min(view.nodes.len()).saturating_sub(1) as f64;
        let mean =
            loads.iter().map(|load| load.leader + followers * load.follower).sum::<f64>() / view.nodes.len() as f64;
        // With follower reads, the keys' total load may exceed the leaders'.
        let all = loads.iter().map(|load| load.leader).sum::<f64>().max(self.keys.values().sum());
        let busy = self.keys.iter().filter_map(|((slot, key), &load)| {
            let of_slot = loads.get(usize::from(*slot))?;
            let operations = (of_slot.operations * (load / of_slot.leader).min(1.0)) as u64;
            let is_hot = load >= HOT * mean.max(policy.load_min);
            let (slot, shard) = (*slot, owner(Slot(*slot))?);
            (operations > 0).then(|| BusyKey { key: key.clone(), slot, shard, operations, share: load / all, is_hot })
        });
        let mut busy: Vec<BusyKey> = busy.collect();
        busy.cold_sort_by(|one, other| other.share.total_cmp(&one.share));
        busy.truncate(HOT_KEYS_SHOWN_MAX);
        busy
    }
}
