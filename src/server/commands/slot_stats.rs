//! `CLUSTER SLOT-STATS`: key counts and load of the slots that this node leads.
//!
//! Keys are counted by a scan on a blocking thread, so that writes need not maintain per-slot counters.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::call::{Call, Executed, late_error};
use crate::clock;
use crate::cluster::node::router::Router;
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::limits::SLOT_STATS_WAITING_MAX;
use crate::ordered::ColdSort;
use crate::resp::Reply;
use crate::runtime;
use crate::server::Server;
use crate::settings::Setting;
use crate::shard::Shard;
use crate::storage::{ScanCursor, StorageResult};
use crate::types::number::parse_i64;
use crate::types::slot::slot_of;
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet};

/// All metrics but the first require `cluster-slot-stats-enabled`.
const METRICS: &[&str] = &["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];
const KEY_COUNT: usize = 0;
const LIMIT_DEFAULT: usize = 16;
/// Keys counted per acquisition of the store's lock.
const STEP_KEYS: usize = 1000;
const INVALID_SLOT: CommandError = CommandError::Static("ERR Invalid or out of range slot");
const INVALID_LIMIT: CommandError =
    CommandError::Static("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");

/// A slot with its [`METRICS`].
type Row = (u16, [u64; 4]);

enum Choice {
    Range(RangeInclusive<u16>),
    Order { metric: usize, limit: usize, ascends: bool },
}

pub(super) fn slot_at(call: &Call<'_>, index: usize) -> Result<Slot, CommandError> {
    let number = parse_i64(call.args[index]).ok_or(INVALID_SLOT)?;
    u16::try_from(number).ok().filter(|&slot| slot < SLOT_COUNT).map(Slot).ok_or(INVALID_SLOT)
}

/// Returns the slots of the shards that this node leads, in order.
pub(super) fn led_slots(router: &Router) -> Vec<u16> {
    let leads: Vec<bool> =
        router.targets().iter().map(|target| target.local().is_some_and(|shard| shard.is_leader())).collect();
    (0..SLOT_COUNT).filter(|&slot| !leads.is_empty() && leads[router.position_of(Slot(slot))]).collect()
}

/// `CLUSTER SLOT-STATS SLOTSRANGE first last | ORDERBY metric [LIMIT count] [ASC | DESC]`
pub(super) fn slot_stats(call: &mut Call<'_>) -> Executed {
    let metrics = if call.server.settings.bool(Setting::ClusterSlotStatsEnabled) { METRICS } else { &METRICS[..1] };
    let choice = parse(call, metrics)?;
    let (server, db, protocol) = (Arc::clone(call.server), call.session.db, call.session.protocol);
    // A request can outlive its connection, so `maxclients` does not bound the number of waiting requests.
    static WAITING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(SLOT_STATS_WAITING_MAX);
    let place =
        WAITING.try_acquire().or(Err(CommandError::Static("TRYAGAIN too many SLOT-STATS commands are in progress")))?;
    Ok(Some(Box::pin(async move {
        let _place = place;
        // Any user may run this command, and concurrent scans would take the threads that snapshots and file I/O need.
        static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _turn = ONE_AT_A_TIME.lock().await;
        let walking = Arc::clone(&server);
        let rows = match runtime::run_blocking(move || rows(&walking, db, &choice)).await {
            Ok(Ok(rows)) => rows,
            Ok(Err(error)) => return late_error(protocol, &format!("ERR {error}")),
            Err(error) => return late_error(protocol, &format!("ERR {error}")),
        };
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, protocol);
        reply.array(rows.len());
        for (slot, values) in rows {
            reply.array(2);
            reply.integer(slot.into());
            reply.map(metrics.len());
            for (name, value) in metrics.iter().zip(values) {
                reply.bulk(name.as_bytes());
                reply.integer(value.cast_signed());
            }
        }
        out.into()
    })))
}

