//! Prefetches the keys of a batch of reads into the CPU caches, a few commands ahead.

use smallvec::SmallVec;

use crate::command::looked_up_arguments;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::shard::CommandBatch;
use crate::shard::log_entry::{Record, Records};
use crate::storage::store::Store;
use crate::storage::{Address, LookUp};

/// A second reader of a batch's records, which runs ahead of the one that executes them.
pub(super) struct Prefetcher<'b> {
    ahead: Records<'b>,
    /// The number of reads that are prefetched but not yet executed.
    left: usize,
}

impl<'b> Prefetcher<'b> {
    pub(super) fn new(batch: &'b CommandBatch) -> Self {
        // Skip the prefetch for a single lookup, which has no other cache miss to overlap with.
        Self { ahead: Records::over(&batch.local), left: usize::from(batch.ops.len() == 1) }
    }

    /// Call before each read. `args` is scratch space.
    #[inline]
    pub(super) fn advance(&mut self, store: &Store, args: &mut Vec<&'b [u8]>) {
        if self.left == 0 {
            self.prefetch(store, args);
            self.left = LOOK_AHEAD_COMMANDS_MAX;
        }
        self.left -= 1;
    }

    fn prefetch(&mut self, store: &Store, args: &mut Vec<&'b [u8]>) {
        let mut look_ups = SmallVec::<[LookUp<'_>; LOOK_AHEAD_COMMANDS_MAX]>::new();
        for _ in 0..LOOK_AHEAD_COMMANDS_MAX {
            let Ok(Some(Record::Command { db })) = self.ahead.next(args) else { break };
            let (key, member) = looked_up_arguments(args.first().copied().unwrap_or_default());
            if let Some(&key) = args.get(key) {
                look_ups.push(LookUp { at: Address::new(db, key), member: args.get(member).copied() });
            }
        }
        store.prefetch(&look_ups);
    }
}
