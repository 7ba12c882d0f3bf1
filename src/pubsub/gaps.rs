//! Gaps: messages that subscribers may have missed.
//!
//! With a single Redis, a subscriber misses a message only if its connection ends, so programs reload their state only
//! then. A gap therefore closes the connections of all clients that it may affect. Nodes exchange the gap's age, since
//! their clocks differ. Network delay makes a gap seem more recent, which closes more connections, never fewer.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use super::inbox::{Inbox, Subscription};
use crate::codec::{Decode, DecodeError, Encode, Reader, push_sized, push_varint};
use crate::types::glob::literal_prefix;

/// The channels of all keyspace notifications begin with one of these.
const EVENT_PREFIXES: [&[u8]; 4] = [b"__keyspace@", b"__keyevent@", b"__subkeyspace", b"__subkeyevent@"];

/// What subscribers may have missed. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Missed {
    /// The keyspace notifications of [local](Inbox::is_local) subscribers.
    LocalEvents = 0,
    /// Keyspace notifications.
    Events = 1,
    /// Messages of any channel.
    Messages = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(super) missed: Missed,
    /// When the newest lost message was published.
    pub(super) until: Instant,
}

impl Gap {
    pub(crate) fn until_now(missed: Missed) -> Self {
        Self { missed, until: Instant::now() }
    }

    pub(crate) fn missed(self) -> Missed {
        self.missed
    }

    /// Returns the smallest gap that includes both.
    pub(super) fn merge(self, other: Option<Self>) -> Self {
        other.map_or(self, |other| Self { missed: self.missed.max(other.missed), until: self.until.max(other.until) })
    }

    /// Returns whether a client may have missed a message for one of its subscriptions.
    pub(super) fn affects(self, inbox: &Inbox, kind: Subscription, name: &[u8]) -> bool {
        inbox.was_subscribed_at(self.until)
            && match self.missed {
                Missed::LocalEvents => inbox.is_local.load(Relaxed) && may_match_events(kind, name),
                Missed::Events => may_match_events(kind, name),
                Missed::Messages => true,
            }
    }

    /// Appends `Missed u8 | age in ms varint` to `record`, which holds the record's first fields.
    pub(super) fn encode(self, mut record: Vec<u8>) -> Vec<u8> {
        record.push(self.missed as u8);
        push_varint(&mut record, self.until.elapsed().as_millis() as u64);
        record
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let missed = [Missed::LocalEvents, Missed::Events, Missed::Messages].get(usize::from(reader.u8()?)).copied();
        let until = Instant::now().checked_sub(Duration::from_millis(reader.varint()?));
        missed.zip(until).map(|(missed, until)| Self { missed, until }).ok_or_else(|| reader.error("an invalid gap"))
    }
}

/// A list of channels, each encoded as `is_sharded u8 | length varint, name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Channels(pub Vec<u8>);

impl Channels {
    pub(crate) fn push(&mut self, is_sharded: bool, name: &[u8]) {
        self.0.push(is_sharded.into());
        push_sized(&mut self.0, name);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (bool, &[u8])> {
        let mut reader = Reader::new(&self.0, "channels");
        std::iter::from_fn(move || Some((reader.flag().ok()?, reader.sized().ok()?)))
    }
}

fn may_match_events(kind: Subscription, name: &[u8]) -> bool {
    match kind {
        Subscription::Channel => EVENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
        Subscription::Pattern => {
            let literal = literal_prefix(name);
            EVENT_PREFIXES.iter().any(|prefix| literal.starts_with(prefix) || prefix.starts_with(&literal))
        }
        Subscription::ShardChannel => false,
    }
}
