//! Keyspace notifications as sent between a transaction's driver and its shards.

use crate::codec::{Decode, DecodeValueError, Decoder, Encode, EncodeError, Encoder, impl_borrow_decode};
use crate::command::events::{EventFilter, Notification};
use crate::pubsub::PubSub;
use crate::shard::events::channels;
use crate::types::Db;

/// A keyspace notification whose class is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    /// The event name, such as `lpush`.
    pub(crate) name: String,
    pub(crate) db: Db,
    pub(crate) key: Vec<u8>,
    /// The affected hash fields. If any, the encoding starts with an empty name, then the fields.
    fields: Vec<Vec<u8>>,
}

impl Event {
    /// Converts the notifications whose classes `filter` enables.
    pub(crate) fn all_of(filter: EventFilter, notifications: Vec<Notification>) -> Vec<Self> {
        let has_fields = filter.names_fields();
        let event = |Notification { name, db, key, fields, .. }| Self {
            name: name.to_owned(),
            db,
            key,
            fields: if has_fields { fields } else { Vec::new() },
        };
        notifications.into_iter().filter(|notification| filter.has(notification.class)).map(event).collect()
    }

    /// Publishes the event on each kind of channel that `filter` enables.
    pub(crate) fn publish(&self, pubsub: &PubSub, filter: EventFilter) {
        channels::publish(pubsub, filter, (&self.name, self.db, &self.key), &self.fields);
    }
}

impl Encode for Event {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if !self.fields.is_empty() {
            ("", &self.fields).encode(encoder)?;
        }
        (&self.name, self.db, &self.key).encode(encoder)
    }
}

impl<Context> Decode<Context> for Event {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeValueError> {
        let first = String::decode(decoder)?;
        let (fields, name) = if first.is_empty() { Decode::decode(decoder)? } else { (Vec::new(), first) };
        let (db, key) = Decode::decode(decoder)?;
        Ok(Self { name, db, key, fields })
    }
}

impl_borrow_decode!(Event);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn only_an_event_with_fields_has_a_prefix() {
        let plain = Event { name: "hset".into(), db: Db(2), key: b"k".to_vec(), fields: Vec::new() };
        assert_eq!(encode(&plain).unwrap(), b"\x01\x04hset\x02\x01k");
        let events = vec![Event { fields: vec![Vec::new(), b"f".to_vec()], ..plain.clone() }, plain];
        assert_eq!(decode::<Vec<Event>>(&encode(&events).unwrap()).unwrap(), events);
    }
}
