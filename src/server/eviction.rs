//! Applies the eviction settings, and disconnects clients when `maxmemory-clients` is exceeded.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use super::Server;
use super::connection::clients::Client;
use crate::limits::{CLIENT_UNCOUNTED_BYTES, CLIENTS_MEMORY_MIN_BYTES, MEMORY_LOG_MAX_BYTES, MEMORY_LOG_MIN_BYTES};
use crate::ordered::ColdSort;
use crate::settings::Setting;
use crate::storage::hash::{Tracking, track_accesses};
use crate::types::eviction::{Order, Policy};

/// The in-memory raft logs share `maxmemory` divided by this, within a minimum and a maximum for each log.
const MEMORY_LOG_DIVISOR: u64 = 256;

fn evictable_bytes(client: &Client) -> usize {
    let is_exempt = client.no_evict.load(Relaxed) || client.is_killed();
    if is_exempt { 0 } else { client.memory_bytes().saturating_sub(CLIENT_UNCOUNTED_BYTES) }
}

impl Server {
    /// Sets up access tracking for the eviction policies, and applies `maxmemory-clients`. [`Self::sample_memory`]
    /// applies `maxmemory`.
    pub(super) fn apply_eviction_settings(&self) {
        let settings = &*self.settings;
        let of_keyspaces = self.counters.budget.keyspaces().iter().filter_map(|keyspace| keyspace.limit.policy);
        let orders: Vec<Order> = of_keyspaces.chain([settings.eviction_policy()]).filter_map(Policy::order).collect();
        let tracking = if orders.contains(&Order::Lfu) {
            Tracking::Frequency
        } else if orders.contains(&Order::Lru) {
            Tracking::Recency
        } else {
            Tracking::Seconds
        };
        let small = |setting| u32::try_from(settings.unsigned(setting)).unwrap_or(u32::MAX);
        track_accesses(tracking, small(Setting::LfuLogFactor), small(Setting::LfuDecayTime));
        self.replicas().iter().for_each(|shard| shard.report_memory());

        let max_bytes = match settings.int(Setting::MaxmemoryClients) {
            percent @ ..0 => settings.unsigned(Setting::Maxmemory).saturating_mul(percent.unsigned_abs()).div_ceil(100),
            bytes => bytes.unsigned_abs(),
        };
        let max_bytes = if max_bytes == 0 { 0 } else { max_bytes.max(CLIENTS_MEMORY_MIN_BYTES) };
        self.client_memory.max_bytes.store(usize::try_from(max_bytes).unwrap_or(usize::MAX), Relaxed);
        self.evict_clients();
    }

    /// Divides the memory for in-memory logs among the replicas. Called periodically, because replicas come and go.
    pub(super) fn limit_memory_logs(&self) {
        let replicas = self.replicas();
        let share_bytes = match self.limits.memory_max_bytes.load(Relaxed) {
            0 => u64::MAX,
            max_bytes => max_bytes / MEMORY_LOG_DIVISOR / replicas.len().max(1) as u64,
        };
        for shard in replicas {
            shard.snapshots.set_memory_log_max_bytes(share_bytes.clamp(MEMORY_LOG_MIN_BYTES, MEMORY_LOG_MAX_BYTES));
        }
    }

    /// Records a client's current memory usage, and evicts clients if the total exceeds `maxmemory-clients`.
    pub(super) fn note_client_memory(&self, client: &Client) {
        let bytes = evictable_bytes(client);
        if bytes == client.counted_bytes.load(Relaxed) {
            return;
        }
        let mut sum = self.client_memory.counted_bytes.lock();
        *sum = (*sum + bytes).saturating_sub(client.counted_bytes.swap(bytes, Relaxed));
        if *sum > self.client_memory.max_bytes.load(Relaxed) {
            drop(sum);
            self.evict_clients();
        }
    }

    /// Recounts the memory of all clients, and disconnects the largest until the total is within the limit.
    pub(super) fn evict_clients(&self) {
        let max_bytes @ 1.. = self.client_memory.max_bytes.load(Relaxed) else { return };
        let mut sum = self.client_memory.counted_bytes.lock();
        let mut clients = self.clients.all();
        clients.iter().for_each(|client| client.counted_bytes.store(evictable_bytes(client), Relaxed));
        clients.retain(|client| client.counted_bytes.load(Relaxed) > 0);
        clients.cold_sort_by_key(|client| Reverse(client.counted_bytes.load(Relaxed)));
        *sum = clients.iter().map(|client| client.counted_bytes.load(Relaxed)).sum();
        for client in clients {
            if *sum <= max_bytes {
                break;
            }
            let bytes = client.counted_bytes.swap(0, Relaxed);
            *sum -= bytes;
            self.stats.evicted_clients.fetch_add(1, Relaxed);
            client.kill();
            if let Some(unsaid) = self.may_say(&client) {
                tracing::warn!(client = %client.peer, id = client.id, bytes, unsaid, "closing a client: maxmemory-clients is exceeded");
            }
        }
    }
}
