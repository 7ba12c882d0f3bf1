//! Raft groups: the only module that knows openraft.
//!
//! A [`Group`] replicates opaque payloads (`Bytes`) in order and hands the committed ones to a
//! [`StateMachine`]. All groups of a node share one write-ahead log, [`SharedLog`]. This module
//! does not know commands or storage.
//!
//! | part | what it is |
//! |---|---|
//! | [`log`] | the shared write-ahead log |
//! | [`group`], `options` | a group's handle: propose, read gate; what it is opened with |
//! | `direct` | a group without a bus, which needs no raft core |
//! | `compaction` | taking a snapshot, and purging the log |
//! | `archiving` | the log that backups need, and the entry at which an image is taken |
//! | `joining` | a group that was opened without a bus gets one |
//! | `role` | the roles of a node in a group |
//! | [`state_machine`] | openraft's state machine, made of a [`StateMachine`] |
//! | [`snapshot`] | snapshot files |
//! | [`network`], `peers` | raft's messages on the bus: the side that asks, the side that answers |
//! | `notices`, `demand` | when followers hear of commits |
//! | `wire` | the bytes of these messages |
//! | `send`, `receive` | snapshots on the bus |
//! | [`clock`] | the clocks that leases are measured on |
//! | `lease`, `votes` | when a leader may read without asking; what a voter that forgot something may do |
//! | `quiescence`, `peers::heartbeats`, `ticks` | idle groups: their state, their coalesced heartbeats, and when raft's clock runs |
//! | `candidacy`, `election_timer` | when a replica may stand for election |
//! | `hold` | pauses a leader's state machine for the mark of a backup |
//! | `tally` | whose votes make a leader |
//! | `acknowledged` | what the voters have acknowledged, and when it was sent |
//! | `reads`, `members` | read indexes; voters, learners, and handing leadership over |
//! | [`rebuild`] | a replica that has lost its files, or its votes |
//! | [`restored`], `screen` | a replica whose files are an older copy; the peers that raft may talk to |
//! | `threads`, `async_runtime`, `watch` | the threads, tasks, timers and channels that openraft runs on |
//! | [`types`], [`codec`] | openraft's type parameters, and their bytes |
//!
//! # The way of a proposal
//! In a cluster, `propose` puts the payload into the queue of the group's core, a task of openraft's. The core
//! appends everything queued to the log with one call, on its own task when the policy is not
//! `always` (see `log::writer`). When the log reports the entries as flushed, they are committed,
//! the task of the state machine applies them, and the callback of each runs there.
//!
//! # Invariants
//! - A full disk never reaches openraft, which would stop the group: the log waits for room, and
//!   a snapshot that cannot be written is reported to who asked for it.
//! - The log is purged only up to a snapshot that is on disk.

mod absence;
mod acknowledged;
mod archiving;
mod async_runtime;
mod blocking;
mod candidacy;
pub mod clock;
pub mod codec;
mod compaction;
mod copies;
mod demand;
mod direct;
mod election_timer;
mod errors;
pub mod group;
mod hold;
mod joining;
mod lease;
pub mod log;
mod members;
pub mod network;
mod notices;
mod options;
mod peers;
mod proposals;
mod quiescence;
mod reads;
pub mod rebuild;
mod receive;
pub mod restored;
mod role;
mod screen;
mod send;
pub mod snapshot;
pub mod state_machine;
mod successor;
mod tally;
mod threads;
mod ticks;
pub mod types;
mod votes;
mod waking;
mod watch;
mod wire;

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use bytes::Bytes;

pub use copies::CopyProgress;
pub use errors::{GroupError, ProposeError, SnapshotError};
pub use group::{Group, GroupStatus};
pub use lease::Leadership;
pub use log::{FsyncPolicy, LogError, LogOptions, LogStats, SharedLog, StallReason};
pub use members::{Members, MembershipError};
pub use options::{ClusterOptions, GroupOptions, Timing};
pub(crate) use peers::note_damage;
pub use reads::ReadError;
pub use role::Role;
pub use screen::Screen;
pub use threads::start_runtime;

/// The bytes that `used_memory` leaves out for raft's preallocated queues: none, because the queues now grow on demand.
#[doc(hidden)]
pub fn reserved_bytes() -> u64 {
    0
}

use crate::types::LogIndex;

/// What a group replicates onto.
pub trait StateMachine: Send + 'static {
    /// Applies one committed payload. Called in log order, and in one process life never twice
    /// for an index. `term` is that of the leader that put the entry into the log.
    ///
    /// # Errors
    /// Only this machine's own failures; the group stops.
    fn apply(&mut self, index: LogIndex, term: u64, payload: &Bytes) -> io::Result<()>;
    /// An entry that carries no payload (blank or membership) was applied.
    fn skip(&mut self, index: LogIndex, term: u64) -> io::Result<()>;
    /// The test for payloads that count as written only when they are on disk, whatever the log's policy is. It runs for every
    /// appended entry, on leaders and followers.
    fn must_sync(&self) -> fn(&[u8]) -> bool {
        |_| false
    }
    /// Freezes the state as of the last applied entry; the job writes it out without holding
    /// service up.
    fn begin_snapshot(&mut self) -> io::Result<Box<dyn SnapshotJob>>;
    /// Freezes the state for another replica, where a snapshot rests on files of this one; `None` where the `newest`, a file and
    /// where its body begins, can be sent as it is.
    fn begin_whole_snapshot(&mut self, newest: Option<(&Path, u64)>) -> io::Result<Option<Box<dyn SnapshotJob>>> {
        let _ = newest;
        Ok(None)
    }
    /// Replaces the whole state by a snapshot's body, as [`SnapshotJob::write`] wrote it;
    /// `index` is the last entry it contains, and `term` that entry's. The body begins at `body_offset` and is followed by a
    /// footer of this layer: the machine's own format has to say where it ends. Blocking; called off
    /// the runtime's workers.
    fn restore(&mut self, index: LogIndex, term: u64, body: &Path, body_offset: u64) -> io::Result<()>;
}

/// The slow part of taking a snapshot.
pub trait SnapshotJob: Send {
    /// Writes the snapshot's body. Blocking; called off the runtime's workers. Dropping the job
    /// without calling this, or after an error, abandons the snapshot.
    fn write(self: Box<Self>, out: &mut dyn io::Write) -> io::Result<()>;
}
