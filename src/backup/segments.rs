//! Segments of the shards' logs.
//!
//! ```text
//! body   the previous entry's term and node: varints
//!        for each entry: term, node: varints | has a payload u8 | if so, payload length: varint | payload
//! ```
//!
//! The log indexes are derived from the object's name.

use std::collections::VecDeque;
use std::io::{self, Write};

use bytes::Bytes;
use object_store::PutMode;

use super::archive::Archive;
use super::error::{ArchiveError, Result};
use super::names::{ImageRef, Name, SegmentRef};
use super::objects::{ChainId, Entry, EntryId, Origin, Segment};
use crate::codec::{DecodeError, Reader, push_varint};
use crate::types::{LogIndex, ShardId};

/// Maximum requests in flight. Segments are closed at 16 MiB, so this also bounds memory use.
pub(super) const FETCHES_MAX: usize = 16;

type Fetch = tokio::task::JoinHandle<Result<(Segment, Origin)>>;

/// The objects needed to restore a shard up to one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPlan {
    /// The image from which the replay starts.
    pub(crate) image: ImageRef,
    /// In order and without a gap, but they may overlap.
    pub(crate) segments: Vec<SegmentRef>,
    /// The last entry to apply.
    pub(crate) end: EntryId,
}

/// Reads the entries of a [`ShardPlan`] one segment at a time, and prefetches the following segments.
pub(crate) struct LogReader {
    archive: Archive,
    segments: VecDeque<SegmentRef>,
    fetching: VecDeque<(SegmentRef, Fetch)>,
    /// The last entry returned, and the object that contained it.
    position: (EntryId, Name),
    end: EntryId,
}

fn write(segment: &Segment, out: &mut dyn Write) -> io::Result<()> {
    let mut head = Vec::new();
    push_varint(&mut head, segment.previous.term);
    push_varint(&mut head, segment.previous.node);
    for Entry { id, payload } in &segment.entries {
        push_varint(&mut head, id.term);
        push_varint(&mut head, id.node);
        head.push(u8::from(payload.is_some()));
        payload.iter().for_each(|payload| push_varint(&mut head, payload.len() as u64));
        out.write_all(&head)?;
        out.write_all(payload.as_deref().unwrap_or_default())?;
        head.clear();
    }
    Ok(())
}

fn read(name: SegmentRef, body: &Bytes) -> Result<Segment, DecodeError> {
    let mut reader = Reader::new(body, "segment");
    let id = |reader: &mut Reader<'_>, index| -> Result<_, DecodeError> {
        Ok(EntryId { term: reader.varint()?, node: reader.varint()?, index: LogIndex(index) })
    };
    let (previous, mut entries) = (id(&mut reader, name.first.0.saturating_sub(1))?, Vec::new());
    for index in name.first.0..=name.last.0 {
        let id = id(&mut reader, index)?;
        let payload = if reader.flag()? { Some(body.slice_ref(reader.sized()?)) } else { None };
        entries.push(Entry { id, payload });
    }
    reader.end().map(|()| Segment { previous, entries })
}

impl Segment {
    pub(super) fn id_at(&self, index: LogIndex) -> Option<EntryId> {
        match usize::try_from(index.0.checked_sub(self.previous.index.0)?).ok()? {
            0 => Some(self.previous),
            offset => self.entries.get(offset - 1).map(|entry| entry.id),
        }
    }
}

/// Picks segments that cover the entries after `from`, up to and including `to`. `listed` must be sorted by last entry.
/// On failure, returns the first and last index of the first gap.
pub(super) fn cover(listed: &[SegmentRef], from: LogIndex, to: LogIndex) -> Result<Vec<SegmentRef>, (u64, u64)> {
    let (mut picked, mut reached) = (Vec::new(), from);
    for segment in listed {
        if reached < to && segment.last > reached && segment.first.0 <= reached.0 + 1 {
            picked.push(*segment);
            reached = segment.last;
        }
    }
    let resumes = listed.iter().filter(|it| it.last > reached).map(|it| it.first.0.saturating_sub(1)).min();
    if reached < to { Err((reached.0 + 1, resumes.unwrap_or(to.0))) } else { Ok(picked) }
}

impl Archive {
    /// Stores a segment and returns its stored size.
    pub(crate) async fn put_segment(&self, chain: ChainId, shard: ShardId, segment: Segment) -> Result<u64> {
        let first = LogIndex(segment.previous.index.0 + 1);
        let last = segment.entries.last().ok_or(ArchiveError::Invalid("an empty segment"))?.id.index;
        if !segment.entries.iter().map(|entry| entry.id.index.0).eq(first.0..=last.0) {
            return Err(ArchiveError::Invalid("a segment whose entries are not consecutive"));
        }
        let name = Name::Segment(SegmentRef { chain, shard, first, last });
        self.store.put(name, PutMode::Overwrite, move |out| write(&segment, out)).await
    }

