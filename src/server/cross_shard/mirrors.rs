//! Predicts the replies for a key on another node by running its commands on a local copy, a *mirror*.
//!
//! This helps calls that depend on each other, such as "read the highest score, add the next". A mirror only
//! [predicts](super::predictions), so a stale one costs another run, never a wrong result.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::command::events::{EventClass, EventFilter};
use crate::command::{Growth, keys_of};
use crate::resp::{Protocol, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::server::Server;
use crate::shard::Scratch;
use crate::shard::locks::{Action, Command, Event, Outcome, Value};
use crate::storage::{Address, Object};
use crate::types::{Db, UnixMs};

/// Limits on the number and the total size of the keys that one run copies.
const KEYS_MAX: usize = 32;
const BYTES_MAX: u64 = 64 << 20;
/// Each wrong prediction for a key justifies copying this many bytes, which takes about as long as a round trip.
const BYTES_PER_WRONG_CALL: u64 = 64 << 10;
const REPLY_MAX_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Mirrors {
    /// Each key with a scratch store that holds its copy; `None` if the key is too large or the copy is stale.
    keys: Vec<(Db, Vec<u8>, Option<Scratch>)>,
    bytes: u64,
    events: EventFilter,
}

/// Returns the action's command if its first argument is its only key, and its arguments bound how much data it adds.
pub(super) fn simple_command(action: &Action) -> Option<Command<'_>> {
    let Action::Command { db, args } = action else { return None };
    let command = Command::parse(*db, args).filter(|it| matches!(it.spec.growth, Growth::Arguments))?;
    matches!(keys_of(command.spec, &command.args).unwrap_or_default()[..], [(1, _)]).then_some(command)
}

impl Mirrors {
    /// Returns whether a key may still be [added](Self::add).
    pub(super) fn lack(&self, db: Db, key: &[u8]) -> bool {
        self.keys.len() < KEYS_MAX && !self.keys.iter().any(|it| it.0 == db && it.1 == key)
    }

    /// Adds a key of this size, and returns whether its value is worth [loading](Self::load).
    pub(super) fn add(&mut self, db: Db, key: &[u8], bytes: u64, wrong_calls: u64) -> bool {
        self.keys.push((db, key.to_vec(), None));
        let is_worthwhile = bytes <= (wrong_calls * BYTES_PER_WRONG_CALL).min(BYTES_MAX - self.bytes);
        self.bytes += if is_worthwhile { bytes } else { 0 };
        is_worthwhile
    }

    /// Stores the value of the key that was added last.
    pub(super) fn load(&mut self, server: &Server, now: UnixMs, value: Option<Value>) {
        let (Some((db, key, copy)), shared) = (self.keys.last_mut(), server.shared()) else { return };
        let mut scratch = Scratch::new(&server.settings.encoding(), now, shared);
        let put = |value: Value| scratch.put(Address::new(*db, key), Object::decode(&value.object)?, value.expires_at);
        *copy = block_in_place(|| value.map_or(Ok(()), put)).is_ok().then_some(scratch);
        self.events = shared.events;
    }

    /// Runs an action on the copy of its key, if there is one.
    pub(super) fn run(&mut self, action: &Action, protocol: Protocol) -> Option<Outcome> {
        let Action::Command { db, args } = action else { return None };
        let (.., copy) = self.keys.iter_mut().find(|it| it.0 == *db && Some(&it.1) == args.get(1))?;
        let (Some(scratch), Some(command)) = (copy.as_mut(), simple_command(action)) else {
            *copy = None;
            return None;
        };
        let mut buffer = ReplyBuffer::default();
        buffer.limit(REPLY_MAX_BYTES);
        let run = || scratch.run((command.spec, *db, &command.args), &mut buffer.reply(protocol));
        let Ok(ran) = catch_unwind(AssertUnwindSafe(run)) else {
            // Dropping the copy could panic again. The shard reports the panic.
            std::mem::forget(copy.take());
            return None;
        };
        let notifications = ran.ok().filter(|_| !buffer.is_cut())?;
        let mut changes = notifications.iter().filter(|it| it.class != EventClass::KeyMiss).peekable();
        let must_prepare = changes.peek().is_some();
        let has_changed = changes.any(|it| !it.name.starts_with("xgroup-") && it.name != "xsetid");
        let events = Event::all_of(self.events, notifications);
        Some(Outcome::Replied { reply: buffer.into_vec(), has_changed, must_prepare, events })
    }
}
