//! Values that are read from end to end, as for a save or a digest, in bounded memory.

use super::rows::{Stop, interruptible};
use super::streams::StreamView;
use super::{Address, Engine, HashRead, KeyMeta, Kind, ListRead, Object, SetRead, StorageResult, ZsetRead};
use crate::types::UnixMs;

/// A collection whose rows take more stays on the disk.
const WHOLE_MAX_BYTES: usize = 4 << 20;

/// A value, copied or in its engine.
pub(crate) enum Stored<'e> {
    Whole(Object),
    Large(Box<Large<'e>>),
}

/// A collection that is to be read element by element.
pub(crate) enum Large<'e> {
    Hash(HashRead<'e>),
    List(ListRead<'e>),
    Set(SetRead<'e>),
    Zset(ZsetRead<'e>),
    Stream(Box<dyn StreamView + 'e>),
}

impl<'e> Stored<'e> {
    /// The value of a live key, with its expiry.
    pub(crate) fn read(
        engine: &'e dyn Engine,
        at: Address<'_>,
        now: UnixMs,
    ) -> StorageResult<Option<(Self, Option<UnixMs>)>> {
        let whole = || Ok(engine.object(at, now)?.map(|(object, expires_at)| (Self::Whole(object), expires_at)));
        if let Some(small) = interruptible(Stop::AfterBytes(WHOLE_MAX_BYTES), whole) {
            return small;
        }
        let Some(KeyMeta { kind, expires_at }) = engine.meta(at, now)? else { return Ok(None) };
        let large = match kind {
            Kind::String | Kind::Extension(_) => return whole(),
            Kind::Hash => match engine.hash(at, now)? {
                Some(hash) if !hash.is_expired()? => Some(Large::Hash(hash)),
                _ => None,
            },
            Kind::List => engine.list(at, now)?.map(Large::List),
            Kind::Set => engine.members(at, now)?.map(Large::Set),
            Kind::Zset => engine.zset(at, now)?.map(Large::Zset),
            Kind::Stream => engine.stream(at, now)?.map(Large::Stream),
        };
        Ok(large.map(|large| (Self::Large(Box::new(large)), expires_at)))
    }
}

impl Large<'_> {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Hash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::Zset(_) => Kind::Zset,
            Self::Stream(_) => Kind::Stream,
        }
    }
}