    /// Returns a shard's segments that end after the entry `after`, sorted by their last entry.
    pub(crate) async fn segments(&self, chain: ChainId, shard: ShardId, after: LogIndex) -> Result<Vec<SegmentRef>> {
        let objects = self.store.list(format!("{chain}/log/{}", shard.0), after.0.saturating_add(1)).await?;
        Ok(objects.iter().filter_map(|it| if let Name::Segment(it) = it.name { Some(it) } else { None }).collect())
    }

    /// Reads and checks a segment.
    pub(crate) async fn segment(&self, segment: SegmentRef) -> Result<(Segment, Origin)> {
        let name = Name::Segment(segment);
        let (body, origin) = self.store.get(name).await?;
        Ok((read(segment, &body.into()).map_err(|error| self.store.damaged(name, error))?, origin))
    }

    /// Returns the ID of the last entry in a shard's segments.
    pub(crate) async fn log_end(&self, chain: ChainId, shard: ShardId) -> Result<Option<EntryId>> {
        // Starting at the newest image usually avoids listing most of the log.
        let hint = self.images(chain, shard).await?.last().map_or(0, |image| image.index.0.saturating_sub(1));
        let mut segments = self.segments(chain, shard, LogIndex(hint)).await?;
        if segments.is_empty() && hint > 0 {
            segments = self.segments(chain, shard, LogIndex(0)).await?;
        }
        let Some(last) = segments.pop() else { return Ok(None) };
        Ok(self.segment(last).await?.0.id_at(last.last))
    }

    pub(super) fn hole(&self, image: ImageRef, (first, last): (u64, u64)) -> ArchiveError {
        let folder = self.store.url_of(format_args!("{}/log/{}", image.chain, image.shard.0));
        ArchiveError::Missing(format!("the segment {folder}/{last:020}-{first:020} (entries {first} to {last})"))
    }

    /// Finds the segments that lead from an image to the entry `end`.
    pub(crate) async fn plan_shard(&self, image: ImageRef, end: EntryId) -> Result<ShardPlan> {
        if end.index < image.index {
            let image = self.store.url_of(Name::Image(image));
            return Err(ArchiveError::NoMark(format!("the image {image} is later than {end}")));
        }
        self.store.require(Name::Image(image)).await?;
        let listed = self.segments(image.chain, image.shard, image.index).await?;
        let segments = cover(&listed, image.index, end.index).map_err(|hole| self.hole(image, hole))?;
        Ok(ShardPlan { image, segments, end })
    }

    /// Returns a reader for the plan's entries after `from`, which must be the last entry in its image.
    pub(crate) fn log(&self, plan: &ShardPlan, from: EntryId) -> LogReader {
        let segments = plan.segments.iter().filter(|segment| segment.last > from.index).copied().collect();
        LogReader {
            archive: self.clone(),
            segments,
            fetching: VecDeque::new(),
            position: (from, Name::Image(plan.image)),
            end: plan.end,
        }
    }
}

impl LogReader {
    /// Returns the next entries, or `None` after the plan's last. Fails unless the log IDs form one history that ends
    /// at that entry.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Entry>>> {
        let (store, (position, source), end) = (&self.archive.store, self.position, self.end);
        while self.fetching.len() < FETCHES_MAX
            && let Some(segment) = self.segments.pop_front()
        {
            let archive = self.archive.clone();
            self.fetching.push_back((segment, crate::runtime::spawn(async move { archive.segment(segment).await })));
        }
        let Some((next, fetch)) = self.fetching.pop_front().filter(|_| position.index < end.index) else {
            let reason = || format!("it has {position}, but {end} is needed");
            return if position == end { Ok(None) } else { Err(store.damaged(source, reason())) };
        };
        let name = Name::Segment(next);
        let (segment, _) = fetch.await.map_err(|error| store.failed("read", name, &error))??;
        if segment.id_at(position.index) != Some(position) {
            return Err(store.damaged(name, format_args!("it does not continue from {position} in {source}")));
        }
        let mut entries = segment.entries;
        entries.retain(|entry| entry.id.index > position.index && entry.id.index <= end.index);
        self.position = (entries.last().map_or(position, |entry| entry.id), name);
        Ok(Some(entries))
    }
}
