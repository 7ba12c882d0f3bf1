//! Decides whether a node has the memory and disk space for a write. A logged write cannot be rejected, so every write
//! is checked here first.
//!
//! The client's node checks first. The shard's leader checks again for writes from other nodes and from transactions.
//! It also counts each write's bytes against the free disk space when it queues the write (`full_disk.rs`).

use std::time::Duration;

use crate::command::error::OUT_OF_MEMORY;
use crate::command::{CommandSpec, Flags, Growth, find, keys_of};
use crate::limits::SHORT_WRITE_MAX_BYTES;
use crate::shard::log_entry::{Record, Records};
use crate::shard::{CommandBatch, Shard};
use crate::stats::address_space;
use crate::stats::budget::Budget;
use crate::storage::Address;
use crate::types::{Db, UnixMs};

const NO_ADDRESS_SPACE: &str =
    "OOM the write may need more memory than the server's address space limit leaves; raise the limit (ulimit -v)";

/// A request is copied into a batch, a log entry, the log's buffer and the store.
const REQUEST_COPIES: u64 = 4;
/// An edit may copy a document and double its capacity, and a snapshot encodes it twice.
const DOCUMENT_COPIES: u64 = 5;
/// A string that grows doubles its capacity.
const STRING_COPIES: u64 = 2;
/// Maximum wait for the store's lock to get a value's size.
const STORE_TIMEOUT: Duration = Duration::from_millis(100);

pub type Write<'w> = (&'w CommandSpec, Db, &'w [&'w [u8]]);

#[derive(Clone, Copy)]
pub(crate) struct Admission<'a> {
    /// The node's memory limits; `None` for writes that are exempt from `maxmemory`.
    pub(crate) budget: Option<&'a Budget>,
    /// The node's replica of the shard that stores the write, if it has one.
    pub(crate) shard: Option<&'a Shard>,
}

impl<'a> Admission<'a> {
    /// Returns a check that applies all limits of a replica.
    pub(crate) fn of(shard: &'a Shard) -> Self {
        Self { budget: Some(&shard.counters.budget), shard: Some(shard) }
    }

    /// Returns the error for a write that does not fit, or `None` if it is admitted.
    #[inline]
    pub(crate) fn refusal(self, write: Write<'_>) -> Option<&'static str> {
        if self.is_limited() { self.judge(write) } else { None }
    }

    /// Returns the error for the first write of a batch that does not fit, if any.
    pub(crate) fn refusal_of_batch(self, batch: &CommandBatch) -> Option<&'static str> {
        let (mut records, mut args) = (Records::over(&batch.log), Vec::new());
        while self.is_limited() {
            if let Record::Command { db } = records.next(&mut args).ok()??
                && let Some(refusal) = self.judge((find(args.first()?)?, db, &args))
            {
                return Some(refusal);
            }
        }
        None
    }

    #[inline]
    fn is_limited(self) -> bool {
        self.budget.is_some_and(|budget| budget.is_full() || budget.has_full_keyspace())
            || self.shard.is_some_and(|shard| shard.space.refuses_growth())
            || address_space::is_limited()
    }

    #[cold]
    fn judge(self, (spec, db, args): Write<'_>) -> Option<&'static str> {
        let judged = spec.judged_as(args);
        let adds_data = judged.flags.has(Flags::DENYOOM);
        if self.budget.is_some_and(|budget| (adds_data && budget.is_full()) || budget.refuses(spec, db, args)) {
            return Some(OUT_OF_MEMORY);
        }
        // Check the disk only on the leader, because one follower's full disk does not stop the shard.
        if let Some(shard) = self.shard.filter(|shard| shard.space.lacks_disk_for(judged) && shard.leads()) {
            return Some(shard.space.refusal());
        }
        let may_allocate = adds_data || spec.flags.has(Flags::SCRIPT);
        let peak_bytes = (may_allocate && address_space::is_limited()).then(|| self.peak_bytes((spec, db, args)))?;
        (peak_bytes > SHORT_WRITE_MAX_BYTES as u64 && peak_bytes > address_space::free_bytes())
            .then_some(NO_ADDRESS_SPACE)
    }

    /// Estimates a write's peak memory use until it is in a snapshot. A failed allocation would abort the process.
    fn peak_bytes(self, write @ (spec, _, args): Write<'_>) -> u64 {
        let request_bytes: u64 = args.iter().map(|arg| arg.len() as u64).sum();
        let value_bytes = match spec.growth {
            Growth::Offset(_) => {
                // BITFIELD's values and the offsets of its reads do not extend the string.
                let is_write = |word: &[u8]| word.eq_ignore_ascii_case(b"SET") || word.eq_ignore_ascii_case(b"INCRBY");
                let of_fields = args.windows(4).filter(|it| is_write(it[0])).map(|it| spec.growth.bytes(it));
                let end = if spec.name == "BITFIELD" { of_fields.max().unwrap_or(0) } else { spec.growth.bytes(args) };
                // The stored size includes spare capacity, so assume growth if the write ends beyond half of it.
                if end > self.stored_bytes(write) / 2 { STRING_COPIES * end.min(u32::MAX.into()) } else { 0 }
            }
            _ if spec.flags.has(Flags::COPIES_STRING) => STRING_COPIES * self.stored_bytes(write),
            _ if spec.is_json() => DOCUMENT_COPIES * self.stored_bytes(write),
            _ => 0,
        };
        REQUEST_COPIES * request_bytes + value_bytes
    }

    /// Estimates the total stored size of a write's keys. Returns 0 without a replica, or if its store stays locked.
    fn stored_bytes(self, (spec, db, args): Write<'_>) -> u64 {
        // Lock recursively, because the caller may already hold the read lock.
        let Some(store) = self.shard.and_then(|shard| shard.store.try_read_recursive_for(STORE_TIMEOUT)) else {
            return 0;
        };
        let size_of = |key| store.engine(db, key).memory_usage(Address::new(db, key), 1, UnixMs(i64::MIN)).ok()?;
        keys_of(spec, args).unwrap_or_default().iter().filter_map(|&(at, _)| size_of(args[at])).sum::<usize>() as u64
    }
}
