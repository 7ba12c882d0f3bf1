//! Decides which work may block raft's thread.
//!
//! Raft groups share their threads, so during long work another thread must take over and send the heartbeats. That
//! thread switch costs more than most entries. It is therefore made only for work that may be slow, or once an
//! entry has run for a long time. A running script checks its own elapsed time (`scripts/run.rs`).

use super::Execution;
use crate::clock::Tick;
use crate::command::{CommandSpec, Flags, Group, Growth, for_each_look_up, keys_of};
use crate::limits::SHORT_WRITE_MAX_BYTES;
use crate::runtime::{block_in_place, wait_for_relief};
use crate::shard::{Shard, Write};
use crate::storage::Address;
use crate::storage::store::Store;
use crate::types::UnixMs;

/// Once an entry has run this long, its remaining commands are treated as slow.
const TURN_NS: u64 = 10_000_000;
/// The size of values that a command can process in a few milliseconds.
const SMALL_VALUES_MAX_BYTES: usize = 1 << 20;
const FEW_ARGUMENTS_MAX: usize = 1024;
/// With a disk engine, a command may stay on raft's thread only if a probe finds its rows in memory. Above this entry
/// size, one thread switch is cheaper than the probes.
const PROBED_ENTRY_MAX_BYTES: usize = 2048;

/// Returns whether the whole entry must run in `block_in_place`.
pub(super) fn is_long_entry(shard: &Shard, payload: &[u8]) -> bool {
    payload.len() > if shard.keyspaces.has_row_engines() { PROBED_ENTRY_MAX_BYTES } else { SHORT_WRITE_MAX_BYTES }
}

/// Timing state of an entry that runs on raft's thread.
pub(super) struct Pacing {
    begun: Tick,
    asides: u64,
}

impl Pacing {
    pub(super) fn begin() -> Self {
        Self { begun: Tick::now(), asides: 0 }
    }
}

/// Returns whether a command's run time is bounded by the size of its values. Other commands can be slow because of a
/// count, offset, pattern or path.
fn is_bounded_by_values(spec: &CommandSpec) -> bool {
    use Group::{Generic, Hash, List, Set, SortedSet, Stream, String};
    matches!(spec.group, Generic | Hash | List | Set | SortedSet | Stream | String)
        && matches!(spec.growth, Growth::Arguments | Growth::Copy)
        && !spec.keys.is_empty()
        && !spec.flags.has(Flags::READS_BY_PATTERN)
        && !spec.flags.has(Flags::UNBOUNDED_TIME)
}

/// Returns whether a command's run time is bounded by its values, those are small, and it has few arguments.
fn is_quick(store: &Store, (spec, db, args): Write<'_>) -> bool {
    let size_of = |key| store.engine(db, key).memory_usage(Address::new(db, key), 1, UnixMs(i64::MIN)).ok()?;
    let bytes =
        || keys_of(spec, args).unwrap_or_default().iter().filter_map(|&(at, _)| size_of(args[at])).sum::<usize>();
    is_bounded_by_values(spec) && args.len() <= FEW_ARGUMENTS_MAX && bytes() <= SMALL_VALUES_MAX_BYTES
}

/// Returns whether a command is always short and a probe finds its rows in memory. Unlike `is_quick`, this ignores the
/// size of the values, because a disk engine would have to read them to learn it.
fn is_quick_on_disk(store: &Store, (spec, db, args): Write<'_>) -> bool {
    // Probes do not cover streams, random members or commands that move values.
    let mut is_quick = spec.is_short_with(args)
        && matches!(
            spec.group,
            Group::Generic | Group::Hash | Group::List | Group::Set | Group::SortedSet | Group::String
        )
        && !spec.keys.is_empty()
        && !spec.pops_random_members()
        && !spec.moves_value();
    for_each_look_up(spec, args, |key, part| is_quick = is_quick && store.reads_quickly(Address::new(db, key), part));
    is_quick
}

impl Execution<'_, '_> {
    /// Returns whether a command must run through `aside`.
    #[inline(always)]
    pub(super) fn may_take_long(&self, command: Write<'_>) -> bool {
        self.pacing.as_ref().is_some_and(|pacing| self.may_outlast_turn(pacing, command))
    }

    #[inline(never)]
    fn may_outlast_turn(&self, pacing: &Pacing, command @ (spec, _, args): Write<'_>) -> bool {
        let is_late = || Tick::now().nanos_since(pacing.begun) > TURN_NS;
        if spec.flags.has(Flags::SCRIPT) {
            // A read-only script always counts as slow, because its commands are not checked one by one.
            return !spec.is_write() || is_late();
        }
        if self.store.has_files() {
            return pacing.asides > 0 || is_late() || !is_quick_on_disk(self.store, command);
        }
        is_late() || !(spec.is_short_with(args) || is_quick(self.store, command))
    }

    /// Runs `work` while another thread takes over raft's other tasks.
    #[cold]
    pub(super) fn aside<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let Some(pacing) = self.pacing.take() else { return work(self) };
        let result = block_in_place(|| {
            if pacing.asides.is_power_of_two() {
                // Let the takeover happen. Otherwise each of a series of quick commands would start a thread and end
                // before that thread has taken over.
                wait_for_relief();
            }
            work(self)
        });
        self.pacing = Some(Pacing { asides: pacing.asides + 1, ..pacing });
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::storage::{EncodingSettings, Object};
    use crate::types::Db;

    #[test]
    fn values_and_arguments_can_make_a_command_long() {
        let mut store = Store::scratch(&EncodingSettings::DEFAULT);
        for (key, count) in [(b"small", 10), (b"large", 2000)] {
            let list = Object::List(vec![vec![0; 1000]; count]);
            store.engine_mut(Db(0), key).put_object(Address::new(Db(0), key), list, None).unwrap();
        }
        let is_short = |text: &str| {
            let args = Vec::from_iter(text.split(' ').map(str::as_bytes));
            let spec = find(args[0]).unwrap();
            spec.is_short_with(&args) || is_quick(&store, (spec, Db(0), &args))
        };
        for (short, long) in [
            ("SETRANGE k 9 x", "SETRANGE k 500000000 x"),
            ("SETBIT k 9 1", "SETBIT k 4000000000 1"),
            ("LPOP large", "LPOP large 9"),
            ("LREM small 0 x", "LREM large 0 x"),
            ("COPY small k", "COPY large k"),
            ("SMEMBERS k", "SRANDMEMBER k -1000000000"),
            ("MSET a 1 b 2", "FLUSHALL"),
            ("DEL a small", "SORT small BY w*"),
        ] {
            assert!(is_short(short) && !is_short(long), "{short}, {long}");
        }
    }
}
