//! Encodes the records of a log entry.

use super::records::COMMAND;
use super::{
    ALL_OWNED, EVICT, FENCE, GUARD, KEYSPACES, LOCK_NAMES, LOCK_STEPS, REACHED, SCOPE, SETTING, STEP, TRANSFER,
};
use crate::codec::{push_sized, push_varint};
use crate::types::{Db, Slot, SlotSet, UnixMs};

pub(crate) struct Encoder<'a>(pub &'a mut Vec<u8>);

impl Encoder<'_> {
    #[inline]
    pub(crate) fn command(&mut self, db: Db, args: &[&[u8]]) {
        let [low, high] = db.0.to_le_bytes();
        self.0.extend_from_slice(&[COMMAND, low, high]);
        push_varint(self.0, args.len() as u64);
        for arg in args {
            push_sized(self.0, arg);
        }
    }

    /// Appends a guard for the next `writes` commands, which need `slots`, or all slots if `None`.
    pub(crate) fn guard(&mut self, writes: usize, slots: Option<&[Slot]>) {
        self.0.push(GUARD);
        push_varint(self.0, writes as u64);
        self.0.push(slots.is_none().into());
        let slots = slots.unwrap_or_default();
        push_varint(self.0, 2 * slots.len() as u64);
        self.0.extend(slots.iter().flat_map(|slot| slot.0.to_le_bytes()));
    }

    /// Appends a guard for the next `writes` commands, which conflict only with locks on `names`.
    pub(crate) fn guard_of_names(&mut self, writes: usize, names: impl ExactSizeIterator<Item = u64>) {
        self.0.push(GUARD);
        push_varint(self.0, writes as u64);
        self.0.push(LOCK_NAMES);
        push_varint(self.0, 8 * names.len() as u64);
        self.0.extend(names.flat_map(u64::to_le_bytes));
    }

    /// Appends a guard for the next `writes` commands, which need whichever slots the shard owns.
    pub(crate) fn guard_of_owned(&mut self, writes: usize) {
        self.0.push(GUARD);
        push_varint(self.0, writes as u64);
        self.0.push(ALL_OWNED);
        push_sized(self.0, &[]);
    }

    /// Appends a guard that restricts the next `writes` keyless commands, such as FLUSHALL, to the slots in `scope`.
    pub(crate) fn scope(&mut self, writes: usize, scope: &SlotSet, only_whole: bool) {
        self.0.push(SCOPE);
        push_varint(self.0, writes as u64);
        self.0.push(only_whole.into());
        push_sized(self.0, &crate::codec::encode(scope).expect("slots can be encoded"));
    }

    pub(crate) fn expire(&mut self, until: UnixMs, limit: u32) {
        self.0.push(2);
        self.0.extend_from_slice(&until.0.to_le_bytes());
        self.0.extend_from_slice(&limit.to_le_bytes());
    }

    pub(crate) fn put(&mut self, db: Db, key: &[u8], expires_at: Option<UnixMs>, object: &[u8]) {
        self.0.push(3);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        push_sized(self.0, key);
        self.0.extend_from_slice(&expires_at.map_or(i64::MIN, |at| at.0).to_le_bytes());
        push_sized(self.0, object);
    }

    pub(crate) fn remove(&mut self, db: Db, key: &[u8]) {
        self.0.push(4);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        push_sized(self.0, key);
    }

    pub(crate) fn evict(&mut self, db: Db, key: &[u8], only_volatile: bool) {
        self.0.push(EVICT);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        self.0.push(only_volatile.into());
        push_sized(self.0, key);
    }

    pub(crate) fn step(&mut self, step: &[u8], data: &[u8]) {
        self.0.push(STEP);
        push_sized(self.0, step);
        push_sized(self.0, data);
    }

    pub(crate) fn lock_steps(&mut self, steps: &[u8]) {
        self.0.push(LOCK_STEPS);
        push_sized(self.0, steps);
    }

    pub(crate) fn setting(&mut self, name: &[u8], value: &[u8]) {
        self.0.push(SETTING);
        push_sized(self.0, name);
        push_sized(self.0, value);
    }

    /// Appends a fence, which must be the entry's first record.
    pub(crate) fn fence(&mut self, term: u64) {
        self.0.push(FENCE);
        self.0.extend_from_slice(&term.to_le_bytes());
    }

    pub(crate) fn keyspaces(&mut self, list: &[u8]) {
        self.0.push(KEYSPACES);
        push_sized(self.0, list);
    }

    /// Appends a record that moves a value between engines. `engines` is `(from, to)`.
    pub(crate) fn transfer(
        &mut self,
        db: Db,
        engines: (u8, u8),
        key: &[u8],
        expires_at: Option<UnixMs>,
        object: &[u8],
    ) {
        self.0.push(TRANSFER);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        self.0.extend_from_slice(&[engines.0, engines.1]);
        push_sized(self.0, key);
        self.0.extend_from_slice(&expires_at.map_or(i64::MIN, |at| at.0).to_le_bytes());
        push_sized(self.0, object);
    }

    pub(crate) fn reached(&mut self, position: u64) {
        self.0.push(REACHED);
        self.0.extend_from_slice(&position.to_le_bytes());
    }
}
