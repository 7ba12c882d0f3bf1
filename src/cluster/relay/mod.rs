//! Traffic between nodes other than commands for a shard.
//!
//! | file | what it carries |
//! |---|---|
//! | `publishing` | pub/sub messages; `subscriptions` finds the nodes that have subscribers |
//! | `confirming` | the wait for the nodes that a publisher's reply counts |
//! | `gaps` | notices that subscribers have missed messages; `failures` judges the failures of other nodes |
//! | `invalidations` | changed keys, for client-side caching |
//! | `scripts` | SCRIPT KILL and FUNCTION KILL |
//! | `clients` | CLIENT LIST, KILL and UNBLOCK, MONITOR, cached scripts, searches, exports, key counts |
//! | `awaited` | the keys of clients that block on several slots |
//! | `pauses` | CLIENT PAUSE and UNPAUSE |
//! | `replication` | the hold of a live import, and the replica counts for WAIT |
//! | `evictor` | eviction candidates, and requests to evict them |

pub(crate) mod awaited;
pub(crate) mod clients;
mod confirming;
pub(crate) mod evictor;
mod failures;
mod gaps;
pub(super) mod invalidations;
pub(crate) mod pauses;
pub(super) mod publishing;
pub(crate) mod replication;
pub(super) mod scripts;
pub(super) mod subscriptions;
