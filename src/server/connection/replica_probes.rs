//! Finds out whether a Redis replica can execute the commands that it is sent.
//!
//! A replica reports neither its version nor its modules, and it drops an unknown command without telling its master.
//! So the first command that needs a newer feature is followed by a *probe*: a transaction with a read of that feature
//! and some `REPLCONF GETACK`. An unknown command aborts the transaction, and then those acknowledgements are missing.
//! They carry the offset at which the transaction begins.

use std::collections::VecDeque;
use std::ops::Range;

use crate::command::effects::request;
use crate::resp::ReplyReader;
use crate::shard::Feed;
use crate::storage::rdb;
use crate::types::text;

/// The number of GETACKs in a probe. The replica also acknowledges once a second, which must not pass for an answer.
const ANSWERS: usize = 16;
const ABSENT_KEY: &[u8] = b"kvorum:probe:5f0c9b1e7ad34c62";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Feature {
    Json,
    FieldExpiry,
    GroupAwareDeletion,
    IdempotentProducers,
    ReleasedEntries,
}

impl Feature {
    /// Returns what has the feature, and a command that came with it and changes nothing.
    fn source_and_witness(self) -> (&'static str, &'static [&'static [u8]]) {
        match self {
            Self::Json => ("a JSON module", &[b"JSON.TYPE", ABSENT_KEY]),
            Self::FieldExpiry => ("Redis 7.4 or Valkey 9", &[b"HPTTL", ABSENT_KEY, b"FIELDS", b"1", b"field"]),
            Self::GroupAwareDeletion => ("Redis 8.2", &[b"XDELEX", ABSENT_KEY, b"IDS", b"1", b"0-1"]),
            Self::IdempotentProducers => ("Redis 8.6", &[b"HOTKEYS", b"GET"]),
            Self::ReleasedEntries => ("Redis 8.8", &[b"ARLEN", ABSENT_KEY]),
        }
    }

    fn needed_by(args: &[&[u8]]) -> Option<Self> {
        let is = |names: &[&str], word: &[u8]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        Some(match *args {
            [name, ..] if name.get(..5).is_some_and(|start| is(&["JSON."], start)) => Self::Json,
            [b"RESTORE", _, _, payload, ..] => match payload.last_chunk::<10>()?[0] {
                _ if rdb::extension_of(payload).is_some() => Self::Json,
                ..12 => return None,
                12 => Self::FieldExpiry,
                13 => Self::IdempotentProducers,
                14.. => Self::ReleasedEntries,
            },
            [b"HPEXPIREAT", ..] => Self::FieldExpiry,
            [b"XTRIM", _, _, _, last] if is(&["DELREF", "ACKED"], last) => Self::GroupAwareDeletion,
            [name, ..] if is(&["XDELEX", "XACKDEL"], name) => Self::GroupAwareDeletion,
            [name, ..] if is(&["XCFGSET", "XIDMPRECORD"], name) => Self::IdempotentProducers,
            [name, ..] if is(&["XNACK"], name) => Self::ReleasedEntries,
            _ => return None,
        })
    }
}

struct Probe {
    /// The offsets of its transaction in the stream.
    offsets: Range<u64>,
    answers: usize,
    failure: String,
}

#[derive(Default)]
pub(super) struct Probes {
    probed: Vec<Feature>,
    open: VecDeque<Probe>,
}

impl Probes {
    /// Adds probes to the feed for `requests`, which were taken from it. Must be called before they are sent, so that
    /// the replica never appears to have caught up with them before it has answered. Fails if they must not be sent.
    pub(super) fn follow(&mut self, requests: &[u8], feed: &Feed, is_valkey: bool) -> Result<(), &'static str> {
        let (mut reader, mut args) = (ReplyReader::new(requests), Vec::new());
        while !reader.rest().is_empty() {
            args.clear();
            args.extend((0..reader.array()).map(|_| reader.bulk()));
            let Some(feature) = Feature::needed_by(&args) else { continue };
            if is_valkey && feature == Feature::FieldExpiry && args[0] == b"RESTORE" {
                return Err("only a full sync can send Valkey a whole hash with expiring fields");
            }
            if !self.probed.contains(&feature) {
                self.probed.push(feature);
                self.add(feature, &args, feed);
            }
        }
        Ok(())
    }

    fn add(&mut self, feature: Feature, args: &[&[u8]], feed: &Feed) {
        let ((source, witness), ask) = (feature.source_and_witness(), request(&[b"REPLCONF", b"GETACK", b"*"]));
        let block = [request(&[b"MULTI"]), request(witness), ask.repeat(ANSWERS), request(&[b"EXEC"])].concat();
        // The PING keeps an idle replica from resting at the transaction's offset.
        feed.push(&[b"PING"]);
        let Some(start) = feed.push_encoded(&[&block[..], &ask].concat()) else { return };
        let (name, key) = (text::key(args[0]), text::key(args.get(1).copied().unwrap_or_default()));
        let failure = format!("the replica cannot execute {name} of key {key}, which needs {source}");
        self.open.push_back(Probe { offsets: start..start + block.len() as u64, answers: 0, failure });
    }

    /// Notes an acknowledged offset. Returns a description of the lost write if the offset is past a failed probe.
    pub(super) fn acknowledge(&mut self, offset: u64) -> Option<String> {
        while let Some(probe) = self.open.pop_front_if(|probe| offset >= probe.offsets.end) {
            if probe.answers < ANSWERS {
                return Some(probe.failure);
            }
        }
        let probe = self.open.front_mut()?;
        probe.answers += usize::from(probe.offsets.contains(&offset));
        None
    }
}
