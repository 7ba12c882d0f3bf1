//! Whole values, independent of any engine.

use super::extension::ExtensionObject;
use super::field_expiry::ExpiringField;
use super::streams::StreamObject;
use super::value::Kind;
use crate::types::UnixMs;

/// An engine-independent copy of a value, for moves between engines, serialization and digests.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    String(Vec<u8>),
    /// Fields and values in the source engine's iteration order. A receiving row engine reorders them by name hash.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// Like `Hash`, but at least one field has an expiry.
    ExpiringHash(Vec<ExpiringField>),
    /// Elements from head to tail.
    List(Vec<Vec<u8>>),
    /// Members in the source engine's iteration order, which the receiving engine need not preserve.
    Set(Vec<Vec<u8>>),
    /// Members and scores, sorted by score, then by member. No score is NaN.
    Zset(Vec<(Vec<u8>, f64)>),
    Stream(Box<StreamObject>),
    Extension(Box<ExtensionObject>),
}

impl Object {
    pub fn kind(&self) -> Kind {
        match self {
            Self::String(_) => Kind::String,
            Self::Hash(_) | Self::ExpiringHash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::Zset(_) => Kind::Zset,
            Self::Stream(_) => Kind::Stream,
            Self::Extension(object) => Kind::Extension(object.head.identity().id),
        }
    }

    /// Converts the absolute times inside the value: the expiries of fields, and the times of consumer groups.
    pub(crate) fn convert_times(&mut self, convert: &dyn Fn(UnixMs) -> UnixMs) {
        match self {
            Self::ExpiringHash(fields) => fields.iter_mut().for_each(|it| it.expires_at = it.expires_at.map(convert)),
            Self::Stream(stream) => stream.convert_times(convert),
            _ => {}
        }
    }

    /// Returns the length of the longest string in the value. An extension's encoded head and pages count as strings.
    pub(crate) fn longest_string_bytes(&self) -> usize {
        let mut longest = 0;
        self.each_string(|string| longest = longest.max(string.len()));
        longest
    }

    /// Returns an engine-independent size estimate: all string lengths, plus a fixed cost per string and pending entry.
    pub(crate) fn nominal_bytes(&self) -> usize {
        const BYTES_PER_STRING: usize = 16;
        let mut bytes = 0;
        self.each_string(|string| bytes += BYTES_PER_STRING + string.len());
        if let Self::Stream(stream) = self {
            const BYTES_PER_PENDING_ENTRY: usize = 40;
            let pending = stream.groups.iter().map(|group| group.pending.len() + group.released.len());
            bytes += pending.sum::<usize>() * BYTES_PER_PENDING_ENTRY;
        }
        bytes
    }

    pub(super) fn each_string(&self, mut visit: impl FnMut(&Vec<u8>)) {
        match self {
            Self::String(string) => visit(string),
            Self::Hash(pairs) => pairs.iter().flat_map(|(field, value)| [field, value]).for_each(visit),
            Self::ExpiringHash(fields) => fields.iter().flat_map(|field| [&field.field, &field.value]).for_each(visit),
            Self::List(strings) | Self::Set(strings) => strings.iter().for_each(visit),
            Self::Zset(members) => members.iter().map(|(member, _score)| member).for_each(visit),
            Self::Extension(object) => {
                visit(&object.head.encoded());
                object.pages.iter().map(|(_, page)| page).for_each(visit);
            }
            Self::Stream(stream) => {
                let entries = stream.nodes.iter().flat_map(|node| &node.entries);
                let texts = entries.flat_map(|entry| &entry.fields).flat_map(|(field, value)| [field, value]);
                let names = stream.groups.iter().flat_map(|group| {
                    std::iter::once(&group.name).chain(group.consumers.iter().map(|consumer| &consumer.name))
                });
                let producers = stream.producers.list.iter().flat_map(|producer| {
                    std::iter::once(&producer.name).chain(producer.messages.iter().map(|message| &message.key))
                });
                texts.chain(names).chain(producers).for_each(visit)
            }
        }
    }
}
