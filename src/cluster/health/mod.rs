//! Periodic checks between nodes.
//!
//! `observer` finds out which nodes respond and which node leads each shard. `probes` detects broken links for
//! `reachability`. `full_disks` tracks the nodes whose disk is full.

pub(super) mod full_disks;
pub(super) mod observer;
pub(super) mod probes;
