//! The server process: it accepts connections, and turns each request into a reply.
//!
//! # Requests
//! A connection is one task. In each turn it parses the complete requests in its buffer, executes reads and session
//! commands immediately, collects writes into one batch per shard, and sends the replies together. [`Server`]
//! (`state.rs`) holds the state that connections share.
//!
//! [`network`] owns the ports and TLS. **By default, the port decides whether a client sees one server or a Redis
//! Cluster** (`network/member_ports.rs`). [`connection`] owns sockets and sessions, and [`access`] users and
//! authentication. [`dispatch`] gives each request a plan and executes it. **`dispatch/plan/` reads no server state:**
//! all its inputs are arguments. Commands about the session or the process, such as CONFIG and INFO, need no plan and
//! are in [`commands`]. `search` runs `FT.*` queries on all shards (`docs/internals/search.md`).
//!
//! `cross_shard` drives transactions across shards (`docs/internals/cross-shard.md`). **An atomic transaction is
//! committed exactly when all its shards have prepared it.** The driver stores nothing durable, so the shards' leaders
//! can finish without it.
//!
//! # Moving data in and out
//! [`persistence`] handles RDB files, backups, disk space and log repair. **It never overwrites another server's file.
//! Append-only files never reach the log:** `persistence/save/replay/` executes them on an in-memory store, and the
//! result is loaded as an RDB file. `import` implements REPLICAOF, a live import from Redis. [`restore`] replays a
//! backup archive outside any cluster, so **the target is untouched until the whole result is verified.**
//!
//! # Operation
//! [`process`] starts and stops the server. With `daemonize`, `process/daemon.rs` forks **before any thread starts.**
//! [`monitoring`] has the health checks, metrics and logs. `console` is the web console, which is read-only.
//!
//! **There is one list of problems** (`stats/problems.rs`, `docs/operate/problems.md`), and two kinds of problem need
//! not be reported by the code that causes them. Rejected writes are found because `monitoring/problems.rs` runs a SET
//! through the real admission checks. Failing tasks are found because `monitoring/failures.rs` sees every logged
//! warning that has an `error` field.
//!
//! # Locking
//! - **No blocking lock is held across an await.**
//! - **Only `shard/read/together.rs` holds the locks of several stores at once.**

pub(crate) mod access;
pub(crate) mod commands;
pub mod connection;
mod console;
mod conversion;
mod cross_shard;
pub mod dispatch;
mod eviction;
mod import;
pub(crate) mod keyspaces;
mod legacy;
pub(crate) mod monitoring;
pub(crate) mod network;
pub mod persistence;
pub mod process;
pub(crate) mod replies;
pub mod restore;
mod routing;
mod scripts;
mod search;
pub mod state;
pub(crate) mod version;

pub use process::threads::serve;
pub use state::Server;
