//! `MEMORY`.

use std::sync::Arc;

use super::call::{CANNOT_READ, Call, DONE, Executed, late_error};
use super::memory_report::{MemoryReport, human};
use crate::cluster::node::ask;
use crate::cluster::node::errors::NO_LEADER;
use crate::command::CommandSpec;
use crate::resp::Reply;
use crate::server::monitoring::memory as process_memory;
use crate::storage::Address;
use crate::types::{ReadPolicy, ShardId};

/// MEMORY DOCTOR does not analyze a server that uses less than this.
const DOCTOR_MIN_USED_BYTES: u64 = 5 << 20;
/// MEMORY DOCTOR reports an overhead only if it exceeds this.
const EXCESS_BYTES_MIN: i64 = 10 << 20;
/// MEMORY DOCTOR reports an average client size above this.
const CLIENT_BYTES_MAX: u64 = 200 * 1024;

pub(super) fn memory(call: &mut Call<'_>) -> Executed {
    match call.subcommand().as_str() {
        "DOCTOR" => {
            let report = doctor(&MemoryReport::take(call.server), call.server.clients.len() as u64);
            call.text(&report)
        }
        "HELP" => call.help("MEMORY"),
        "MALLOC-STATS" => malloc_stats(call),
        "PURGE" => {
            process_memory::purge();
            call.server.compact();
            call.ok()
        }
        "STATS" => stats(call),
        "USAGE" => usage(call),
        _ => Err(call.wrong_subcommand()),
    }
}

fn usage(call: &mut Call<'_>) -> Executed {
    let samples = CommandSpec::memory_samples(call.args)?;
    let (db, key, protocol) = (call.session.db, call.args[2], call.session.protocol);
    let (server, router) = (Arc::clone(call.server), call.server.router());
    if router.is_empty() {
        return Err(CANNOT_READ);
    }
    let position = router.position_of_key(key);
    let write = |reply: &mut Reply<'_>, bytes: Option<u64>| match bytes {
        Some(bytes) => reply.integer(i64::try_from(bytes).unwrap_or(i64::MAX)),
        None => reply.null(),
    };
    let (here, at) = (router.target(position).serving(), Address::new(db, key));
    let policy = server.policy_for(call.session, db, [key]).stricter(ReadPolicy::Lease);
    let trusts_lease = policy != ReadPolicy::ReadIndex;
    // Do not read directly if the slot or a key in it is locked: the transaction that holds the lock may already have
    // been acknowledged to its client.
    let here = here.filter(|shard| server.cluster.is_none() || (trusts_lease && !shard.locks.is_locked(at.slot)));
    if let Some(bytes) = here.and_then(|shard| shard.memory_usage(at, samples)) {
        write(&mut call.reply(), bytes?);
        return DONE;
    }
    if server.cluster.is_none() {
        return Err(CANNOT_READ);
    }
    let (slot, key, samples) = (at.slot, key.to_vec(), samples as u64);
    let question =
        move |shard: ShardId| ask::Question::MemoryUsage { shard: shard.0, db: db.0, key: key.clone(), samples };
    Ok(Some(Box::pin(async move {
        match server.ask_owner(slot, policy, question).await {
            Ok((_, ask::Reply::MemoryUsage(bytes))) => {
                let mut out = Vec::new();
                write(&mut Reply::new(&mut out, protocol), bytes);
                out.into()
            }
            _ => late_error(protocol, NO_LEADER),
        }
    })))
}

enum Figure {
    Count(i64),
    Ratio(f64),
}

