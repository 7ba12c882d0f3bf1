//! Streams: nodes of entries, counters, and groups with what they have delivered.
//!
//! ```text
//! stream   := count | count * (id of the node: string of 16 bytes | listpack: string)
//!             | entries: length | last: id | [first: id | highest removed: id | ever added: length]
//!             | count | count * group | [producers]
//! group    := name: string | last: id | [entries read: length]
//!             | count | count * (16 bytes | delivered at ms: i64 | deliveries: length)
//!             | count | count * consumer | [count | count * 16 bytes: those that XNACK has released]
//! consumer := name: string | seen at ms: i64 | [active at ms: i64] | count | count * 16 bytes
//! producers := seconds: length | messages of each: length | count | count * producer | added: length | duplicates: length
//! producer := name: string | count | count * (key: string | id)
//! id       := ms: length | number: length                       16 bytes are the same, big-endian
//! ```
//! What is in brackets came with later forms: the counters with Redis 7.0, the active time with 7.2, producers with 8.6,
//! and released entries with 8.8. Those are among the group's pending entries too.
//!
//! ```text
//! listpack := live | removed | count | count * field | 0 | entry*
//! entry    := flags | ms after the node's | number after the node's | [count] | fields and values | items so far
//! flags    := 1: it was removed, 2: its fields are those at the beginning, and only its values follow
//! ```

mod load;
mod save;

pub(super) use load::{load, load_node};
pub(super) use save::{form_of, save, save_behind_nodes, save_node};

const FLAG_REMOVED: i64 = 1;
const FLAG_SAME_FIELDS: i64 = 2;
/// Stands for a number of entries read that is not known.
const READ_UNKNOWN: u64 = u64::MAX;
