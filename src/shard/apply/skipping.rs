//! Skips batches whose [guard] fails.

use super::{Execution, guard};
use crate::command::CommandSpec;
use crate::level::Level;
use crate::pubsub::TrackerId;
use crate::shard::log_entry::{Guard, Record};
use crate::storage::{StorageError, StorageResult};

impl<'p> Execution<'_, 'p> {
    /// Executes records up to the next guard, and checks it with `pass`.
    #[inline]
    pub(super) fn pass_next_guard(&mut self, args: &mut Vec<&'p [u8]>) -> StorageResult<bool> {
        loop {
            match self.commands.next(self.store, args)? {
                Some(Record::Guard(guard)) => return self.pass(guard, args),
                Some(Record::Command { .. }) | None => {
                    let detail = "a guard record is missing".to_owned();
                    return Err(StorageError::Corrupt { what: "log entry", detail });
                }
                Some(other) => {
                    self.internal(other)?;
                    self.shard.events.invalidations().report(TrackerId::NONE);
                }
            }
        }
    }

    /// Returns whether the batch after `guard` is to be executed. If not, skips its writes.
    #[inline]
    pub(super) fn pass(&mut self, guard: Guard<'_>, args: &mut Vec<&'p [u8]>) -> StorageResult<bool> {
        (self.scope, self.only_whole) = (guard.scope()?, guard.only_whole);
        let store = &*self.store;
        let is_admitted = match &self.scope {
            Some(scope) if guard.only_whole => store.is_whole(scope) && !store.has_locks(),
            Some(scope) => scope.is_subset(store.served()),
            None => guard::admits(store, &self.shard.locks, guard),
        };
        if is_admitted {
            return Ok(true);
        }
        self.skip_until(self.ordinal.saturating_add(guard.writes), args)?;
        Ok(false)
    }

    /// Aborts the migrations that cannot survive a command on whole databases. Since level 5 a flush aborts none: the
    /// source captures it, and the target leaves incoming keys untouched. The exception is a flush that drops whole
    /// databases (`only_whole`), which aborts incoming migrations.
    #[cold]
    pub(super) fn before_change_of_all_keys(&mut self, spec: &CommandSpec) {
        if !spec.is_flush() || self.header.level < Level::INTEGRITY {
            self.shard.slots.end_copies(self.store, "a command changed the whole dataset");
        } else if self.only_whole {
            self.shard.slots.decline_arrivals(self.store);
        }
    }
}
