//! Periodic checks between nodes.
//!
//! | file | what it finds |
//! |---|---|
//! | `observer` | which nodes answer, and who leads each shard |
//! | `probes` | broken links, for `reachability` |
//! | `full_disks` | nodes whose log cannot grow |

pub(super) mod full_disks;
pub(super) mod observer;
pub(super) mod probes;
