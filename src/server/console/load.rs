//! The load of the slots, and the hot keys.
//!
//! In a cluster both come from the coordinator, which collects samples continuously unless `cluster-balance` is off.
//! A standalone server samples only while the console is open.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::cache::error;
use super::slow_log::printable;
use crate::limits::{HOT_KEYS_SHOWN_MAX, LOAD_MAP_CELL_SLOTS};
use crate::server::Server;
use crate::stats::load::Samples;
use crate::types::{SLOT_COUNT, ShardId, Slot};

const CELLS: usize = SLOT_COUNT as usize / LOAD_MAP_CELL_SLOTS;
/// The minimum sampling window. Each window starts by sampling every command, so shorter windows would cost more.
const WINDOW: Duration = Duration::from_secs(5);
/// The first window is short, so that the page fills soon.
const FIRST_WINDOW: Duration = Duration::from_secs(1);
/// Sampling stops once the current window is this old, which means that no console is polling.
const UNWATCHED: Duration = Duration::from_secs(15);
const STARTING: &str = "sampling has just begun";

/// The sampling state of a standalone server: when the current window opened, and the results of the previous one.
#[derive(Default)]
pub(super) struct Sampling(Mutex<Option<(Instant, Option<Arc<Samples>>)>>);

impl Sampling {
    fn samples(&self, server: &Server) -> Option<Arc<Samples>> {
        let mut window = self.0.lock();
        let is_open = |(opened, last): &(Instant, Option<Arc<Samples>>)| {
            opened.elapsed() < if last.is_some() { WINDOW } else { FIRST_WINDOW }
        };
        if !window.as_ref().is_some_and(is_open) {
            *window = Some((Instant::now(), server.counters.load.turn().map(Arc::new)));
        }
        window.as_ref()?.1.clone()
    }

    /// Stops sampling if the console is no longer polled. After a conversion to a cluster the sampler keeps running,
    /// because the coordinator uses it.
    pub(super) fn stop_if_unwatched(&self, server: &Server) {
        let mut window = self.0.lock();
        if window.take_if(|(opened, _)| opened.elapsed() > UNWATCHED).is_some() && server.cluster.is_none() {
            server.counters.load.stop();
        }
    }

    /// Returns, for each cell of consecutive slots, the commands per second, the owning shards, and the number of slots
    /// that have yet to migrate.
    pub(super) async fn map(&self, server: &Server) -> Value {
        let operations = match server.cluster.as_ref() {
            Some(node) => node.load_map().await.map_err(|why| why.to_string()),
            None => self.samples(server).map(|samples| by_cell(&samples)).ok_or_else(|| STARTING.to_owned()),
        };
        let (router, state) = (server.router(), server.cluster.as_ref().and_then(|node| node.state()));
        if router.is_empty() {
            return error("this node is not in a cluster yet");
        }
        let (mut shards, mut migrating) = (vec![Vec::new(); CELLS], vec![0; CELLS]);
        for slot in (0..SLOT_COUNT).map(Slot) {
            let (cell, ShardId(owner)) = (cell_of(slot.0), router.target(router.position_of(slot)).id());
            if !shards[cell].contains(&owner) {
                shards[cell].push(owner);
            }
        }
        if let Some(state) = state {
            state.owners.misplaced(&state.ring).iter().for_each(|slot| migrating[cell_of(slot.0)] += 1);
        }
        let rounded = |cells: &Vec<f64>| Value::from_iter(cells.iter().map(|rate| (rate * 10.0).round() / 10.0));
        json!({
            "cell_slots": LOAD_MAP_CELL_SLOTS,
            "commands_per_second": operations.as_ref().ok().map(rounded),
            "unmeasured": operations.as_ref().err(),
            "shards": shards,
            "migrating": migrating,
        })
    }

    pub(super) async fn hot_keys(&self, server: &Server) -> Value {
        let keys = match server.cluster.as_ref() {
            Some(node) => match node.busy_keys().await {
                Ok(keys) => keys.iter().map(|key| hot_key(&key.key, key.slot, key.operations, key.share)).collect(),
                Err(why) => return error(why),
            },
            None => match self.samples(server) {
                Some(samples) => busiest(&samples),
                None => return error(STARTING),
            },
        };
        json!({ "keys": keys })
    }
}

fn cell_of(slot: u16) -> usize {
    usize::from(slot) / LOAD_MAP_CELL_SLOTS
}

fn by_cell(samples: &Samples) -> Vec<f64> {
    let mut cells = vec![0.0; CELLS];
    for (slot, work) in &samples.slots {
        cells[cell_of(*slot)] += work.operations as f64 / samples.duration.as_secs_f64();
    }
    cells
}

/// Estimates each key's command rate from its share of its slot's time, as in a cluster.
fn busiest(samples: &Samples) -> Vec<Value> {
    let all_nanos = samples.slots.values().map(|work| work.leader_nanos).sum::<u64>().max(1);
    let keys = samples.keys.iter().take(HOT_KEYS_SHOWN_MAX).filter_map(|(slot, key, nanos)| {
        let work = samples.slots.get(slot)?;
        let operations = work.operations as f64 * *nanos as f64 / work.leader_nanos.max(1) as f64;
        let rate = (operations / samples.duration.as_secs_f64()) as u64;
        (rate > 0).then(|| hot_key(key, *slot, rate, *nanos as f64 / all_nanos as f64))
    });
    keys.collect()
}

fn hot_key(key: &[u8], slot: u16, commands_per_second: u64, share: f64) -> Value {
    json!({ "key": printable(key), "slot": slot, "commands_per_second": commands_per_second, "share": share })
}
