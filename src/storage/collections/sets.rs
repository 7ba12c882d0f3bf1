//! The read view of a set, and the set operations that every engine implements.

use crate::storage::hash::SetMembers;
use crate::storage::rows::RowSet;
use crate::storage::sets::{SetEncoding, VisitMember};
use crate::storage::{Address, Object, ScanCursor, StorageResult};
use crate::types::UnixMs;
use crate::types::rng::Rng;

pub trait SetEngine {
    /// Returns a view of the set at a key, or `WrongType` if it holds another type.
    fn members(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<SetRead<'_>>>;
    /// Adds members, creating the set if necessary. Returns how many are new.
    fn set_add(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<usize>;
    /// Removes members, and the key if the set becomes empty. Returns how many existed.
    fn set_remove(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<usize>;
    /// Removes the member that [`SetRead::random`] would pick and passes it to `popped`. Removes the key if the set
    /// becomes empty. Returns `false` if the key does not exist.
    fn set_pop(
        &mut self,
        at: Address<'_>,
        rng: &mut Rng,
        now: UnixMs,
        popped: &mut dyn FnMut(&[u8]),
    ) -> StorageResult<bool> {
        pop_random_by_name(self, at, rng, now, popped)
    }
    fn set_object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<Object>> {
        let Some(set) = self.members(at, now)? else { return Ok(None) };
        let mut members = Vec::with_capacity(usize::try_from(set.len()).expect("counts fit the address space"));
        set.for_each(&mut |member| {
            members.push(member.to_vec());
            true
        })?;
        Ok(Some(Object::Set(members)))
    }
    /// Creates or replaces a key with a whole set. The set starts in the encoding `least`, and is converted as the
    /// members require. If `members` is empty, the key is removed.
    fn put_set(
        &mut self,
        at: Address<'_>,
        members: Vec<Vec<u8>>,
        least: SetEncoding,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()>;
}

/// Implements [`SetEngine::set_pop`] by picking a member and removing it by name.
pub(in crate::storage) fn pop_random_by_name(
    engine: &mut (impl SetEngine + ?Sized),
    at: Address<'_>,
    rng: &mut Rng,
    now: UnixMs,
    popped: &mut dyn FnMut(&[u8]),
) -> StorageResult<bool> {
    let mut drawn = Vec::new();
    match engine.members(at, now)? {
        Some(set) => set.random(rng, &mut |member| drawn.extend_from_slice(member))?,
        None => return Ok(false),
    }
    engine.set_remove(at, &[&drawn], now)?;
    popped(&drawn);
    Ok(true)
}

impl SetRead<'_> {
    /// Orders the members of a set that will replace this one, so that a running scan still visits the common members.
    pub(crate) fn arrange(&self, members: &mut [Vec<u8>]) {
        if let Self::Native(set) = self {
            members.sort_by_cached_key(|member| set.place(member).unwrap_or(usize::MAX));
        }
    }
}

pub enum SetRead<'a> {
    Native(SetMembers<'a>),
    Rows(RowSet<'a>),
}

impl SetRead<'_> {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Native(set) => set.len(),
            Self::Rows(set) => set.len(),
        }
    }

    pub(crate) fn contains(&self, member: &[u8]) -> StorageResult<bool> {
        match self {
            Self::Native(set) => Ok(set.contains(member)),
            Self::Rows(set) => set.contains(member),
        }
    }

    /// Visits the members, in an order that is the same on all replicas.
    pub(crate) fn for_each(&self, visit: &mut VisitMember<'_>) -> StorageResult<()> {
        match self {
            Self::Native(set) => {
                set.for_each(visit);
                Ok(())
            }
            Self::Rows(set) => set.for_each(visit),
        }
    }

    /// Runs one step of `SSCAN`, with the guarantees of [`crate::storage::Engine::scan`]. A set that is not a
    /// `hashtable` is returned in a single step.
    pub(crate) fn scan(
        &self,
        cursor: ScanCursor,
        count: usize,
        visit: &mut VisitMember<'_>,
    ) -> StorageResult<ScanCursor> {
        match self {
            Self::Native(set) => Ok(set.scan(cursor, count, visit)),
            Self::Rows(set) => set.scan(cursor, count, visit),
        }
    }

    /// Visits one random member. The choice is as uniform as the engine allows.
    pub(crate) fn random(&self, rng: &mut Rng, visit: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        match self {
            Self::Native(set) => {
                set.random(rng, visit);
                Ok(())
            }
            Self::Rows(set) => set.random(rng, visit),
        }
    }
}
