//! The RDB encoding of streams: nodes of entries, counters and consumer groups.
//!
//! ```text
//! stream   := count | count * (node ID: string of 16 bytes | listpack: string)
//!             | entries: length | last: id | [first: id | max deleted: id | entries added: length]
//!             | count | count * group | [producers]
//! group    := name: string | last: id | [entries read: length]
//!             | count | count * (16 bytes | delivered at ms: i64 | deliveries: length)
//!             | count | count * consumer | [count | count * 16 bytes: the IDs released by XNACK]
//! consumer := name: string | seen at ms: i64 | [active at ms: i64] | count | count * 16 bytes
//! producers := duration in s: length | max size: length | count | count * producer
//!             | added: length | duplicates: length
//! producer := name: string | count | count * (key: string | id)
//! id       := ms: length | seq: length                          "16 bytes" is an ID as two big-endian u64
//! ```
//! The parts in brackets were added later: the counters in Redis 7.0, the active time in 7.2, producers in 8.6, and
//! released entries in 8.8. Released entries also appear among the group's pending entries.
//!
//! ```text
//! listpack := live | removed | count | count * master field | 0 | entry*
//! entry    := flags | ms - node's ms | seq - node's seq | [count] | fields and values | number of the entry's items
//! flags    := 1: removed, 2: the entry has the master fields, so only its values follow
//! ```

mod load;
mod save;

pub(super) use load::{load, load_node};
pub(super) use save::{form_of, save, save_after_nodes, save_node};

const FLAG_REMOVED: i64 = 1;
const FLAG_SAME_FIELDS: i64 = 2;
/// Encodes an unknown `entries_read`.
const READ_UNKNOWN: u64 = u64::MAX;
