//! Keyspace notifications as handlers note them, and the setting that chooses among them.
//!
//! A handler names its events with [`WriteContext::notify`](super::WriteContext::notify), in the order of Redis. The shard adds
//! the events that follow from the command's declaration, and publishes all.

use crate::types::Db;

/// A class of events. Its value is its letter in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[expect(missing_docs, reason = "Redis's own names")]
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
}

/// The value of `notify-keyspace-events`: the classes of events that are published, and the kinds of channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFilter(u16);

impl EventFilter {
    /// Nothing is published.
    pub const OFF: Self = Self(0);

    #[inline]
    fn bit(letter: u8) -> u16 {
        b"KEg$lshztxemnd".iter().position(|&known| known == letter).map_or(0, |position| 1 << position)
    }

    /// Reads the setting. Without a class or without a kind of channel, the filter is [off](Self::OFF).
    pub fn parse(letters: &str) -> Self {
        let bits = letters.replace('A', "g$lshztxed").bytes().fold(0, |bits, letter| bits | Self::bit(letter));
        let channels = Self::bit(b'K') | Self::bit(b'E');
        if bits & channels == 0 || bits & !channels == 0 { Self::OFF } else { Self(bits) }
    }

    /// Is true if any event is published.
    #[inline]
    pub fn is_on(self) -> bool {
        self != Self::OFF
    }

    /// Is true if the events of a class are published.
    #[inline]
    pub fn has(self, class: EventClass) -> bool {
        self.is_on() && self.0 & Self::bit(class as u8) != 0
    }

    /// Is true if events go to the channel of their key.
    pub fn has_keyspace_channels(self) -> bool {
        self.0 & Self::bit(b'K') != 0
    }

    /// Is true if events go to the channel of their name.
    pub fn has_keyevent_channels(self) -> bool {
        self.0 & Self::bit(b'E') != 0
    }
}

/// An event of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The class of the event.
    pub class: EventClass,
    /// The name of the event, such as `lpush`.
    pub name: &'static str,
    /// The database of the key.
    pub db: Db,
    /// The key.
    pub key: Vec<u8>,
}

impl Notification {
    /// An event of a key.
    pub fn new(class: EventClass, name: &'static str, db: Db, key: &[u8]) -> Self {
        Self { class, name, db, key: key.to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_needs_a_class_and_a_kind_of_channel() {
        for letters in ["", "KE", "Amn"] {
            assert_eq!(EventFilter::parse(letters), EventFilter::OFF, "{letters}");
        }
        let all = EventFilter::parse("AK");
        assert!(all.has_keyspace_channels() && !all.has_keyevent_channels());
        assert!(all.has(EventClass::Evicted) && !all.has(EventClass::New) && !all.has(EventClass::KeyMiss));
    }
}
