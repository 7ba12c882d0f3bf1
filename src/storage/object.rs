//! Whole values, independent of any engine.

use super::extension::ExtensionObject;
use super::field_expiry::ExpiringField;
use super::streams::StreamObject;
use super::value::Kind;

/// A value that has left its engine: what COPY and RENAME carry from one keyspace to another,
/// what snapshots hold and digests are taken over.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    /// The bytes of a string.
    String(Vec<u8>),
    /// Fields and values in the engine's own iteration order, which the receiving engine keeps.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// The same of a hash of which at least one field expires.
    ExpiringHash(Vec<ExpiringField>),
    /// Elements from head to tail.
    List(Vec<Vec<u8>>),
    /// Members in the engine's own iteration order, which the receiving engine keeps.
    Set(Vec<Vec<u8>>),
    /// Members with their scores, in order of score, then member. No score is a NaN.
    Zset(Vec<(Vec<u8>, f64)>),
    /// Entries, groups and counters.
    Stream(Box<StreamObject>),
    /// A value of an extension type.
    Extension(Box<ExtensionObject>),
}

impl Object {
    /// Which kind of value this is.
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

    /// Bytes of its longest string: of itself, an element, a member, a field, a value or a name.
    pub fn longest_string_bytes(&self) -> usize {
        let mut longest = 0;
        self.each_string(|string| longest = longest.max(string.len()));
        longest
    }

    /// A size that does not depend on the engine: its strings, and some bytes for each.
    pub fn nominal_bytes(&self) -> usize {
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
