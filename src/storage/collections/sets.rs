//! The read view of a set, and the operations of every engine on sets.

use crate::storage::hash::SetMembers;
use crate::storage::rows::RowSet;
use crate::storage::sets::{SetEncoding, VisitMember};
use crate::storage::{Address, Object, ScanCursor, StorageResult};
use crate::types::UnixMs;
use crate::types::rng::Rng;

/// The operations of sets; part of [`crate::storage::Engine`].
pub trait SetEngine {
    /// A read view of the set at a key; `WrongType` when it holds another kind.
    fn members(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<SetRead<'_>>>;
    /// Adds members, creating the set; returns how many are new.
    fn set_add(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<usize>;
    /// Removes members, and the key with the last one; returns how many were there.
    fn set_remove(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<usize>;
    /// Removes the member that [`SetRead::random`] draws, and the key with the last one. Passes it to `popped`, and returns
    /// whether there was a set.
    fn set_pop(
        &mut self,
        at: Address<'_>,
        rng: &mut Rng,
        now: UnixMs,
        popped: &mut dyn FnMut(&[u8]),
    ) -> StorageResult<bool> {
        draw_and_remove(self, at, rng, now, popped)
    }
    /// The whole value of a key that is known to hold this kind.
    fn set_object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<Object>> {
        let Some(set) = self.members(at, now)? else { return Ok(None) };
        let mut members = Vec::with_capacity(usize::try_from(set.len()).expect("counts fit the address space"));
        set.for_each(&mut |member| {
            members.push(member.to_vec());
            true
        })?;
        Ok(Some(Object::Set(members)))
    }
    /// Creates or replaces a key with the whole value. The set begins in the encoding `least` and leaves it as the members
    /// require. Without members the key is gone afterwards.
    fn put_set(
        &mut self,
        at: Address<'_>,
        members: Vec<Vec<u8>>,
        least: SetEncoding,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()>;
}

/// [`SetEngine::set_pop`] by way of the member's name.
pub(in crate::storage) fn draw_and_remove(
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
    /// Puts the members of a set that is to take this one's place into an order in which a running scan visits those that
    /// stay.
    pub fn arrange(&self, members: &mut [Vec<u8>]) {
        if let Self::Native(set) = self {
            members.sort_by_cached_key(|member| set.place(member).unwrap_or(usize::MAX));
        }
    }
}

/// A read view of one set.
pub enum SetRead<'a> {
    /// In the hash engine.
    Native(SetMembers<'a>),
    /// As rows.
    Rows(RowSet<'a>),
}

impl SetRead<'_> {
    /// Number of members.
    pub fn len(&self) -> u64 {
        match self {
            Self::Native(set) => set.len(),
            Self::Rows(set) => set.len(),
        }
    }

    /// Never true: empty sets do not exist.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the set has a member.
    pub fn contains(&self, member: &[u8]) -> StorageResult<bool> {
        match self {
            Self::Native(set) => Ok(set.contains(member)),
            Self::Rows(set) => set.contains(member),
        }
    }

    /// Visits every member, in an order that depends only on the history of writes.
    pub fn for_each(&self, visit: &mut VisitMember<'_>) -> StorageResult<()> {
        match self {
            Self::Native(set) => {
                set.for_each(visit);
                Ok(())
            }
            Self::Rows(set) => set.for_each(visit),
        }
    }

    /// One step of `SSCAN`, with the guarantees of [`crate::storage::Engine::scan`]. A set that is not a hash table is visited
    /// whole in one step.
    pub fn scan(&self, cursor: ScanCursor, count: usize, visit: &mut VisitMember<'_>) -> StorageResult<ScanCursor> {
        match self {
            Self::Native(set) => Ok(set.scan(cursor, count, visit)),
            Self::Rows(set) => set.scan(cursor, count, visit),
        }
    }

    /// Visits one member chosen uniformly at random (as nearly as the engine can).
    pub fn random(&self, rng: &mut Rng, visit: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        match self {
            Self::Native(set) => {
                set.random(rng, visit);
                Ok(())
            }
            Self::Rows(set) => set.random(rng, visit),
        }
    }
}
