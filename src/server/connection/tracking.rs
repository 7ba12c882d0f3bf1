//! The session's side of client-side caching: records the keys that its client reads.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::session::Session;
use crate::command::{CommandSpec, Flags, Handler, ServerCommand, Waiting, keys_of};
use crate::pubsub::{Tracker, TrackerId, TrackingMode};
use crate::script::Invocation;
use crate::server::Server;
use crate::server::dispatch::transaction::Queued;

/// Returns the keys on which a command's reply depends, if a client may cache that reply.
fn cached_keys<'a>(spec: &CommandSpec, args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let is_cached = matches!(spec.handler, Handler::Read(_)) || spec.flags.has(Flags::SCRIPT);
    let keys = if is_cached { keys_of(spec, args).unwrap_or_default() } else { Default::default() };
    keys.into_iter().map(|(index, _)| args[index])
}

/// Returns whether a request is a script call with a tracker, for which the script records the keys that it reads.
pub(in crate::server) fn is_tracked_script(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    spec.flags.has(Flags::SCRIPT) && Invocation::split(args).is_some_and(|(it, _)| it.tracker.is_some())
}

impl Session {
    /// If tracking is on, records the keys that a command reads and whether it may write.
    pub(in crate::server) fn track(&self, server: &Server, spec: &'static CommandSpec, args: &[&[u8]]) {
        let Some(tracker) = &self.tracker else { return };
        tracker.holds_pushes.store(false, Relaxed);
        if self.tracks_reads(tracker) {
            if Waiting::of(spec, args).is_some() {
                // An invalidation could overtake a blocked client's reply, so always invalidate the keys after it.
                tracker.note_untracked(cached_keys(spec, args));
            } else {
                server.pubsub.tracking.note_read(tracker, cached_keys(spec, args));
            }
        }
        if spec.is_write() || spec.flags.has(Flags::SCRIPT) {
            tracker.note_write();
        }
    }

    /// Returns the ID of the tracker for the keys that the next script reads, if they are tracked.
    pub(in crate::server) fn script_tracker(&self) -> Option<u64> {
        let tracker = self.tracker.as_ref()?;
        self.tracks_reads(tracker).then_some(tracker.id.0)
    }

    fn tracks_reads(&self, tracker: &Tracker) -> bool {
        match tracker.mode() {
            TrackingMode::Reads => true,
            TrackingMode::OptIn => self.has_opted,
            TrackingMode::OptOut => !self.has_opted,
            TrackingMode::Broadcast => false,
        }
    }

    /// Ends the effect of `CLIENT CACHING`, which survives other CLIENT commands and covers a whole transaction.
    pub(in crate::server) fn consume_caching_flag(&mut self, name: &[u8]) {
        self.has_opted &= self.transaction.is_some() || name.eq_ignore_ascii_case(b"client");
    }

    /// Schedules the invalidation of the keys read by a transaction after its own CLIENT TRACKING or CACHING. Its reads
    /// began before that command took effect, so their keys may be missing from the tracking table.
    pub(super) fn track_late(&mut self, commands: &[Queued]) {
        let Some(tracker) = &self.tracker else { return };
        let turns_on = |queued: &Queued| {
            let is = |word: &[u8]| queued.borrowed()[1].eq_ignore_ascii_case(word);
            matches!(queued.spec.handler, Handler::Server(ServerCommand::Client)) && (is(b"tracking") || is(b"caching"))
        };
        if self.tracks_reads(tracker) {
            for queued in commands.iter().skip_while(|queued| !turns_on(queued)) {
                tracker.note_untracked(cached_keys(queued.spec, &queued.borrowed()));
                if queued.spec.flags.has(Flags::SCRIPT) {
                    tracker.note_unknown_reads();
                }
            }
        }
        self.has_opted = false;
    }

    /// Returns whether received pushes must be held until the blocked client has its reply.
    pub(super) fn holds_pushes(&self) -> bool {
        self.client.waits.load(Relaxed)
            && self.tracker.as_ref().is_some_and(|tracker| tracker.holds_pushes.load(Relaxed))
    }

    pub(in crate::server) fn set_tracker(&mut self, tracker: Option<Arc<Tracker>>) {
        self.client.mailbox.set_tracker(tracker.as_ref().map_or(TrackerId::NONE, |tracker| tracker.id));
        self.client.tracker.lock().clone_from(&tracker);
        self.tracker = tracker;
    }

    pub(in crate::server) fn stop_tracking(&mut self, server: &Server) {
        if let Some(tracker) = &self.tracker {
            server.pubsub.tracking.stop(tracker);
            self.set_tracker(None);
            self.has_opted = false;
        }
    }
}
