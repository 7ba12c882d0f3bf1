//! The driver of cross-shard transactions. It runs on the client's node and stores nothing durable. The protocol is
//! described in `docs/internals/cross-shard.md`.
//!
//! A request is executed in one of three *ways* (`validated.rs`, `ways.rs`):
//!
//! | way | used for | steps |
//! |---|---|---|
//! | validated | reads | read and watch at the leaders, then check that nothing has changed |
//! | direct | commands that have one key or split by key | `Prepare` takes the locks; `Commit` yields the replies |
//! | locked | everything else, and the above after a conflict | `Lock`, a trial if one is needed, `Prepare`, `Commit` |
//!
//! A client submits a *job*, and each of its requests becomes a *member*. A job of single-slot requests that need no
//! trial is a *plain pipeline*: it needs order but no atomicity. A node has at most one transaction in flight for each
//! declared key, so members that wait for the same keys form a *group* and share the next transaction (`groups.rs`).
//! `places.rs` bounds the number of groups in flight, and `gathering.rs` merges the concurrent jobs of several clients.
//! One task runs each group (`running.rs`), in *attempts* that each have their own transaction ID. Slow members and
//! slow pipelines leave their group (`turns.rs`).
//!
//! Commands whose writes depend on other shards, and scripts, first run in a trial that writes nothing (`trial.rs`,
//! `execute/`). A trial may take several *runs*: a run is *void*, and is repeated, if it used an unlocked slot or
//! relied on a wrong prediction (`predictions.rs`).
//!
//! The driver renews its slow transactions (`renewing.rs`), and the shards' leaders finish those that a driver has
//! abandoned (`settling.rs`).
//!
//! # Invariants
//! - A request is retried only if it is certain that nothing of it was written.
//! - `Abort` is sent only before any `Prepare`, after the votes have ruled out a commit, or after a shard has answered
//!   `Forgotten`.
//! - A `Lock` waits at a shard only while all its transaction's locks are on shards with lower numbers. A direct
//!   `Prepare` that waits at several shards waits only for older prepared or preparing transactions. So there is no
//!   deadlock.

mod access;
mod attempt;
mod colocation;
mod division;
mod early_replies;
mod execute;
mod failure;
mod gathering;
mod groups;
mod ids;
mod job;
mod kept_replies;
mod member;
mod mirrors;
mod overtaking;
mod places;
mod predictions;
mod refusal;
mod renewing;
mod routes;
mod running;
mod settling;
mod shared_reads;
mod stalls;
mod tolerance;
mod trial;
mod turns;
mod validated;
mod ways;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;

pub(in crate::server) use settling::settle_forever;

use crate::clock;
use crate::ordered::VecMap;
use crate::shard::locks::TransactionId;
use crate::shard::{ExecuteOptions, Mailbox, Request, WatchId};
use crate::types::{NodeId, ShardId, Slot};
use early_replies::EarlyReplies;
use groups::Groups;
use member::Member;
use renewing::Renewals;

/// How long a shutdown waits for the transactions in flight.
const FINISH_MAX: Duration = Duration::from_secs(1);
const FINISH_POLL: Duration = Duration::from_millis(5);

#[derive(Clone)]
pub(in crate::server) struct Watched {
    pub(in crate::server) shard: ShardId,
    pub(in crate::server) watch: WatchId,
    pub(in crate::server) slots: Vec<Slot>,
}

/// Requests of one client. They are executed in order, each atomically.
pub(in crate::server) struct Job {
    pub(in crate::server) requests: Vec<Request>,
    /// If there are watches, `requests` is exactly one MULTI block.
    pub(in crate::server) watches: Vec<Watched>,
    pub(in crate::server) mailbox: Arc<Mailbox>,
    pub(in crate::server) options: ExecuteOptions,
    /// The client treats this node as a member of a Redis Cluster, which has only the slots that it leads.
    pub(in crate::server) is_redirected: bool,
    /// Set if the requests may run searches.
    pub(crate) caller: Option<Arc<super::search::Caller>>,
}

pub(in crate::server) struct Driver {
    random: u64,
    attempts: ids::AttemptNumbers,
    groups: Mutex<Groups<Vec<Member>>>,
    /// The lock epoch that each shard reported when it last refused locks.
    epochs: Mutex<VecMap<ShardId, u64>>,
    gathering: gathering::Gathering<Vec<Member>>,
    /// Merges concurrent jobs that lock only keys. Pipelines that need no trial are merged by `gathering` instead.
    short_jobs: gathering::Gathering<Vec<Member>>,
    shared_reads: shared_reads::SharedReads,
    tolerance: tolerance::Tolerance,
    renewals: Renewals,
    is_ending: AtomicBool,
    pub(in crate::server) early_replies: EarlyReplies,
}

impl Default for Driver {
    fn default() -> Self {
        Self {
            random: clock::entropy(),
            attempts: ids::AttemptNumbers::default(),
            groups: Mutex::new(Groups::new()),
            epochs: Mutex::default(),
            gathering: gathering::Gathering::default(),
            short_jobs: gathering::Gathering::default(),
            shared_reads: shared_reads::SharedReads::default(),
            tolerance: tolerance::Tolerance::default(),
            renewals: Renewals::default(),
            is_ending: AtomicBool::default(),
            early_replies: EarlyReplies::default(),
        }
    }
}

impl Driver {
    fn next_id(&self, node: NodeId) -> TransactionId {
        TransactionId::new(node, self.random, self.attempts.next())
    }

    /// Returns how long the oldest request has waited, if requests are queued because too many groups are in flight.
    pub(in crate::server) fn admission_wait(&self) -> Option<Duration> {
        self.groups.lock().admission_wait()
    }

    /// Stops starting transactions, and waits briefly for those in flight.
    pub(in crate::server) async fn finish(&self) {
        self.is_ending.store(true, Relaxed);
        let until = clock::instant() + FINISH_MAX;
        let is_idle = || self.groups.lock().is_idle();
        while !is_idle() && clock::instant() < until {
            tokio::time::sleep(FINISH_POLL).await;
        }
    }
}
