//! Stores marks in batches. A labelled mark also gets its own object, so that it can be found without reading the
//! batches.

use super::archive::{Archive, Trail};
use super::envelope::short_digest;
use super::error::Result;
use super::names::{BatchRef, FLUSH_KEY, LabelRef, Name};
use super::objects::{ChainId, Label, Mark};
use super::store::encode;
use crate::codec::{Decode, Encode};
use crate::types::UnixMs;

#[derive(Debug, Encode, Decode)]
pub(super) struct Batch {
    pub(super) marks: Vec<Mark>,
    /// The time of the newest mark that the segments were known to reach. It distinguishes a lost segment from one that
    /// was never uploaded.
    pub(super) reached: Option<UnixMs>,
    pub(super) trail: Trail,
}

pub(super) fn name_key(name: &str) -> u64 {
    short_digest(name.as_bytes()).max(FLUSH_KEY + 1)
}

pub(super) fn label_of(mark: &Mark) -> Result<Option<LabelRef>> {
    let key = match &mark.label {
        None => return Ok(None),
        Some(Label::Named(name)) => name_key(name),
        Some(Label::BeforeFlush { .. }) => FLUSH_KEY,
    };
    Ok(Some(LabelRef { time: mark.time, key, digest: short_digest(&encode(mark)?) }))
}

impl Archive {
    /// Stores a batch of marks. `reached` is the time of the chain's newest mark that all shards' segments are known to
    /// reach.
    pub(crate) async fn put_marks(&self, chain: ChainId, marks: &[Mark], reached: Option<UnixMs>) -> Result<()> {
        let times = marks.iter().map(|mark| mark.time);
        let Some((first, last)) = times.clone().min().zip(times.max()) else { return Ok(()) };
        let known = *self.trail.lock();
        let mut trail = known.filter(|(of, _)| *of == chain).map(|(_, trail)| trail).unwrap_or_default();
        for mark in marks {
            if let Some(label) = label_of(mark)? {
                self.store.put_bytes(Name::Label(chain, label), encode(mark)?).await?;
                trail.flush = trail.flush.max(Some(label).filter(|label| label.key == FLUSH_KEY));
            }
        }
        let body = encode(&Batch { marks: marks.to_vec(), reached, trail })?;
        let batch = BatchRef { last, first, digest: short_digest(&body) };
        self.store.put_bytes(Name::Batch(chain, batch), body).await?;
        *self.trail.lock() = Some((chain, Trail { batch: Some(batch), ..trail }));
        Ok(())
    }

    /// Returns the chain's newest mark, unless it is before `from`.
    pub(crate) async fn last_mark_from(&self, chain: ChainId, from: UnixMs) -> Result<Option<Mark>> {
        let Some(name) = self.batches(chain, from).await?.pop() else { return Ok(None) };
        Ok(self.batch(chain, name).await?.marks.pop())
    }

    /// Returns the batches that have a mark at or after `from`, sorted by their last mark.
    pub(super) async fn batches(&self, chain: ChainId, from: UnixMs) -> Result<Vec<BatchRef>> {
        let objects = self.store.list(format!("{chain}/marks"), from.0.max(0).unsigned_abs()).await?;
        Ok(objects.iter().filter_map(|it| if let Name::Batch(_, it) = it.name { Some(it) } else { None }).collect())
    }

    pub(super) async fn batch(&self, chain: ChainId, batch: BatchRef) -> Result<Batch> {
        self.store.value(Name::Batch(chain, batch)).await
    }

    /// Returns the labelled marks, oldest first.
    pub(super) async fn labels(&self, chain: ChainId) -> Result<Vec<LabelRef>> {
        let objects = self.store.list(format!("{chain}/labels"), 0).await?;
        Ok(objects.iter().filter_map(|it| if let Name::Label(_, it) = it.name { Some(it) } else { None }).collect())
    }
}
