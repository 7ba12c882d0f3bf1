//! The names of objects.
//!
//! Numbers from which a listing can start have a fixed width, so that names sort numerically. The names of segments and
//! of batches of marks start with their *last* position, so a listing from a position returns exactly the objects that
//! end at or after it. A position is a log index or a time.

use std::fmt;

use super::objects::{ArchiveId, ChainId, MetaId};
use crate::codec::{Decode, Encode};
use crate::types::{LogIndex, ShardId, UnixMs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ImageRef {
    pub(crate) chain: ChainId,
    pub(crate) shard: ShardId,
    /// The last log entry that the image includes.
    pub(crate) index: LogIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentRef {
    pub(crate) chain: ChainId,
    pub(crate) shard: ShardId,
    pub(crate) last: LogIndex,
    pub(crate) first: LogIndex,
}

/// Identifies a batch of marks within its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) struct BatchRef {
    pub(super) last: UnixMs,
    pub(super) first: UnixMs,
    pub(super) digest: u64,
}

/// Identifies a labelled mark within its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) struct LabelRef {
    pub(super) time: UnixMs,
    /// [`FLUSH_KEY`], or a hash of the mark's name.
    pub(super) key: u64,
    pub(super) digest: u64,
}

/// Identifies a renewal of the writer's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RenewalRef {
    pub(super) number: u64,
    /// See [`Writer::renewal`](super::Writer::renewal).
    pub(super) value: u64,
}

pub(super) const FLUSH_KEY: u64 = 0;
pub(super) const LEASE_FOLDER: &str = "lease";
const TAKE_OVER_FOLDER: &str = "takeover";

/// The name of an object, relative to the archive's URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Id,
    Renewal(RenewalRef),
    /// The take-over that followed the one with this number. The first take-over follows 0.
    TakeOverAfter(ArchiveId, u64),
    Manifest(ChainId, UnixMs),
    Image(ImageRef),
    Segment(SegmentRef),
    Batch(ChainId, BatchRef),
    Label(ChainId, LabelRef),
    Meta(ChainId, MetaId),
    Break(ChainId),
    /// A mark that is exempt from retention. The number is a hash of the mark's name.
    Kept(ChainId, u64),
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id => f.write_str("id"),
            Self::Renewal(it) => write!(f, "{LEASE_FOLDER}/{:020}-{:016x}", it.number, it.value),
            Self::TakeOverAfter(id, previous) => write!(f, "{TAKE_OVER_FOLDER}/{id}-{previous:020}"),
            Self::Manifest(chain, started) => write!(f, "{chain}/full/{:020}", started.0),
            Self::Image(it) => write!(f, "{}/image/{}/{:020}", it.chain, it.shard.0, it.index.0),
            Self::Segment(it) => write!(f, "{}/log/{}/{:020}-{:020}", it.chain, it.shard.0, it.last.0, it.first.0),
            Self::Batch(chain, it) => {
                write!(f, "{chain}/marks/{:020}-{:020}-{:016x}", it.last.0, it.first.0, it.digest)
            }
            Self::Label(chain, it) => write!(f, "{chain}/labels/{:020}-{:016x}-{:016x}", it.time.0, it.key, it.digest),
            Self::Meta(chain, it) => write!(f, "{chain}/meta/{:020}-{:016x}", it.time.0, it.digest),
            Self::Kept(chain, key) => write!(f, "{chain}/kept/{key:016x}"),
            Self::Break(chain) => write!(f, "{chain}/break"),
        }
    }
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

pub(super) fn parse_chain(text: &str) -> Option<ChainId> {
    hex(text).map(ChainId).filter(|chain| chain.to_string() == text)
}

impl Name {
    /// Returns whether the object says who may write to the archive.
    pub(super) fn is_about_owner(self) -> bool {
        matches!(self, Self::Id | Self::Renewal(_) | Self::TakeOverAfter(..))
    }

    /// Returns `None` for a name that kvorum does not create. Such files are never read or deleted.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text == "id" {
            return Some(Self::Id);
        }
        let time = |text: &str| text.parse().ok().map(UnixMs);
        let index = |text: &str| text.parse().ok().map(LogIndex);
        let shard = |text: &str| text.parse().ok().map(ShardId);
        let words: Vec<&str> = text.split(['/', '-']).collect();
        if let [LEASE_FOLDER, number, value] = words[..] {
            let name = Self::Renewal(RenewalRef { number: number.parse().ok()?, value: hex(value)? });
            return (name.to_string() == text).then_some(name);
        }
        if let [TAKE_OVER_FOLDER, id, previous] = words[..] {
            let name = Self::TakeOverAfter(ArchiveId(hex(id)?), previous.parse().ok()?);
            return (name.to_string() == text).then_some(name);
        }
        let chain = ChainId(hex(words.first()?)?);
        let name = match words[1..] {
            ["full", started] => Self::Manifest(chain, time(started)?),
            ["image", of, at] => Self::Image(ImageRef { chain, shard: shard(of)?, index: index(at)? }),
            ["log", of, last, first] => {
                Self::Segment(SegmentRef { chain, shard: shard(of)?, last: index(last)?, first: index(first)? })
            }
            ["marks", last, first, digest] => {
                Self::Batch(chain, BatchRef { last: time(last)?, first: time(first)?, digest: hex(digest)? })
            }
            ["labels", at, key, digest] => {
                Self::Label(chain, LabelRef { time: time(at)?, key: hex(key)?, digest: hex(digest)? })
            }
            ["meta", at, digest] => Self::Meta(chain, MetaId { time: time(at)?, digest: hex(digest)? }),
            ["kept", key] => Self::Kept(chain, hex(key)?),
            ["break"] => Self::Break(chain),
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }
}
