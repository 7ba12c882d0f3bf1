//! Splits keys into batches whose replies the server can buffer.

use super::peer::{Peer, REQUEST_BYTES, number};
use crate::cli::AdminError;
use crate::cli::pipeline::is_unavailable;
use crate::resp::client::Value;
use crate::resp::error_kind::ErrorKind;

type Words = &'static [&'static [u8]];

/// The commands that measure a key, best first, as the words before and after the key. `SAMPLES 0` avoids missing a
/// collection's large elements, but Kvrocks lacks that option.
const SIZE_COMMANDS: [(Words, Words); 3] =
    [(&[b"MEMORY", b"USAGE"], &[b"SAMPLES", b"0"]), (&[b"MEMORY", b"USAGE"], &[]), (&[b"STRLEN"], &[])];
/// The protocol overhead of the requests for one key, and of their replies.
const FRAMING_BYTES: usize = 64;
/// On a kvorum cluster, one key in this many is measured first. If none exceeds `SAMPLE_MAX_BYTES`, the largest size is
/// assumed for all keys.
const SAMPLE_STRIDE: usize = 16;
const SAMPLE_MAX_BYTES: u64 = 8 << 10;

/// The keys of one round trip.
pub(in crate::cli) enum Batch<'k> {
    Small(Vec<&'k [u8]>),
    /// A key whose value exceeds the batch size, with its size in bytes.
    Large(&'k [u8], u64),
    Unmeasured(&'k [u8]),
}

/// Measures keys, and remembers which of the `SIZE_COMMANDS` the server rejects.
#[derive(Default)]
pub(in crate::cli) struct Sizer {
    refused: usize,
}

impl Sizer {
    pub(in crate::cli) fn batches<'k>(
        &mut self,
        peer: &mut Peer,
        keys: &[&'k [u8]],
    ) -> Result<Vec<Batch<'k>>, AdminError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let sizes = match self.sample(peer, keys)? {
            Some(bytes) => vec![Some(bytes); keys.len()],
            None => self.measure(peer, keys)?,
        };
        peer.check_memory()?;
        Ok(divide(keys.iter().copied().zip(sizes), peer.room.batch_bytes()))
    }

    /// For a kvorum cluster, returns a size to assume for all keys if a sample shows them to be small. There, each
    /// MEMORY USAGE is a round trip between nodes, and a burst of replies evicts nothing.
    fn sample(&mut self, peer: &mut Peer, keys: &[&[u8]]) -> Result<Option<u64>, AdminError> {
        if !peer.is_kvorum() || peer.info.field("cluster_forwarded_runs").is_none() {
            return Ok(None);
        }
        let sizes = self.measure(peer, &Vec::from_iter(keys.iter().copied().step_by(SAMPLE_STRIDE)))?;
        Ok(sizes.into_iter().flatten().max().filter(|&bytes| bytes <= SAMPLE_MAX_BYTES))
    }

    fn measure(&mut self, peer: &mut Peer, keys: &[&[u8]]) -> Result<Vec<Option<u64>>, AdminError> {
        while let Some(&question) = SIZE_COMMANDS.get(self.refused) {
            let replies = peer.ask_each(keys, question)?;
            if !replies.iter().all(|reply| matches!(reply, Value::Error(error) if is_unavailable(error))) {
                let size = |reply: &Value| match reply {
                    Value::Error(error) if ErrorKind::of(error) == ErrorKind::Moved => Some(0),
                    _ => number(reply),
                };
                return Ok(replies.iter().map(size).collect());
            }
            self.refused += 1;
        }
        Ok(vec![None; keys.len()])
    }
}

fn divide<'k>(keys: impl Iterator<Item = (&'k [u8], Option<u64>)>, batch_bytes: u64) -> Vec<Batch<'k>> {
    let (mut batches, mut open, mut reply_bytes, mut request_bytes) = (Vec::new(), Vec::new(), 0, 0);
    for (key, size) in keys {
        match size.map(|bytes| bytes.saturating_add(FRAMING_BYTES as u64)) {
            None => batches.push(Batch::Unmeasured(key)),
            Some(bytes) if bytes > batch_bytes => batches.push(Batch::Large(key, bytes)),
            Some(bytes) => {
                if reply_bytes + bytes > batch_bytes || request_bytes >= REQUEST_BYTES {
                    batches.push(Batch::Small(std::mem::take(&mut open)));
                    (reply_bytes, request_bytes) = (0, 0);
                }
                open.push(key);
                reply_bytes += bytes;
                request_bytes += 2 * key.len() + FRAMING_BYTES;
            }
        }
    }
    batches.extend((!open.is_empty()).then_some(Batch::Small(open)));
    batches
}
