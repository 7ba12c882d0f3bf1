//! The memory figures of the process, collected for INFO and MEMORY.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::server::monitoring::memory;
use crate::storage::EngineKind;
use crate::types::Db;

pub(super) struct DatabaseReport {
    pub(super) number: u16,
    pub(super) keys: u64,
}

/// Memory figures. Sizes are in bytes.
pub(super) struct MemoryReport {
    pub(super) used: u64,
    pub(super) peak: u64,
    pub(super) startup: u64,
    pub(super) resident: u64,
    pub(super) allocator: memory::AllocatorUsage,
    pub(super) machine: u64,
    /// Connection buffers.
    pub(super) clients: u64,
    /// Commands queued for the next log entries.
    pub(super) log_queue: u64,
    /// Used memory other than `dataset`.
    pub(super) overhead: u64,
    /// Data of the hash engine.
    pub(super) dataset: u64,
    /// Only the databases that have keys.
    pub(super) databases: Vec<DatabaseReport>,
    pub(super) keys: u64,
    pub(super) engines: Vec<(EngineKind, u64)>,
}

impl MemoryReport {
    pub(super) fn take(server: &Server) -> Self {
        /// Read once, as in Redis.
        static MACHINE_BYTES: LazyLock<u64> = LazyLock::new(memory::machine_total);
        let allocator = server.sample_memory();
        let used = allocator.allocated;
        let clients: u64 = server.clients.all().iter().map(|client| client_bytes(client)).sum();
        let log_queue = server.waiting_bytes();
        let mut databases = Vec::new();
        for Db(number) in server.databases() {
            let keys = server.count_keys(Db(number)).unwrap_or_default().keys;
            if keys > 0 {
                databases.push(DatabaseReport { number, keys });
            }
        }
        let engines: Vec<(EngineKind, u64)> =
            server.engine_usage().into_iter().map(|(kind, _, usage)| (kind, usage.memory_bytes)).collect();
        // Disk engines keep most of their caches outside the measured allocator, so only the hash engine counts.
        let dataset =
            engines.iter().find(|(kind, _)| *kind == EngineKind::Hash).map_or(0, |(_, bytes)| *bytes).min(used);
        Self {
            used,
            peak: server.stats.peak_memory.load(Relaxed).max(used),
            startup: server.startup_memory,
            resident: memory::resident_set(),
            allocator,
            machine: *MACHINE_BYTES,
            clients,
            log_queue,
            overhead: used - dataset,
            dataset,
            keys: databases.iter().map(|database| database.keys).sum(),
            databases,
            engines,
        }
    }

    /// Returns the used memory minus the usage at startup, and at least 1.
    pub(super) fn net(&self) -> u64 {
        self.used.saturating_sub(self.startup).max(1)
    }

    pub(super) fn per_key(&self) -> u64 {
        self.net().checked_div(self.keys).unwrap_or(0)
    }

    pub(super) fn dataset_percent(&self) -> f64 {
        100.0 * ratio(self.dataset, self.net())
    }

    pub(super) fn peak_percent(&self) -> f64 {
        100.0 * ratio(self.used, self.peak)
    }

    /// Returns the ratio and the difference of four pairs, in Redis's order: allocator active to allocated, allocator
    /// resident to active, process RSS to allocator resident, and process RSS to allocated.
    pub(super) fn overheads(&self) -> [(f64, i64); 4] {
        let allocator = &self.allocator;
        [
            (allocator.active, allocator.allocated),
            (allocator.resident, allocator.active),
            (self.resident, allocator.resident),
            (self.resident, allocator.allocated),
        ]
        .map(|(whole, part)| (ratio(whole, part), whole as i64 - part as i64))
    }
}

fn client_bytes(client: &Client) -> u64 {
    let buffers = [&client.query_bytes, &client.query_free_bytes, &client.argument_bytes, &client.output_bytes];
    (buffers.iter().map(|bytes| bytes.load(Relaxed)).sum::<usize>() + size_of::<Client>()) as u64
}

fn ratio(whole: u64, part: u64) -> f64 {
    if part == 0 { 0.0 } else { whole as f64 / part as f64 }
}

/// Formats a size as in the `_human` fields of INFO.
pub(super) fn human(bytes: u64) -> String {
    const UNITS: [char; 5] = ['K', 'M', 'G', 'T', 'P'];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = UNITS[0];
    for larger in &UNITS[1..] {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = *larger;
    }
    format!("{value:.2}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_for_people() {
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.00K"),
            (1536, "1.50K"),
            (5 << 20, "5.00M"),
            (3 << 30, "3.00G"),
            (1 << 40, "1.00T"),
            (1 << 50, "1.00P"),
        ] {
            assert_eq!(human(bytes), text);
        }
    }

    #[test]
    fn nothing_is_divided_by_nothing() {
        assert_eq!(ratio(5, 0), 0.0);
        assert_eq!(ratio(6, 4), 1.5);
    }
}
