//! Background maintenance of a replica's indexes: key scans, changed keys and, when few keys change, vector graphs.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::{RwLockUpgradableReadGuard, RwLockWriteGuard};
use tokio::sync::Semaphore;

use super::contents::STEP_KEYS;
use super::files;
use super::indexed::{CORES, Indexed};
use super::view::View;
use crate::search::{Result, SearchError};
use crate::shard::Shard;
use crate::types::SlotSet;
use crate::{clock, runtime};

/// After this time, a shard's maintenance releases its permit of `THREADS`, so that other shards get to run.
const TURN: Duration = Duration::from_millis(10);
/// Target duration of one step, for which a query may have to wait.
const STEP_TIME: Duration = Duration::from_millis(3);
/// How long maintenance waits for a query to unlock an index. Also the polling interval of the pause after a failure.
const LOCK_WAIT: Duration = Duration::from_millis(50);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// An index with more changed keys than this, as on a slow follower, drops them and rereads all keys.
const DIRTY_KEPT_MAX: usize = 1_000_000;
/// The minimum number of graph edits between two saves, and of documents for a save at shutdown. Less is quick to redo.
const SAVED_DOCUMENTS_MIN: u64 = 1000;

/// Limits maintenance across all shards to half of the cores.
static THREADS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(CORES.div_ceil(2)));

/// Returns whether an index's build must wait for free memory. Only the first build after FT.CREATE does, and only on
/// a replica that was open when the index was created.
pub(super) fn is_out_of_memory(shard: &Shard, indexed: &Indexed) -> bool {
    shard.counters.budget.is_full() && indexed.backlog.lock().is_new
}

fn may_walk(shard: &Shard, all: &[Arc<Indexed>]) -> bool {
    let watcher = &shard.search.watcher;
    let are_done = watcher.walks.lock().are_done();
    !are_done && all.iter().any(|indexed| watcher.awaits_walk(indexed) && !is_out_of_memory(shard, indexed))
}

fn has_graph_work(shard: &Shard, indexed: &Indexed) -> bool {
    let has_work = indexed.backlog.lock().has_graph_work;
    has_work && !shard.search.watcher.awaits_walk(indexed)
}

fn has_keys_to_index(shard: &Shard, indexed: &Indexed) -> bool {
    let backlog = indexed.backlog.lock();
    backlog.deferred > 0 || !backlog.is_empty(shard.time.applied())
}

fn is_due(shard: &Shard, all: &[Arc<Indexed>]) -> bool {
    let has_work = |indexed: &Arc<Indexed>| has_graph_work(shard, indexed) || has_keys_to_index(shard, indexed);
    !shard.lifecycle.is_out_of_service() && (all.iter().any(has_work) || may_walk(shard, all))
}

pub(in crate::shard) fn start_if_due(shard: &Arc<Shard>) {
    let (watcher, all) = (&shard.search.watcher, shard.search.watcher.all());
    watcher.is_behind.store(all.iter().any(|indexed| indexed.backlog.lock().is_behind()), Relaxed);
    for indexed in &all {
        let (walks, mut backlog) = (watcher.walks.lock(), indexed.backlog.lock());
        backlog.is_building = !walks.has_finished(backlog.walk);
        backlog.is_new &= backlog.is_building;
    }
    let Ok(turn) = Arc::clone(&shard.search.maintaining).try_lock_owned() else { return };
    if is_due(shard, &all) {
        let shard = Arc::clone(shard);
        runtime::spawn(async move {
            maintain(&shard).await;
            drop(turn);
        });
    }
}

async fn maintain(shard: &Arc<Shard>) {
    let error = loop {
        let (_thread, own, begun) = (THREADS.acquire().await, Arc::clone(shard), clock::instant());
        let turn = move || -> Result<bool> {
            let all = own.search.watcher.all();
            while !own.lifecycle.is_out_of_service() && pass(&own, &all)? {
                // On a busy machine, a thread that serves requests may be waiting for this core.
                std::thread::yield_now();
                if begun.elapsed() >= TURN {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        match runtime::run_blocking(turn).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false) | Err(SearchError::Outdated)) => return,
            Ok(Err(error)) => break error.to_string(),
            Err(error) if error.is_cancelled() => return,
            Err(error) => {
                // After a panic, an index may be partly modified.
                shard.search.watcher.clear().iter().for_each(|indexed| indexed.retire(&shard.space));
                break error.to_string();
            }
        }
    };
    tracing::error!(shard = shard.id.0, error, "updating the search indexes failed; retrying");
    let failed = clock::instant();
    while failed.elapsed() < PAUSE_AFTER_FAILURE && !shard.lifecycle.is_stopped() {
        tokio::time::sleep(LOCK_WAIT).await;
    }
}

