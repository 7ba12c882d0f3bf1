//! Optional per-command observers: large requests and replies, the load of slots, and hot keys.
//!
//! All are off by default. A command then pays only for [`Traffic::is_watched`].

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use parking_lot::Mutex;

use super::command_log::{CommandLog, LogKind, Origin};
use super::hot_keys::HotKeys;
use crate::command::{CommandSpec, Flags, keys_of};
use crate::types::slot::slot_of;
use crate::types::{SLOT_COUNT, Slot};

const LARGE: u8 = 1;
const SLOTS: u8 = 2;
const HOT_KEYS: u8 = 4;

#[derive(Default)]
pub(crate) struct Traffic {
    /// A bit for each observer that is on.
    watchers: AtomicU8,
    /// Commands with large requests. An entry's amount is the request's size in bytes.
    pub(crate) large_requests: CommandLog,
    /// Commands with large replies. An entry's amount is the reply's size in bytes.
    pub(crate) large_replies: CommandLog,
    slots: OnceLock<Box<[[AtomicU64; 3]]>>,
    hot_keys: Mutex<Option<HotKeys>>,
}

impl Traffic {
    /// Returns whether commands must be passed to `note`.
    #[inline]
    pub(crate) fn is_watched(&self) -> bool {
        self.watchers.load(Relaxed) != 0
    }

    /// Applies `cluster-slot-stats-enabled` and the thresholds of the two logs.
    pub(crate) fn configure(&self, counts_slots: bool) {
        self.switch(LARGE, self.large_requests.takes(u64::MAX) || self.large_replies.takes(u64::MAX));
        self.switch(SLOTS, counts_slots);
    }

    fn switch(&self, watcher: u8, is_on: bool) {
        if is_on {
            self.watchers.fetch_or(watcher, Relaxed);
        } else {
            self.watchers.fetch_and(!watcher, Relaxed);
        }
    }

    /// Reports an executed command to the observers. Its cost is split evenly among its keys.
    #[cold]
    pub(crate) fn note(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        nanos: u64,
        reply_bytes: usize,
        origin: impl Fn() -> Origin,
    ) {
        let (watchers, bytes_in, bytes_out) = (self.watchers.load(Relaxed), request_bytes(args), reply_bytes as u64);
        for (log, kind, bytes) in [
            (&self.large_requests, LogKind::LargeRequest, bytes_in),
            (&self.large_replies, LogKind::LargeReply, bytes_out),
        ] {
            if log.takes(bytes) && !spec.flags.has(Flags::SKIP_SLOWLOG) {
                log.note(kind, bytes, args, origin());
            }
        }
        if watchers & (SLOTS | HOT_KEYS) == 0 {
            return;
        }
        let positions = keys_of(spec, args).unwrap_or_default();
        let keys = || positions.iter().map(|&(index, _)| args[index]);
        let share = |amount: u64| amount / positions.len().max(1) as u64;
        if watchers & SLOTS != 0 {
            let slots = self.slots.get_or_init(|| (0..SLOT_COUNT).map(|_| Default::default()).collect());
            for key in keys() {
                for (counter, amount) in slots[usize::from(slot_of(key).0)].iter().zip([nanos, bytes_in, bytes_out]) {
                    counter.fetch_add(share(amount), Relaxed);
                }
            }
        }
        if watchers & HOT_KEYS != 0 {
            let cost = [nanos, bytes_in + bytes_out].map(share);
            self.with_hot_keys(|tracking| tracking.iter_mut().for_each(|tracking| tracking.note(keys(), cost)));
        }
    }

    /// Returns a slot's execution time in microseconds, request bytes and reply bytes.
    pub(crate) fn load_of(&self, slot: Slot) -> [u64; 3] {
        let Some(slots) = self.slots.get() else { return [0; 3] };
        let [nanos, bytes_in, bytes_out] = slots[usize::from(slot.0)].each_ref().map(|counter| counter.load(Relaxed));
        [nanos / 1000, bytes_in, bytes_out]
    }

    pub(super) fn reset_slots(&self) {
        self.slots.get().into_iter().flatten().flatten().for_each(|counter| counter.store(0, Relaxed));
    }

    /// Runs `work` on the hot key tracking, after stopping it if its duration has passed.
    pub(crate) fn with_hot_keys<T>(&self, work: impl FnOnce(&mut Option<HotKeys>) -> T) -> T {
        let mut tracking = self.hot_keys.lock();
        tracking.iter_mut().for_each(HotKeys::stop_if_due);
        let done = work(&mut tracking);
        self.switch(HOT_KEYS, tracking.as_ref().is_some_and(HotKeys::is_active));
        done
    }
}

fn request_bytes(args: &[&[u8]]) -> u64 {
    let head = |count: usize| u64::from(count.checked_ilog10().unwrap_or(0)) + "$0\r\n".len() as u64;
    head(args.len()) + args.iter().map(|arg| head(arg.len()) + (arg.len() + "\r\n".len()) as u64).sum::<u64>()
}