fn stats(call: &mut Call<'_>) -> Executed {
    let report = MemoryReport::take(call.server);
    let count = |value: u64| Figure::Count(i64::try_from(value).unwrap_or(i64::MAX));
    let before = [
        ("peak.allocated", count(report.peak)),
        ("total.allocated", count(report.used)),
        ("startup.allocated", count(report.startup)),
        ("replication.backlog", count(0)),
        ("clients.slaves", count(0)),
        ("clients.normal", count(report.clients)),
        ("cluster.links", count(0)),
        ("aof.buffer", count(report.log_queue)),
        ("lua.caches", count(0)),
        ("functions.caches", count(0)),
    ];
    let [fragmentation, resident, extra, total] = report.overheads();
    let after = [
        ("overhead.total", count(report.overhead)),
        ("keys.count", count(report.keys)),
        ("keys.bytes-per-key", count(report.per_key())),
        ("dataset.bytes", count(report.dataset)),
        ("dataset.percentage", Figure::Ratio(report.dataset_percent())),
        ("peak.percentage", Figure::Ratio(report.peak_percent())),
        ("allocator.allocated", count(report.allocator.allocated)),
        ("allocator.active", count(report.allocator.active)),
        ("allocator.resident", count(report.allocator.resident)),
        ("allocator-fragmentation.ratio", Figure::Ratio(fragmentation.0)),
        ("allocator-fragmentation.bytes", Figure::Count(fragmentation.1)),
        ("allocator-rss.ratio", Figure::Ratio(resident.0)),
        ("allocator-rss.bytes", Figure::Count(resident.1)),
        ("rss-overhead.ratio", Figure::Ratio(extra.0)),
        ("rss-overhead.bytes", Figure::Count(extra.1)),
        ("fragmentation", Figure::Ratio(total.0)),
        ("fragmentation.bytes", Figure::Count(total.1)),
    ];
    let mut reply = call.reply();
    reply.map(before.len() + report.databases.len() + report.engines.len() + after.len());
    let figures = |reply: &mut crate::resp::Reply<'_>, figures: &[(&str, Figure)]| {
        for (name, figure) in figures {
            reply.bulk(name.as_bytes());
            match figure {
                Figure::Count(value) => reply.integer(*value),
                Figure::Ratio(value) => reply.double(*value),
            }
        }
    };
    figures(&mut reply, &before);
    for database in &report.databases {
        reply.bulk_display(format_args!("db.{}", database.number));
        // Engines do not account for tables and expiries separately from the data.
        reply.map(3);
        for part in ["overhead.hashtable.main", "overhead.hashtable.expires", "overhead.hashtable.slot-to-keys"] {
            reply.bulk(part.as_bytes());
            reply.integer(0);
        }
    }
    for (engine, bytes) in &report.engines {
        reply.bulk_display(format_args!("engine.{engine}"));
        reply.integer(i64::try_from(*bytes).unwrap_or(i64::MAX));
    }
    figures(&mut reply, &after);
    DONE
}

fn doctor(report: &MemoryReport, clients: u64) -> String {
    if report.used < DOCTOR_MIN_USED_BYTES {
        return "This server uses too little memory for a meaningful analysis.\n".to_owned();
    }
    let mut findings = Vec::new();
    if report.peak > report.used + report.used / 2 {
        findings.push(format!(
            "Peak: memory usage peaked at {}, more than 150% of the current usage. The allocator may retain freed \
             memory; try MEMORY PURGE to release it.",
            human(report.peak)
        ));
    }
    let [fragmentation, resident, extra, total] = report.overheads();
    let excessive = |(ratio, bytes): (f64, i64), ratio_max: f64| ratio > ratio_max && bytes > EXCESS_BYTES_MIN;
    if excessive(total, 1.4) {
        findings.push(format!(
            "Resident memory: the process RSS is {:.2} times the used memory. RSS includes the caches of disk engines \
             and memory-mapped files.",
            total.0
        ));
    }
    if excessive(fragmentation, 1.1) {
        findings.push(format!(
            "Fragmentation: the allocator's active pages take {:.2} times the allocated memory. Compaction \
             runs by itself; MEMORY PURGE starts it now.",
            fragmentation.0
        ));
    }
    if excessive(resident, 1.1) {
        findings.push(format!(
            "Allocator: its resident memory is {:.2} times its active pages; MEMORY PURGE releases the excess.",
            resident.0
        ));
    }
    if excessive(extra, 1.1) {
        findings.push(format!(
            "Outside the allocator: the process RSS is {:.2} times the allocator's resident memory, usually because \
             of memory-mapped files.",
            extra.0
        ));
    }
    if clients > 0 && report.clients / clients > CLIENT_BYTES_MAX {
        findings.push(
            "Clients: client buffers average more than 200 kB; use CLIENT LIST to find the large ones.".to_owned(),
        );
    }
    if findings.is_empty() {
        return "No memory issues were found.\n".to_owned();
    }
    findings.iter().map(|finding| format!(" * {finding}\n")).collect()
}

fn malloc_stats(call: &mut Call<'_>) -> Executed {
    let mut text = Vec::new();
    if tikv_jemalloc_ctl::stats_print::stats_print(&mut text, Default::default()).is_err() || text.is_empty() {
        text = b"Allocator statistics are not available.\n".to_vec();
    }
    call.reply().verbatim("txt", &text);
    DONE
}
