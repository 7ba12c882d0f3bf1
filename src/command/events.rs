//! Keyspace notifications, and the `notify-keyspace-events` filter.
//!
//! A handler records its events with [`WriteContext::notify`](super::WriteContext::notify), in the order in which Redis
//! emits them. The shard adds those that follow from the keys' previous state, such as `new`, and publishes them all.

use crate::types::Db;

/// An event class. The discriminant is its letter in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EventClass {
    Generic = b'g',
    String = b'$',
    List = b'l',
    Set = b's',
    Hash = b'h',
    SortedSet = b'z',
    Stream = b't',
    Module = b'd',
    Expired = b'x',
    Evicted = b'e',
    KeyMiss = b'm',
    New = b'n',
    Overwritten = b'o',
    TypeChanged = b'c',
}

/// A kind of notification channel. The discriminant is its letter in `notify-keyspace-events`.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum EventChannel {
    Keyspace = b'K',
    Keyevent = b'E',
    Subkeyspace = b'S',
    Subkeyevent = b'T',
    SubkeyspaceItem = b'I',
    SubkeyspaceEvent = b'V',
}

/// The parsed `notify-keyspace-events` setting: which event classes are published, and on which kinds of channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFilter(u32);

impl EventFilter {
    pub(crate) const OFF: Self = Self(0);

    #[inline]
    fn bit(letter: u8) -> u32 {
        b"KEg$lshztxemndocSTIV".iter().position(|&known| known == letter).map_or(0, |position| 1 << position)
    }

    #[inline]
    fn subkey_bits() -> u32 {
        Self::bit(b'S') | Self::bit(b'T') | Self::bit(b'I') | Self::bit(b'V')
    }

    /// Parses the setting. The filter is [off](Self::OFF) unless it has at least one class and one kind of channel.
    pub(crate) fn parse(letters: &str) -> Self {
        let bits = letters.replace('A', "g$lshztxed").bytes().fold(0, |bits, letter| bits | Self::bit(letter));
        let channels = Self::bit(b'K') | Self::bit(b'E') | Self::subkey_bits();
        if bits & channels == 0 || bits & !channels == 0 { Self::OFF } else { Self(bits) }
    }

    #[must_use]
    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[inline]
    pub(crate) fn is_on(self) -> bool {
        self != Self::OFF
    }

    #[inline]
    pub(crate) fn has(self, class: EventClass) -> bool {
        self.is_on() && self.0 & Self::bit(class as u8) != 0
    }

    pub(crate) fn has_channel(self, channel: EventChannel) -> bool {
        self.0 & Self::bit(channel as u8) != 0
    }

    /// Returns whether hash events must list the affected fields.
    #[inline]
    pub(crate) fn names_fields(self) -> bool {
        self.has(EventClass::Hash) && self.0 & Self::subkey_bits() != 0
    }
}

/// A keyspace event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notification {
    pub(crate) class: EventClass,
    pub(crate) name: &'static str,
    pub(crate) db: Db,
    pub(crate) key: Vec<u8>,
    /// The affected hash fields. Empty unless the filter [requires them](EventFilter::names_fields).
    pub(crate) fields: Vec<Vec<u8>>,
}

impl Notification {
    pub(crate) fn new(class: EventClass, name: &'static str, db: Db, key: &[u8]) -> Self {
        Self { class, name, db, key: key.to_vec(), fields: Vec::new() }
    }

    /// Appends an event for a hash field. Consecutive events with the same name and key are merged.
    pub(crate) fn add_field(
        events: &mut Vec<Self>,
        filter: EventFilter,
        event: (&'static str, Db, &[u8]),
        field: &[u8],
    ) {
        if events.last().is_none_or(|last| (last.name, last.db, &last.key[..]) != event) {
            events.push(Self::new(EventClass::Hash, event.0, event.1, event.2));
        }
        if let Some(last) = events.last_mut().filter(|_| filter.names_fields()) {
            last.fields.push(field.to_vec());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_needs_a_class_and_a_kind_of_channel() {
        for letters in ["", "KESTIV", "Amnoc"] {
            assert_eq!(EventFilter::parse(letters), EventFilter::OFF, "{letters}");
        }
        let all = EventFilter::parse("AK");
        assert!(all.has_channel(EventChannel::Keyspace) && !all.has_channel(EventChannel::Keyevent));
        assert!(all.has(EventClass::Evicted) && !all.has(EventClass::New) && !all.has(EventClass::KeyMiss));
    }
}
