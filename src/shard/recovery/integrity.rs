//! Handles a corrupt replica, and adds checksums to a B+ tree that lacks them.
//!
//! A replica is *damaged* once a read finds corruption in an engine's files, or its data differs from the majority's.
//! If the shard has other voters, the replica is then treated as diverged (`history`): it serves nothing, transfers
//! leadership, sends no snapshots, and is rebuilt when the others can spare it. Until then it keeps voting. A shard's
//! only replica keeps serving its intact data.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Recovery;
use super::scrub::Digests;
use crate::clock;
use crate::runtime::block_in_place;
use crate::shard::Shard;

/// Name of the file that holds the reason why a replica awaits a rebuild. The rebuild deletes it.
const MARKER: &str = "DAMAGED";
/// The amount of row data that gets checksums in one step, with the store locked.
const CONVERSION_STEP_BYTES: usize = 512 << 10;
/// The pause after a step, as a multiple of the step's duration.
const CONVERSION_PAUSE: u32 = 9;
/// The pause after a step that failed because the disk is full.
const CONVERSION_RETRY: Duration = Duration::from_secs(10);

pub(in crate::shard) struct Integrity {
    pub(super) dir: PathBuf,
    damage: OnceLock<String>,
    lacks_checksums: AtomicBool,
    lacks_engine_files: AtomicBool,
    convert_at: Mutex<Instant>,
    /// True from when the replica is opened until the scrub first starts to verify its files.
    pub(super) is_unverified: AtomicBool,
    pub(super) digests: Digests,
}

impl Integrity {
    pub(in crate::shard) fn open(dir: &Path, replicated: bool) -> Self {
        let reason = fs::read(dir.join(MARKER)).ok().filter(|_| replicated);
        Self {
            dir: dir.to_owned(),
            damage: reason.map_or_else(OnceLock::new, |text| String::from_utf8_lossy(&text).into_owned().into()),
            lacks_checksums: AtomicBool::new(false),
            lacks_engine_files: AtomicBool::new(false),
            convert_at: Mutex::new(clock::instant()),
            is_unverified: AtomicBool::new(true),
            digests: Digests::default(),
        }
    }

    fn mark(&self, reason: &str) -> io::Result<()> {
        let mut file = fs::File::create(self.dir.join(MARKER))?;
        file.write_all(reason.as_bytes())?;
        file.sync_all()
    }
}

impl Shard {
    /// Returns a description of the damage and the next step, for an operator.
    pub(crate) fn damage_problem(&self) -> Option<String> {
        let reason = self.recovery.damage()?;
        let next = if self.has_other_voters() {
            "it is out of service, and will be rebuilt as soon as an intact replica leads"
        } else {
            "there is no other replica: restore the data directory from a backup"
        };
        Some(format!("the replica of shard {} is damaged ({reason}); {next}", self.id.0))
    }

    pub(crate) fn report_damage(&self, reason: &str) {
        if self.recovery.integrity.damage.set(reason.to_owned()).is_ok()
            && let Some(problem) = self.damage_problem()
        {
            tracing::error!(shard = self.id.0, "{problem}");
            self.counters.scrub.note_finding(&problem);
        }
    }

    fn has_other_voters(&self) -> bool {
        self.is_replicated() && self.status().voters.iter().any(|voter| *voter != self.node)
    }

    /// Acts on damage that reads have found, and adds checksums. Called by the ticker.
    pub(in crate::shard) fn maintain_integrity(&self) {
        let (integrity, mut is_conversion_due) = (&self.recovery.integrity, false);
        // If a writer holds the lock, retry on the next tick.
        if let Some(store) = self.store.try_read() {
            let found = store.damage().filter(|_| self.recovery.damage().is_none());
            found.into_iter().for_each(|it| self.report_damage(it));
            integrity.lacks_checksums.store(store.lacks_checksums(), Relaxed);
            is_conversion_due = store.lacks_checksums() && clock::instant() >= *integrity.convert_at.lock();
        }
        match self.recovery.damage() {
            Some(reason) => self.withdraw(reason),
            None if is_conversion_due && !self.space.is_full() => block_in_place(|| self.add_checksums()),
            None => {}
        }
    }

    fn withdraw(&self, reason: &str) {
        if self.recovery.history.is_foreign.load(Acquire) || !self.has_other_voters() {
            return;
        }
        if let Err(error) = self.recovery.integrity.mark(reason) {
            tracing::error!(shard = self.id.0, %error, "cannot record that the replica is damaged");
        }
        self.set_diverged(true);
    }

    fn add_checksums(&self) {
        let mut store = self.store.write();
        if self.lifecycle.is_stopped() {
            return;
        }
        let begun = clock::instant();
        let result = store.add_checksums(CONVERSION_STEP_BYTES);
        drop(store);
        self.reads.note_free();
        let mut pause = begun.elapsed() * CONVERSION_PAUSE;
        match result {
            Ok(()) => {}
            Err(error) if error.is_storage_full() => {
                tracing::warn!(shard = self.id.0, "adding checksums to the B+ tree is waiting for free disk space");
                pause = CONVERSION_RETRY;
            }
            Err(error) if error.is_damage() => self.report_damage(&error.to_string()),
            Err(error) => self.fail("adding checksums to the B+ tree failed", &error),
        }
        *self.recovery.integrity.convert_at.lock() = clock::instant() + pause;
    }
}

/// Looks for a deleted snapshot or engine directory. If other replicas can rebuild this one, reports it as damaged.
/// Otherwise returns true: a restart would lose the shard's keys. Blocking.
pub(crate) fn check_only_copy_is_lost(shard: &Shard) -> bool {
    let lacks_engine_files = &shard.recovery.integrity.lacks_engine_files;
    // A long script may hold the lock, so keep the last result until then.
    if let Some(store) = shard.store.try_read() {
        lacks_engine_files.store(store.lacks_files(), Relaxed);
    }
    if !(lacks_engine_files.load(Relaxed) || shard.group().lacks_snapshot()) || shard.lifecycle.is_stopped() {
        return false;
    }
    let can_be_rebuilt = shard.has_other_voters();
    if can_be_rebuilt {
        shard.report_damage("some of its files were deleted");
    }
    !can_be_rebuilt
}

impl Recovery {
    pub(crate) fn damage(&self) -> Option<&str> {
        self.integrity.damage.get().map(String::as_str)
    }

    pub(crate) fn lacks_checksums(&self) -> bool {
        self.integrity.lacks_checksums.load(Relaxed)
    }
}
