//! Reads the keys of a running server or cluster with SCAN and DUMP.
//!
//! # Invariants
//! - **Values are measured before they are requested.** Replies wait in the server's output buffer, which counts
//!   towards Redis's `maxmemory`. A value of unknown size is requested by itself, as the last command of its pipeline,
//!   because Redis evicts only before a command. On a kvorum cluster, a sample of small values stands for the rest.
//! - **An error reply is never taken to mean that there are no keys**, except that an ERR for SELECT ends the search
//!   for databases. Reading stops if the server denies SCAN or DUMP, or if it is unknown whether the scan covers the
//!   whole cluster.
//! - **A database is never skipped because of a key count**, except for the exact counts in Redis's INFO. Otherwise
//!   only an empty SCAN proves that it is empty.

mod dump;
mod info;
mod peer;
mod room;
mod scan;
mod sizes;
mod topology;

pub(super) use dump::{Dumped, Dumper};
pub(super) use peer::Peer;
pub(super) use scan::{Scan, Shortfall};
pub(super) use topology::{Reach, databases, primaries, reach};
