//! The channels and messages of keyspace notifications.

use crate::command::events::{EventChannel, EventFilter};
use crate::pubsub::PubSub;
use crate::types::Db;

/// Publishes an event on each kind of channel that the filter enables.
pub(in crate::shard) fn publish(
    pubsub: &PubSub,
    filter: EventFilter,
    (name, db, key): (&str, Db, &[u8]),
    fields: &[Vec<u8>],
) {
    let send = |kind: EventChannel, prefix: &str, topic: &[&[u8]], message: &[&[u8]]| {
        if filter.has_channel(kind) {
            let mut channel = format!("__{prefix}@{}__:", db.0).into_bytes();
            topic.iter().for_each(|part| channel.extend_from_slice(part));
            pubsub.publish_event(&channel, &message.concat());
        }
    };
    let name = name.as_bytes();
    send(EventChannel::Keyspace, "keyspace", &[key], &[name]);
    send(EventChannel::Keyevent, "keyevent", &[name], &[key]);
    if fields.is_empty() {
        return;
    }
    let list = Vec::from_iter(fields.iter().map(|field| with_length(field))).join(&b',');
    send(EventChannel::Subkeyspace, "subkeyspace", &[key], &[name, b"|", &list]);
    send(EventChannel::Subkeyevent, "subkeyevent", &[name], &[&with_length(key), b"|", &list]);
    // With a line break in the key, the channel would be ambiguous.
    if !key.contains(&b'\n') {
        for field in fields {
            send(EventChannel::SubkeyspaceItem, "subkeyspaceitem", &[key, b"\n", field], &[name]);
        }
    }
    send(EventChannel::SubkeyspaceEvent, "subkeyspaceevent", &[name, b"|", key], &[&list]);
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [format!("{}:", bytes.len()).as_bytes(), bytes].concat()
}
