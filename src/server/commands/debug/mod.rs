//! `DEBUG`: subcommands for testing and inspection. Disabled unless `enable-debug-command` allows it.
//!
//! Switches for Redis internals that kvorum lacks are accepted as no-ops, so that Redis's own tests can set them.
//! Redis's subcommands that would crash the process or make replicas diverge are rejected. PLANT injects a bug into a
//! node, to prove that the fault tests detect it.

mod faults;
mod help;
mod inspect;
mod migrations;
mod populate;

use std::sync::Arc;
use std::time::Duration;

use super::call::{Call, Executed, late_error, late_ok};
use super::config;
use crate::command::CommandError;
use crate::command::error::NOT_INTEGER;
use crate::raft::SnapshotError;
use crate::resp::samples;
use crate::server::replies::lossy;
use crate::settings::Setting;
use crate::types::glob;
use crate::types::number::{parse_f64, parse_i64};

const SLEEP_MAX_SECONDS: f64 = 1e9;
const SNAPSHOT_POLL: Duration = Duration::from_millis(5);

pub(super) fn debug(call: &mut Call<'_>) -> Executed {
    if !call.server.settings.consents(Setting::EnableDebugCommand, call.origin()) {
        return Err(CommandError::Static(
            "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it \
             from a local connection, otherwise you need to set this option in the configuration file, and then \
             restart the server.",
        ));
    }
    match (call.subcommand().as_str(), call.args.len()) {
        ("HELP", 2) => help::help(call),
        ("CLOCK", 4) => faults::clock(call),
        ("CONFIG-REWRITE-FORCE-ALL", 2) => {
            let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
            Ok(Some(Box::pin(async move { config::rewrite_config_reply(server, protocol).await })))
        }
        ("DIGEST", 2) => inspect::digest(call),
        ("DIGEST", 3) if call.is_word(2, "REPLICAS") => inspect::replica_digests(call),
        ("DIGEST-VALUE", 2..) => inspect::look(call, inspect::digest_value),
        ("ERROR", 3) => Err(CommandError::Text(lossy(call.args[2]).into_owned())),
        ("FAIL", 4) => faults::fail(call),
        ("HOLD-READ", 3 | 4) => faults::hold_read(call),
        ("HTSTATS", 3) => inspect::htstats(call),
        ("HTSTATS-KEY", 3) => inspect::look(call, inspect::htstats_key),
        ("LISTPACK", 3) => inspect::look(call, inspect::listpack),
        ("LOADAOF", 2) => reload(call, &[]),
        ("LOG", 3) => {
            tracing::warn!("DEBUG LOG: {}", lossy(call.args[2]));
            call.ok()
        }
        ("MIGRATIONS", 2) => migrations::holdings(call),
        ("MIGRATIONS", 4) if call.is_word(2, "DIGEST") => migrations::compare_digests(call),
        ("OBJECT", 3) => inspect::look(call, inspect::object),
        ("PANIC", 2) => faults::panic(call),
        ("PLANT", 3 | 4) => faults::plant(call),
        ("POPULATE", 3..=5) => populate::populate(call),
        ("PROTOCOL", 3) => samples::write(call.args[2], &mut call.reply()).map(|()| None).map_err(CommandError::Static),
        ("QUICKLIST", 3 | 4) => Err(CommandError::Static("ERR Not a quicklist encoded object.")),
        ("RELOAD", 2..) => reload(call, &["MERGE", "NOFLUSH", "NOSAVE"]),
        ("RING", 5) => migrations::ring(call),
        ("SDSLEN", 3) => inspect::look(call, inspect::sdslen),
        ("SET-ACTIVE-EXPIRE", 3) => {
            let on = parse_i64(call.args[2]).unwrap_or(0) != 0;
            call.server.replicas().iter().for_each(|shard| shard.expiry.set_enabled(on));
            call.ok()
        }
        ("SET-DISABLE-DENY-SCRIPTS", 3) => {
            call.server.scripts.may_debug.store(call.integer_at(2)? != 0, std::sync::atomic::Ordering::Relaxed);
            call.ok()
        }
        ("SLEEP", 3) => sleep(call),
        ("STRINGMATCH-LEN", 4) => {
            let matched = glob::matches(call.args[2], call.args[3], false);
            call.integer(matched.into())
        }
        ("STRUCTSIZE", 2) => inspect::structsize(call),
        ("CLIENT-EVICTION", 2) if call.server.client_memory.is_limited() => Err(CommandError::Static(
            "ERR kvorum has no client memory buckets; use CLIENT LIST to see memory usage per client",
        )),
        ("CLIENT-EVICTION", 2) => Err(CommandError::Static("ERR maxmemory-clients is disabled.")),
        ("QUICKLIST-PACKED-THRESHOLD", 3) => quicklist_packed_threshold(call),
        ("REPLYBUFFER", 4) => replybuffer(call),
        ("AOF-FLUSH-SLEEP" | "DICT-RESIZING" | "PAUSE-CRON" | "SET-SKIP-CHECKSUM-VALIDATION", 3) => {
            parse_i64(call.args[2]).ok_or(NOT_INTEGER)?;
            call.ok()
        }
        ("CHANGE-REPL-ID", 2) => call.ok(),
        (name @ ("ASSERT" | "CRASH-AND-RECOVER" | "LEAK" | "OOM" | "REPLICATE" | "RESTART" | "SEGFAULT"), _) => {
            Err(CommandError::Text(format!(
                "ERR DEBUG {name} is not supported: it would terminate the process or make replicas diverge"
            )))
        }
        _ => Err(call.wrong_subcommand()),
    }
}

fn sleep(call: &mut Call<'_>) -> Executed {
    // Like Redis, treat a non-numeric argument as 0.
    let seconds = parse_f64(call.args[2]).unwrap_or(0.0).clamp(0.0, SLEEP_MAX_SECONDS);
    Ok(Some(Box::pin(async move {
        tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
        late_ok()
    })))
}

/// Takes a new snapshot, after any running one has finished, so that it contains all earlier writes.
fn reload(call: &mut Call<'_>, options: &[&str]) -> Executed {
    for index in 2..call.args.len() {
        if !options.iter().any(|option| call.is_word(index, option)) {
            return Err(CommandError::Static("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."));
        }
    }
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move {
        loop {
            match server.snapshot().await {
                Ok(()) => return late_ok(),
                Err(SnapshotError::InProgress) => tokio::time::sleep(SNAPSHOT_POLL).await,
                Err(error) => return late_error(protocol, &format!("ERR saving failed: {error}")),
            }
        }
    })))
}

/// A no-op: lists have no such threshold here.
fn quicklist_packed_threshold(call: &mut Call<'_>) -> Executed {
    let text = lossy(call.args[2]).to_ascii_lowercase();
    let digits = text.trim_end_matches(|unit: char| unit.is_ascii_alphabetic());
    if digits.parse::<u32>().is_err() {
        return Err(CommandError::Static("ERR argument must be a memory value bigger than 1 and smaller than 4gb"));
    }
    call.ok()
}

/// A no-op: reply buffers are not resized by a timer here.
fn replybuffer(call: &mut Call<'_>) -> Executed {
    if call.is_word(2, "peak-reset-time") {
        if !call.is_word(3, "never") && !call.is_word(3, "reset") {
            call.integer_at(3)?;
        }
        return call.ok();
    }
    if call.is_word(2, "resizing") {
        return call.ok();
    }
    Err(call.wrong_subcommand())
}
