//! Reads the keys of a running server or cluster with SCAN and DUMP.
//!
//! # Invariants
//! - **Values are measured before they are requested.** Replies wait in the server's output buffer, which counts towards
//!   Redis's `maxmemory`. A value of unknown size is requested alone, and last: Redis evicts only before a command.
//! - **A refusal is never taken for an answer.** If the server does not say what it is or has, the reader stops.
//! - **No count decides whether a database is scanned**, except the exact ones in Redis's INFO. Counts check the scan.

mod dump;
mod info;
mod peer;
mod room;
mod scan;
mod sizes;
mod topology;

pub(super) use dump::{Dumped, Dumper};
pub(super) use peer::{Peer, number};
pub(super) use scan::{Scan, Shortfall};
pub(super) use sizes::{Batch, Sizer};
pub(super) use topology::{Reach, databases, primaries, reach};