fn parse(call: &Call<'_>, metrics: &[&str]) -> Result<Choice, CommandError> {
    if call.is_word(2, "SLOTSRANGE") && call.args.len() == 5 {
        let (first, last) = (slot_at(call, 3)?.0, slot_at(call, 4)?.0);
        if first > last {
            return Err(CommandError::Text(format!(
                "ERR Start slot number {first} is greater than end slot number {last}"
            )));
        }
        return Ok(Choice::Range(first..=last));
    }
    if !call.is_word(2, "ORDERBY") {
        return Err(call.wrong_subcommand());
    }
    let metric = metrics.iter().position(|name| call.is_word(3, name));
    let metric = metric.ok_or(CommandError::Static("ERR Unrecognized sort metric for ORDERBY."))?;
    let (mut limit, mut ascends) = (None, None);
    let mut rest = call.args[4..].iter();
    while let Some(option) = rest.next() {
        let is_repeated = match &option.to_ascii_uppercase()[..] {
            b"ASC" => ascends.replace(true).is_some(),
            b"DESC" => ascends.replace(false).is_some(),
            b"LIMIT" => {
                let count =
                    parse_i64(rest.next().ok_or(SYNTAX)?).filter(|count| (1..=i64::from(SLOT_COUNT)).contains(count));
                limit.replace(count.ok_or(INVALID_LIMIT)? as usize).is_some()
            }
            _ => return Err(SYNTAX),
        };
        if is_repeated {
            return Err(CommandError::Static("ERR Multiple filters of the same type are disallowed."));
        }
    }
    Ok(Choice::Order { metric, limit: limit.unwrap_or(LIMIT_DEFAULT), ascends: ascends == Some(true) })
}

fn rows(server: &Server, db: Db, choice: &Choice) -> StorageResult<Vec<Row>> {
    let router = server.router();
    let row = |slot| {
        let [micros, bytes_in, bytes_out] = server.counters.traffic.load_of(Slot(slot));
        (slot, [0, micros, bytes_in, bytes_out])
    };
    let choose = |rows: &mut Vec<Row>| match *choice {
        Choice::Range(ref range) => rows.retain(|(slot, _)| range.contains(slot)),
        Choice::Order { metric, limit, ascends } => {
            rows.cold_sort_by_key(|(_, values)| if ascends { values[metric] } else { u64::MAX - values[metric] });
            rows.truncate(limit);
        }
    };
    let mut rows: Vec<Row> = led_slots(&router).into_iter().map(row).collect();
    if !matches!(choice, Choice::Order { metric: KEY_COUNT, .. }) {
        // Select the slots first, to avoid scanning the others.
        choose(&mut rows);
    }
    let position = |row: &Row| router.position_of(Slot(row.0));
    let mut gone = SlotSet::new();
    for run in rows.chunk_by_mut(|one, next| one.0 + 1 == next.0 && position(one) == position(next)) {
        if let Some(shard) = router.target(position(&run[0])).local() {
            count_keys(shard, db, run, &mut gone)?;
        }
    }
    rows.retain(|row| !gone.contains(Slot(row.0)));
    choose(&mut rows);
    Ok(rows)
}

/// Counts the keys of consecutive slots. Adds to `gone` the slots that the shard lacks at any point of the scan.
fn count_keys(shard: &Shard, db: Db, run: &mut [Row], gone: &mut SlotSet) -> StorageResult<()> {
    let (first, last) = (run[0].0, run[run.len() - 1].0);
    let slots = SlotSet::range(Slot(first), Slot(last));
    let kinds: Vec<_> = shard.replica().engines_of(db).map(|(kind, _)| kind).collect();
    for kind in kinds {
        let mut cursor = kind.cursor_at(Slot(first));
        loop {
            let store = shard.replica();
            gone.insert_all(&slots.difference(store.owned()));
            let Some((_, engine)) = store.engines_of(db).find(|&(other, _)| other == kind) else { break };
            let mut is_past = false;
            cursor = engine.scan(db, cursor, STEP_KEYS, shard.time.of_read(clock::now()), &mut |key, _| {
                let slot = slot_of(key).0;
                if (first..=last).contains(&slot) {
                    run[usize::from(slot - first)].1[KEY_COUNT] += 1;
                }
                is_past |= slot > last;
                !is_past
            })?;
            if is_past || cursor == ScanCursor::START || kind.slot_of_cursor(cursor).0 > last {
                break;
            }
        }
    }
    Ok(())
}
