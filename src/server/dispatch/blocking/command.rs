//! Splits a blocking command by its keys.

use std::sync::Arc;

use super::queues::Topic;
use crate::command::streams::shared_options;
use crate::command::{KeySpec, Waiting, keys_of};
use crate::shard::{Probe, Step};
use crate::stats::awaited::KeyHash;
use crate::storage::Kind;
use crate::types::Slot;
use crate::types::slot::slot_of;

/// A blocking command. A `position` is an index into the keys that the command waits for.
pub(super) struct BlockingCommand {
    step: Step,
    kind: Kind,
    /// Index of the first awaited key in the arguments. For streams, the IDs follow the keys.
    keys_at: usize,
    key_count: usize,
    /// The command pops from its first non-empty key, so the other keys can be omitted.
    pub(super) is_divisible: bool,
}

impl BlockingCommand {
    pub(super) fn new(step: Step, waiting: Waiting) -> Self {
        let keys = keys_of(step.spec, &step.borrowed()).unwrap_or_default();
        let (keys_at, key_count) = (keys.first().map_or(0, |&(at, _)| at), keys.len().min(waiting.keys_max));
        let is_divisible = waiting.kind != Kind::Stream && waiting.keys_max > 1;
        Self { step, kind: waiting.kind, keys_at, key_count, is_divisible }
    }

    pub(super) fn key_count(&self) -> usize {
        self.key_count
    }

    pub(super) fn slot(&self, position: usize) -> Slot {
        slot_of(&self.step.args[self.keys_at + position])
    }

    pub(super) fn reads_in_group(&self) -> bool {
        self.kind == Kind::Stream && self.step.spec.is_write()
    }

    /// Returns the command with only the given keys. A command such as BLMOVE keeps its destination.
    pub(super) fn with_keys(&self, positions: &[usize]) -> Step {
        let (before, from_keys) = self.step.args.split_at(self.keys_at);
        let (keys, behind) = from_keys.split_at(self.key_count);
        let mut args = before.to_vec();
        if let [KeySpec::Counted { .. }] = self.step.spec.keys {
            args.pop();
            args.push(positions.len().to_string().into_bytes());
        }
        args.extend(positions.iter().map(|&position| keys[position].clone()));
        if self.kind == Kind::Stream {
            args.extend(positions.iter().map(|&position| behind[position].clone()));
        } else {
            args.extend_from_slice(behind);
        }
        Step { spec: self.step.spec, db: self.step.db, args }
    }

    /// Returns a non-blocking probe of one key.
    pub(super) fn probe(&self, position: usize, is_first: bool) -> Probe {
        Probe { db: self.step.db, args: self.with_keys(&[position]).args, is_first, wait_ms: 0 }
    }

    /// Sets the ID after which XREAD waits on a stream without new entries. Returns whether the command changed.
    pub(super) fn resolve(&mut self, position: usize, id: Vec<u8>) -> bool {
        // `+` remains only for an empty stream. Read from the start, or all but the last new entry would be skipped.
        let id = if id == b"+" { b"0-0".to_vec() } else { id };
        let own = &mut self.step.args[self.keys_at + self.key_count + position];
        let is_changed = *own != id;
        *own = id;
        is_changed
    }

    pub(super) fn topics(&self) -> Vec<Arc<Topic>> {
        let Step { spec, db, args } = &self.step;
        let options = if self.kind == Kind::Stream { shared_options(&self.step.borrowed()) } else { Vec::new() };
        let topic = |at: usize| {
            let (key, slot) = (args[at].clone(), slot_of(&args[at]));
            let command = match self.kind {
                Kind::Stream => options.iter().cloned().chain([key, args[at + self.key_count].clone()]).collect(),
                Kind::Zset => vec![b"BZPOPMIN".to_vec(), key, b"0".to_vec()],
                _ => vec![b"BLPOP".to_vec(), key, b"0".to_vec()],
            };
            Arc::new(Topic { name: Arc::new((*db, command)), spec, slot, key: KeyHash::of(&args[at]) })
        };
        (self.keys_at..self.keys_at + self.key_count).map(topic).collect()
    }
}
