//! Raft groups: replication, leader leases, snapshots and the write-ahead log.
//!
//! A [`Group`] replicates opaque payloads in order, and passes the committed ones to a [`StateMachine`]. Each shard is
//! a group, and so is the cluster's metadata. This module knows nothing about commands or storage. It is built on
//! openraft, and no other module may use openraft's API.
//!
//! # The life of a proposal
//! In a cluster, `Group::propose` queues the payload for the group's *core*, which is openraft's main task. The core
//! appends it to the [`SharedLog`], which all groups of a node share so that one write and one sync serve them all
//! (`log`). It also sends the entry to the followers over the bus (`network`), where `peers` receives it. Once a
//! majority has the entry, `state_machine` applies it and runs the proposer's callback. A group's raft tasks share one
//! thread (`threads`).
//!
//! A standalone server has one voter and needs no core: the proposer appends and applies the entry itself (`direct`). A
//! core can take over while the group runs (`joining`).
//!
//! # Reads
//! A linearizable read first waits for a read index (`reads`), for which a quorum confirms the leader
//! (`confirmations`). A leader can instead rely on its lease (`lease`). A leader that serves reads announces only
//! commits that it has applied (`notices`), so no follower is ahead of it.
//!
//! An idle group *quiesces* (`quiescence`): its timers stop, and one coalesced heartbeat per pair of nodes carries the
//! followers' promise not to vote, so the lease stays valid.
//!
//! # Snapshots
//! The group's owner decides when to take a snapshot and purge the log (`compaction`). A follower that lacks purged
//! entries is sent a snapshot (`send`, `receive`). While there is disk space, entries are retained for such followers
//! (`copies`), for absent voters (`absence`) and for backups (`archiving`).
//!
//! # Lost state
//! Raft assumes that a voter never forgets its vote or an acknowledged entry. A power loss with `appendfsync everysec`,
//! a corrupt disk or a restored directory breaks that assumption. Such a voter is *untrusted* until a leader has
//! brought it up to date (`votes`), and elections count its vote under stricter rules (`tally`, `candidacy`). `rebuild`
//! and `restored` reset or keep such a replica.
//!
//! # Invariants
//! - The log is purged only up to a snapshot that is on disk, unless the log is kept in memory.
//! - On a full disk, the log waits for space and a failed snapshot is reported to its caller, because openraft would
//!   stop the group. A failure to install a received snapshot does stop it.
//! - Only the bus decides that a peer is gone. Snapshot transfers wait for a slow peer, and so do appends unless they
//!   block a purge (`network::appends`).
//!
//! # Caveats
//! - The lease is not openraft's, whose clock stops during a suspend and which does not see coalesced heartbeats. It
//!   assumes a clock drift below 10%, and is unsafe if a host pauses a virtual machine together with its clocks.
//! - `ProposeError::Unknown` means that the entry may still be committed.
//! - Peers are trusted: raft does not tolerate malicious members.
//!
//! The protocols are described in `docs/internals/log.md`, `cluster.md`, `snapshots.md` and `slowness.md`.

mod absence;
mod acknowledged;
mod archiving;
mod async_runtime;
mod blocking;
mod candidacy;
pub mod clock;
pub mod codec;
mod compaction;
mod confirmations;
mod copies;
mod demand;
mod direct;
mod election_timer;
mod errors;
pub(crate) mod group;
mod hold;
mod joining;
mod lease;
pub mod log;
mod members;
pub(crate) mod network;
mod notices;
mod options;
mod peers;
mod proposals;
mod quiescence;
mod quorum;
mod reads;
pub mod rebuild;
mod receive;
pub(crate) mod restored;
mod role;
mod round_timer;
mod screen;
mod send;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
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

pub(crate) use copies::CopyProgress;
pub use errors::{GroupError, ProposeError, SnapshotError};
pub use group::Group;
pub(crate) use group::GroupStatus;
pub(crate) use lease::Leadership;
pub use log::{FsyncPolicy, LogError, LogOptions, SharedLog, StallReason};
pub(crate) use members::{Members, MembershipError};
pub(crate) use options::ClusterOptions;
pub use options::GroupOptions;
#[cfg(test)]
pub(crate) use options::Timing;
pub(crate) use peers::note_damage;
pub(crate) use quorum::Confirmation;
pub(crate) use reads::ReadError;
pub use role::Role;
pub(crate) use screen::Screen;
pub(crate) use threads::start_runtime;

use crate::types::LogIndex;

/// The state that a group replicates.
pub trait StateMachine: Send + 'static {
    /// Applies one committed payload. Called in log order, and at most once per index for this instance. `term` is the
    /// term of the leader that appended the entry. Return an error only for a local failure: it stops the group.
    fn apply(&mut self, index: LogIndex, term: u64, payload: &Bytes) -> io::Result<()>;
    /// Called instead of `apply` for an entry without a payload (a blank or membership entry).
    fn skip(&mut self, index: LogIndex, term: u64) -> io::Result<()>;
    /// Returns a predicate for payloads that must be synced before they count as written, under every fsync policy
    /// except `Memory`. The predicate runs for every appended payload, on leaders and followers.
    fn must_sync(&self) -> fn(&[u8]) -> bool {
        |_| false
    }
    /// Freezes the state at the last applied entry. The returned job writes it out while later entries are applied.
    fn begin_snapshot(&mut self) -> io::Result<Box<dyn SnapshotJob>>;
    /// Freezes a self-contained copy of the state for another replica, for use when regular snapshots depend on local
    /// files. `newest` is the path and body offset of the newest snapshot. Returns `None` if that snapshot can be sent
    /// as it is.
    fn begin_whole_snapshot(&mut self, newest: Option<(&Path, u64)>) -> io::Result<Option<Box<dyn SnapshotJob>>> {
        let _ = newest;
        Ok(None)
    }
    /// Replaces the whole state with a snapshot body written by [`SnapshotJob::write`]. `index` and `term` identify the
    /// last entry in the snapshot.
    ///
    /// The body starts at `body_offset` and is followed by this module's footer, so the state machine's format must
    /// mark its own end. Blocking; not called on a runtime worker.
    fn restore(&mut self, index: LogIndex, term: u64, body: &Path, body_offset: u64) -> io::Result<()>;
}

/// The slow part of taking a snapshot.
pub trait SnapshotJob: Send {
    /// Writes the snapshot body. Blocking; not called on a runtime worker. An error, or dropping the job without this
    /// call, abandons the snapshot.
    fn write(self: Box<Self>, out: &mut dyn io::Write) -> io::Result<()>;
}
