//! Takes a blocking command apart by its keys.

use std::sync::Arc;

use super::queues::Topic;
use crate::command::{KeySpec, Waiting, keys_of};
use crate::shard::{Probe, Step};
use crate::stats::awaited::KeyHash;
use crate::storage::Kind;
use crate::types::Slot;
use crate::types::slot::slot_of;

/// A blocking command. Its keys are named by their position among those that it waits for.
pub(super) struct BlockingCommand {
    step: Step,
    kind: Kind,
    /// Where the keys that it waits for begin among the arguments. The ids of streams follow them.
    keys_at: usize,
    key_count: usize,
    /// It pops from the first of its keys that has something, so keys can be left out.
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

    /// Whether it is XREADGROUP.
    pub(super) fn reads_in_group(&self) -> bool {
        self.kind == Kind::Stream && self.step.spec.is_write()
    }

    /// The command with some of its keys. A move keeps its destination.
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

    /// A probe of one key that does not wait.
    pub(super) fn probe(&self, position: usize, is_first: bool) -> Probe {
        Probe { db: self.step.db, args: self.with_keys(&[position]).args, is_first, wait_ms: 0 }
    }

    /// Sets the id after which XREAD waits at a stream that has nothing for it. Returns whether that has changed the command.
    pub(super) fn resolve(&mut self, position: usize, id: Vec<u8>) -> bool {
        // The stream is empty. Several entries may be added before the next attempt, and `+` would skip all but the last.
        let id = if id == b"+" { b"0-0".to_vec() } else { id };
        let own = &mut self.step.args[self.keys_at + self.key_count + position];
        let is_changed = *own != id;
        *own = id;
        is_changed
    }

    /// What it waits for at each key.
    pub(super) fn topics(&self) -> Vec<Arc<Topic>> {
        let (spec, db) = (self.step.spec, self.step.db);
        let options = if self.kind == Kind::Stream { self.stream_options() } else { Vec::new() };
        let topic = |position: usize| {
            let key = self.step.args[self.keys_at + position].clone();
            let hash = KeyHash::of(&key);
            let args = match self.kind {
                Kind::Stream => {
                    let id = self.step.args[self.keys_at + self.key_count + position].clone();
                    options.iter().cloned().chain([key, id]).collect()
                }
                Kind::Zset => vec![b"BZPOPMIN".to_vec(), key, b"0".to_vec()],
                _ => vec![b"BLPOP".to_vec(), key, b"0".to_vec()],
            };
            Arc::new(Topic {
                name: Arc::new((db, args)),
                spec,
                slot: self.slot(position),
                key: hash,
                ends: self.awaited_ends(hash),
            })
        };
        (0..self.key_count).map(topic).collect()
    }

    /// A second push at the end that it pops from would change its element. A move also shows at its destination.
    fn awaited_ends(&self, key: KeyHash) -> Vec<KeyHash> {
        let [left, right] = key.ends();
        let end_at = |at: usize| {
            if self.step.args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(b"RIGHT")) { right } else { left }
        };
        match self.step.spec.name {
            "BLPOP" => vec![left],
            "BRPOP" => vec![right],
            "BLMPOP" => vec![end_at(self.keys_at + self.key_count)],
            "BRPOPLPUSH" => vec![right, key.moved()],
            "BLMOVE" => vec![end_at(3), key.moved()],
            _ if self.kind == Kind::Zset => vec![left, right],
            _ => Vec::new(),
        }
    }

    /// The arguments of a read of streams up to its keys, without those that differ between competing clients.
    fn stream_options(&self) -> Vec<Vec<u8>> {
        let mut options = vec![self.step.spec.name.as_bytes().to_vec(), b"BLOCK".to_vec(), b"0".to_vec()];
        let mut rest = self.step.args.get(1..self.keys_at).unwrap_or_default();
        while let [name, value, ..] = rest {
            let mut width = 2;
            if name.eq_ignore_ascii_case(b"GROUP") {
                options.extend([b"GROUP".to_vec(), value.clone(), Vec::new()]);
                width = 3;
            } else if name.eq_ignore_ascii_case(b"CLAIM") {
                options.extend([b"CLAIM".to_vec(), value.clone()]);
            } else if name.eq_ignore_ascii_case(b"NOACK") {
                width = 1;
            }
            rest = rest.get(width..).unwrap_or_default();
        }
        options.push(b"STREAMS".to_vec());
        options
    }
}
