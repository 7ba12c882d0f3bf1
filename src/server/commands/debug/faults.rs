//! `DEBUG` subcommands for the tests that look for faults: clocks that are wrong, and defects on purpose.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rustix::process::Signal;

use crate::clock;
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::fail_point;
use crate::raft;
use crate::server::commands::call::{Call, Executed};
use crate::shard::{Defect, PanicWhen, PlantedPanic};
use crate::stats::migrations::Mistake;

/// `DEBUG CLOCK OFFSET ms`: the time of day is wrong by so much from now on. `DEBUG CLOCK SLEPT ms`: the machine has
/// just slept for so long. `DEBUG CLOCK HELD ms`: it was held for so long, as a virtual machine, and did not notice.
pub(super) fn clock(call: &mut Call<'_>) -> Executed {
    let ms = call.integer_at(3)?;
    if call.is_word(2, "OFFSET") {
        tracing::warn!(offset_ms = ms, "DEBUG CLOCK: applying an offset to the wall clock");
        clock::set_offset_ms(ms);
    } else if call.is_word(2, "HELD") {
        tracing::warn!(ms, "DEBUG CLOCK: simulating a machine pause");
        clock::pretend_hold(ms);
    } else if call.is_word(2, "SLEPT") {
        let ms = u64::try_from(ms).map_err(|_| CommandError::Static("ERR sleep time must not be negative"))?;
        tracing::warn!(ms, "DEBUG CLOCK: simulating a machine suspend");
        raft::clock::pretend_sleep(Duration::from_millis(ms));
    } else {
        return Err(SYNTAX);
    }
    call.ok()
}

/// `DEBUG FAIL point KILL|STOP|OFF`: see [`fail_point`].
pub(super) fn fail(call: &mut Call<'_>) -> Executed {
    let actions = [("KILL", Some(Signal::KILL)), ("STOP", Some(Signal::STOP)), ("OFF", None)];
    let (_, signal) = actions.into_iter().find(|(word, _)| call.is_word(3, word)).ok_or(SYNTAX)?;
    if !fail_point::arm(&String::from_utf8_lossy(call.args[2]), signal) {
        return Err(CommandError::Static("ERR no such fail point"));
    }
    call.ok()
}

/// `DEBUG HOLD-READ OF name|STATUS|OFF`: see [`fail_point::hold_read`].
pub(super) fn hold_read(call: &mut Call<'_>) -> Executed {
    match call.args.len() {
        4 if call.is_word(2, "OF") => fail_point::hold_read(Some(call.args[3])),
        3 if call.is_word(2, "OFF") => fail_point::hold_read(None),
        3 if call.is_word(2, "STATUS") => {
            call.reply().integer(i64::from(fail_point::holds_read()));
            return Ok(None);
        }
        _ => return Err(SYNTAX),
    }
    call.ok()
}

/// `DEBUG PANIC`: a command has a defect and panics in the middle of its reply. (In Redis the process ends.)
pub(super) fn panic(call: &mut Call<'_>) -> Executed {
    call.reply().array(2);
    panic!("panic requested by DEBUG PANIC");
}

/// `DEBUG PLANT defect`: from now on, and until it is started again, this node does what it must never do.
///
/// `DEBUG PLANT PANIC key` and `DEBUG PLANT PANIC-HALF-WAY key`: commands whose first argument is this key panic, the
/// latter after a change. `DEBUG PLANT PANIC-EXPIRY key`: its removal does, when its time has come. The log says so, so they do on
/// every replica and after a restart.
pub(super) fn plant(call: &mut Call<'_>) -> Executed {
    let panics =
        [("PANIC", PanicWhen::First), ("PANIC-HALF-WAY", PanicWhen::HalfWay), ("PANIC-EXPIRY", PanicWhen::Expiry)];
    if let Some((_, when)) = panics.into_iter().find(|(word, _)| call.is_word(2, word)) {
        let key = call.args.get(3).ok_or(SYNTAX)?.to_vec();
        tracing::error!(?when, "DEBUG PLANT: injected a panic into operations on a key");
        let planted = PlantedPanic { when, key };
        call.server.router().shards().for_each(|shard| shard.plant_panic(Some(planted.clone())));
        return call.ok();
    }
    let mistakes = [
        ("TAKE-EARLY", Mistake::TakesEarly),
        ("TAKE-BACK-ON-TIMEOUT", Mistake::TakesBackOnTimeout),
        ("TAKE-BACK-ON-NO", Mistake::TakesBackOnNo),
    ];
    if let Some((_, mistake)) = mistakes.into_iter().find(|(word, _)| call.is_word(2, word)) {
        tracing::error!(?mistake, "DEBUG PLANT: injected a bug into this node");
        *call.server.counters.migrations.planted.lock() = Some(mistake);
        return call.ok();
    }
    if call.is_word(2, "FIRST-RUN-COUNTS") {
        tracing::error!("DEBUG PLANT: injected a bug into this node's transactions across shards");
        call.server.counters.cross_shard.first_run_counts.store(true, Relaxed);
        return call.ok();
    }
    let defect = if call.is_word(2, "ACKNOWLEDGE-BEFORE-COMMIT") {
        Defect::AcknowledgesBeforeCommit
    } else if call.is_word(2, "READ-WITHOUT-LEASE") {
        Defect::ReadsWithoutLease
    } else if call.is_word(2, "PANIC-IN-READS") {
        Defect::PanicsInReads
    } else if call.is_word(2, "PROPOSER-PANICS") {
        Defect::ProposerPanics
    } else if call.is_word(2, "SWEEP-PAST-LOCK") {
        Defect::SweepsPastLocks
    } else if call.is_word(2, "GUARD-WITHOUT-WATCHES") {
        Defect::GuardsWithoutWatches
    } else if call.is_word(2, "VALIDATE-IGNORES-LOCKS") {
        Defect::ValidationIgnoresLocks
    } else if call.is_word(2, "NO-WAKE-AFTER-UNLOCK") {
        Defect::NoWakeAfterUnlock
    } else if call.is_word(2, "UNSYNCED-PREPARE") {
        Defect::UnsyncedPrepare
    } else {
        return Err(SYNTAX);
    };
    tracing::error!(?defect, "DEBUG PLANT: injected a bug into this node");
    call.server.router().shards().for_each(|shard| shard.plant(defect));
    call.ok()
}
