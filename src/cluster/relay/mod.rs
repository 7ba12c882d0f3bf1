//! Traffic between nodes that is not a command for one shard.
//!
//! | file | what it carries |
//! |---|---|
//! | `publishing` | messages for subscribers; `subscriptions` knows on which nodes they are |
//! | `gaps` | the news that subscribers have missed messages |
//! | `invalidations` | changed keys that clients may have cached |
//! | `scripts` | SCRIPT KILL |
//! | `clients` | CLIENT LIST, KILL and UNBLOCK, MONITOR, cached scripts, searches, exports, key counts |
//! | `awaited` | the keys of clients that block on several slots |
//! | `pauses` | CLIENT PAUSE and UNPAUSE |
//! | `replication` | the hold of a live import, and the counts of WAIT |
//! | `evictor` | offers of keys to evict |

pub mod awaited;
pub mod clients;
pub mod evictor;
mod gaps;
pub(super) mod invalidations;
pub mod pauses;
pub(super) mod publishing;
pub mod replication;
pub(super) mod scripts;
pub(super) mod subscriptions;
