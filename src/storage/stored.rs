//! Reads whole values for saves and digests, streaming large ones instead of copying them.

use std::io::{self, Write};

use super::rdb::SaveOptions;
use super::rdb::file::{FileWriter, Items, Outline};
use super::rows::{Stop, interruptible};
use super::streams::{IdRange, NodeMark, StreamEntry, StreamObject, StreamView};
use super::strings::StringRead;
use super::{Address, Engine, HashRead, KeyMeta, Kind, ListRead, Object, SetRead, StorageResult, ValueView, ZsetRead};
use crate::types::UnixMs;

/// A value of a core type in an engine's files is streamed instead of copied if it exceeds this size.
const WHOLE_MAX_BYTES: usize = 4 << 20;

/// A copy of a value, or a view of one that is too large to copy.
pub(crate) enum Stored<'e> {
    Whole(Object),
    Large(Box<Large<'e>>),
}

/// A value to be read element by element, or page by page.
pub(crate) enum Large<'e> {
    String(StringRead<'e>),
    Hash(HashRead<'e>),
    List(ListRead<'e>),
    Set(SetRead<'e>),
    Zset(ZsetRead<'e>),
    Stream(Box<dyn StreamView + 'e>),
}

impl<'e> Stored<'e> {
    /// Returns the value and expiry of a live key.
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
            Kind::Extension(_) => return whole(),
            Kind::String => engine.read_string(at, now)?.map(Large::String),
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

/// A value to be written to an RDB file.
pub(crate) enum Saved<'e> {
    View(ValueView<'e>),
    Stored(Stored<'e>),
}

impl<'e> Saved<'e> {
    /// Returns the value and expiry of a live key.
    pub(crate) fn read(
        engine: &'e dyn Engine,
        at: Address<'_>,
        now: UnixMs,
    ) -> StorageResult<Option<(Self, Option<UnixMs>)>> {
        Ok(match engine.value_view(at, now) {
            Some((view, expires_at)) => Some((Self::View(view), expires_at)),
            None => Stored::read(engine, at, now)?.map(|(value, expires_at)| (Self::Stored(value), expires_at)),
        })
    }

    /// Writes the value to an RDB file. `convert` maps each absolute time inside the value to the time to write.
    pub(crate) fn save(
        self,
        writer: &mut FileWriter<impl Write>,
        (key, expires_at): (&[u8], Option<UnixMs>),
        options: SaveOptions<'_>,
        convert: &dyn Fn(UnixMs) -> UnixMs,
    ) -> io::Result<()> {
        match self {
            Self::View(view) => writer.view(key, expires_at, &view, options),
            Self::Stored(Stored::Whole(mut object)) => {
                object.convert_times(convert);
                writer.object(key, expires_at, &object, options)
            }
            Self::Stored(Stored::Large(large)) => {
                if let Large::String(string) = &*large {
                    return writer.long_string((key, expires_at), string, options.compress);
                }
                let mut outline = large.outline().map_err(io::Error::other)?;
                if let (Outline::Stream(stream, _), _) = &mut outline {
                    stream.convert_times(convert);
                }
                let mut items = writer.begin_items((key, expires_at), outline, options.compress);
                large.add_to(&mut items, convert).map_err(io::Error::other)?;
                items.end()
            }
        }
    }
}

impl Large<'_> {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::String(_) => Kind::String,
            Self::Hash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::Zset(_) => Kind::Zset,
            Self::Stream(_) => Kind::Stream,
        }
    }

    /// Returns the header that precedes the items in an RDB file, and the number of items.
    fn outline(&self) -> StorageResult<(Outline, u64)> {
        Ok(match self {
            Self::String(_) => unreachable!("a string has no items"),
            Self::Hash(hash) => (Outline::Hash { has_expiries: hash.has_expiries() }, hash.live_len()?),
            Self::List(list) => (Outline::List, list.len()),
            Self::Set(set) => (Outline::Set, set.len()),
            Self::Zset(zset) => (Outline::Zset, zset.len()),
            Self::Stream(view) => {
                let mut nodes = 0;
                view.nodes(&mut |_| nodes += 1)?;
                (Outline::Stream(Box::new(StreamObject::without_entries(&**view)?), view.head()), nodes)
            }
        })
    }

    fn add_to(&self, items: &mut Items<'_, impl Write>, convert: &dyn Fn(UnixMs) -> UnixMs) -> StorageResult<()> {
        match self {
            Self::String(_) => unreachable!("a string has no items"),
            Self::Hash(hash) => {
                hash.for_each_with_expiry(&mut |field, value, at| items.add_field(field, value, at.map(convert)))
            }
            Self::List(list) => list.walk(0, false, &mut |element| items.add_element(element)),
            Self::Set(set) => set.for_each(&mut |member| items.add_element(member)),
            // Descending order lets Redis insert each member at the front when it loads the file.
            Self::Zset(zset) => zset.walk(0..zset.len(), true, &mut |member, score| items.add_scored(member, score)),
            Self::Stream(view) => add_nodes(&**view, items),
        }
    }
}

fn add_nodes(view: &dyn StreamView, items: &mut Items<'_, impl Write>) -> StorageResult<()> {
    let (mut node, mut entries): (StorageResult<Option<NodeMark>>, _) = (Ok(None), Vec::new());
    view.entries(IdRange::ALL, false, &mut |id, fields| {
        if entries.is_empty() {
            node = view.node(id);
        }
        let Ok(Some(mark)) = node else { return false };
        entries.push(StreamEntry::of(id, fields));
        entries.len() < mark.live as usize || items.add_node(mark.master, &std::mem::take(&mut entries))
    })?;
    node.map(drop)
}