/// Runs one step for each index. Returns whether work remains, apart from recent writes, which the next tick handles.
fn pass(shard: &Shard, all: &[Arc<Indexed>]) -> Result<bool> {
    let mut is_busy = may_walk(shard, all);
    if is_busy {
        let store = shard.store.read();
        if shard.lifecycle.is_out_of_service() {
            return Err(SearchError::Outdated);
        }
        shard.search.watcher.walk(&store).map_err(|error| SearchError::Unavailable(format!("ERR {error}")))?;
    }
    for indexed in all {
        is_busy |= index_changes(shard, indexed)?;
    }
    let linked = Vec::from_iter(all.iter().filter(|indexed| !is_busy && has_graph_work(shard, indexed)));
    linked.iter().for_each(|indexed| edit_graphs(shard, indexed));
    Ok(is_busy || !linked.is_empty())
}

/// Indexes one step of changes. Returns whether a backlog remains.
fn index_changes(shard: &Shard, indexed: &Indexed) -> Result<bool> {
    if !has_keys_to_index(shard, indexed) {
        return Ok(false);
    }
    let Some(mut contents) = indexed.contents.try_write_for(LOCK_WAIT) else { return Ok(false) };
    let (store, mut backlog) = (shard.store.read(), indexed.backlog.lock());
    backlog.now = backlog.now.max(shard.time.applied());
    let overrun = (backlog.dirty.len() > DIRTY_KEPT_MAX).then(|| std::mem::take(&mut backlog.dirty));
    let changes = contents.pending.is_empty().then(|| backlog.take(&store));
    let view = View::new(shard, &backlog.definition, backlog.now);
    let count = if backlog.is_building { STEP_KEYS } else { contents.keys_in(STEP_TIME).min(STEP_KEYS) };
    drop((backlog, store));
    if overrun.is_some() {
        shard.search.watcher.reread(indexed, &SlotSet::all());
    }
    if let Some(changes) = changes {
        contents.enqueue_changes(changes);
    }
    // Deferred keys get half of each step, so that steady writes cannot starve them.
    let deferred = Vec::from_iter(contents.index.deferred_keys().take(count.div_ceil(2)).map(Box::from));
    contents.pending.extend(deferred);
    let stepped = contents.step(&view, count + 1);
    indexed.publish(&contents, &shard.space);
    RwLockWriteGuard::unlock_fair(contents);
    let backlog = indexed.backlog.lock();
    stepped.map(|()| backlog.summary.backlog > 0 || backlog.deferred > 0 || backlog.dirty.len() >= count)
}

fn edit_graphs(shard: &Shard, indexed: &Indexed) {
    let Some(contents) = indexed.contents.try_upgradable_read_for(LOCK_WAIT) else { return };
    let edit = contents.unsaved.and_then(|_| contents.index.plan_graph_edit());
    let Ok(mut contents) = RwLockUpgradableReadGuard::try_upgrade_for(contents, LOCK_WAIT) else { return };
    match edit {
        Some(edit) => contents.index_mut().apply_graph_edit(edit),
        None if contents.unsaved.is_none() => files::load(&shard.search.dir, contents.index_mut()),
        None => {}
    }
    let unsaved = contents.unsaved.map_or(0, |count| count + 1);
    let is_due = unsaved >= SAVED_DOCUMENTS_MIN.max(indexed.backlog.lock().summary.documents / 10);
    contents.unsaved = Some(if is_due { 0 } else { unsaved });
    indexed.publish(&contents, &shard.space);
    drop(contents);
    if is_due {
        save(shard, indexed);
    }
}

fn save(shard: &Shard, indexed: &Indexed) {
    if !shard.space.is_full() && !shard.is_cache() {
        let index = Arc::clone(&indexed.contents.read().index);
        let bytes = index.encode_graphs();
        drop(index);
        let defined = Vec::from_iter(shard.search.watcher.all().iter().map(|it| it.id));
        files::save(&shard.search.dir, indexed.id, bytes, &defined);
    }
}

/// Frees the indexes of a shard that has stopped, after saving the graphs that are large and have changed.
pub(in crate::shard) async fn close(shard: &Shard) {
    let _turn = shard.search.maintaining.lock().await;
    for indexed in shard.search.watcher.all() {
        let is_large = indexed.backlog.lock().summary.documents >= SAVED_DOCUMENTS_MIN;
        if is_large && indexed.contents.try_read().is_some_and(|contents| contents.unsaved > Some(0)) {
            runtime::block_in_place(|| save(shard, &indexed));
        }
        indexed.retire(&shard.space);
    }
    let all = shard.search.watcher.clear();
    if !all.is_empty() {
        runtime::run_blocking(move || drop(all));
    }
}
