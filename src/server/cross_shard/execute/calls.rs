//! Buffers the commands that scripts call, so that they are reported only if their run turns out to be valid.

use std::sync::atomic::Ordering::Relaxed;

use crate::command::CommandSpec;
use crate::script::{Event, Invocation};
use crate::server::Server;
use crate::types::Db;

enum Call {
    /// `args` are complete only if `is_shown`.
    Executed {
        spec: &'static CommandSpec,
        db: Db,
        args: Vec<Vec<u8>>,
        is_shown: bool,
        nanos: u64,
        has_failed: bool,
    },
    Rejected(&'static CommandSpec),
    Error(String),
    /// A script's request, and the command with which the script has flushed or swapped databases.
    Flush(Vec<Vec<u8>>, &'static CommandSpec),
}

/// The calls of a run's scripts, for the statistics and MONITOR.
#[derive(Default)]
pub(in crate::server::cross_shard) struct Calls(Vec<Call>);

impl Calls {
    /// `nanos` is the last command's duration. A denial goes to ACL LOG at once, even if the run is later discarded.
    pub(super) fn note(&mut self, server: &Server, event: Event<'_>, nanos: u64) {
        match event {
            Event::Executed(spec, db, args, has_failed) => {
                let is_shown = server.monitors.any();
                // The statistics need the name of a subcommand.
                let kept = if is_shown { args.len() } else { 2 * usize::from(!spec.subcommands.is_empty()) };
                let args = args.iter().take(kept).map(|arg| arg.to_vec()).collect();
                self.0.push(Call::Executed { spec, db, args, is_shown, nanos, has_failed });
            }
            Event::Rejected(spec) => self.0.push(Call::Rejected(spec)),
            Event::Error(text) => self.0.push(Call::Error(text.to_owned())),
            Event::Denied(user, denial) => {
                if let Some(observer) = server.counters.scripts.observer.get() {
                    observer.denied(user, denial);
                }
            }
        }
    }

    pub(super) fn note_flush(&mut self, request: &[&[u8]], invocation: &Invocation<'_>, command: &'static CommandSpec) {
        let request = request[..3].iter().map(|arg| arg.to_vec()).chain([invocation.encode()]);
        self.0.push(Call::Flush(request.collect(), command));
    }

    /// Reports the recorded commands to the statistics, MONITOR and the audit trail.
    pub(in crate::server::cross_shard) fn report(&self, server: &Server) {
        let counters = &server.counters;
        for call in &self.0 {
            match call {
                Call::Executed { spec, db, args, is_shown, nanos, has_failed } => {
                    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                    counters.of_request(spec, &args).record(*nanos, *has_failed, counters.tracks_latency());
                    if *is_shown && let Some(observer) = counters.scripts.observer.get() {
                        observer.executed(spec, *db, &args);
                    }
                }
                Call::Rejected(spec) => _ = counters.of(spec).rejected.fetch_add(1, Relaxed),
                Call::Error(text) => counters.errors.count(text),
                Call::Flush(request, command) => {
                    let request = Vec::from_iter(request.iter().map(Vec::as_slice));
                    counters.scripts.observer.get().inspect(|observer| observer.flushed(&request, command));
                }
            }
        }
    }
}
