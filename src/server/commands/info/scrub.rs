//! The `scrub` section of `INFO`.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::Writer;
use crate::server::Server;

pub(super) fn scrub(out: &mut Writer, server: &Server) {
    let (stats, replicas) = (&server.counters.scrub, server.replicas());
    out.title("Scrub");
    out.field("scrub_in_progress", u8::from(stats.is_requested.load(SeqCst) || stats.is_running.load(SeqCst)));
    out.field("scrub_passes", stats.passes.load(Relaxed));
    out.field("scrub_last_pass_time", stats.last_pass_ms.load(Relaxed) / 1000);
    out.field("scrub_bytes_read", stats.bytes_read());
    out.field("scrub_comparisons", stats.comparisons.load(Relaxed));
    out.field("scrub_incomplete_comparisons", stats.incomplete_comparisons.load(Relaxed));
    out.field("scrub_findings", stats.findings.load(Relaxed));
    let damaged = replicas.iter().filter(|shard| shard.recovery.damage().is_some()).count();
    out.field("scrub_open_problems", damaged + stats.problems().len());
    out.field("scrub_last_finding", stats.last_finding().replace(char::is_control, " "));
    out.field(
        "scrub_replicas_without_checksums",
        replicas.iter().filter(|shard| shard.recovery.lacks_checksums()).count(),
    );
}
