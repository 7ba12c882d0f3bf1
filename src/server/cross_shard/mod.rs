//! The driver of transactions across shards. It runs on the client's node and stores nothing durable.
//!
//! | way | for | steps |
//! |---|---|---|
//! | validated | reads | read and watch at the leaders, then check that nothing has changed |
//! | direct | commands that have one key or divide by key | `Prepare` takes the locks; `Commit` yields the replies |
//! | locked | all else, and the others after a conflict | `Lock`, a trial if one is needed, `Prepare`, `Commit` |
//!
//! | file | purpose |
//! |---|---|
//! | `job.rs` | takes a job and collects its replies |
//! | `member.rs`, `division.rs` | a request, what it needs, and its parts on each shard |
//! | `groups.rs`, `running.rs` | one transaction in flight for each slot, and the task that runs a group |
//! | `places.rs` | how many groups may be in flight |
//! | `gathering.rs` | pipelines share a transaction |
//! | `stalls.rs` | plain pipelines wait for a silent shard without locks |
//! | `validated.rs`, `ways.rs` | the ways, and their retries |
//! | `attempt.rs`, `attempt/` | the steps of one transaction id |
//! | `trial.rs`, `access.rs`, `execute/` | commands and scripts that run before anything is written |
//! | `predictions.rs`, `mirrors.rs` | scripts go on without waiting for other nodes |
//! | `early_replies.rs` | replies that do not wait for `Commit` |
//! | `kept_replies.rs` | replies that outlive the answer to `Commit` |
//! | `routes.rs`, `failure.rs` | where calls go, and why an attempt ends |
//! | `colocation.rs` | a large key is renamed within one shard |
//! | `renewing.rs`, `settling.rs` | drivers keep their locks alive; leaders finish what drivers have left |
//!
//! # Invariants
//! - A request is retried only if it is certain that nothing of it was written.
//! - `Abort` is sent only before any `Prepare`, or after the votes have ruled the commit out.
//! - A transaction waits at a shard only while all its locks are on shards with lower numbers.

mod access;
mod attempt;
mod colocation;
mod division;
mod early_replies;
mod execute;
mod failure;
mod gathering;
mod groups;
mod job;
mod kept_replies;
mod member;
mod mirrors;
mod overtaking;
mod places;
mod predictions;
mod renewing;
mod routes;
mod running;
mod settling;
mod stalls;
mod trial;
mod validated;
mod ways;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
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

/// How long a shutdown waits for the transactions in flight, and how often it looks.
const FINISH_MAX: Duration = Duration::from_secs(1);
const FINISH_POLL: Duration = Duration::from_millis(5);

/// The refusal of a request that searches an index before it is built.
pub(in crate::server) const UNBUILT: &str = "LOADING the index is still being built; nothing was written";

/// A client's watch at one shard.
#[derive(Clone)]
pub(in crate::server) struct Watched {
    pub(in crate::server) shard: ShardId,
    pub(in crate::server) watch: WatchId,
    /// The slots of its keys.
    pub(in crate::server) slots: Vec<Slot>,
}

/// Requests of one client. They are executed in order, each atomically.
pub(in crate::server) struct Job {
    pub(in crate::server) requests: Vec<Request>,
    /// With watches there is exactly one request, a MULTI block.
    pub(in crate::server) watches: Vec<Watched>,
    pub(in crate::server) mailbox: Arc<Mailbox>,
    pub(in crate::server) options: ExecuteOptions,
    /// The client sees a member of a Redis Cluster, which has only the slots that this node leads.
    pub(in crate::server) is_redirected: bool,
    /// For the searches of a block.
    pub caller: Option<Arc<super::search::Caller>>,
}

/// What a process keeps for the transactions that it drives.
pub(in crate::server) struct Driver {
    random: u64,
    attempts: AtomicU64,
    groups: Mutex<Groups<Vec<Member>>>,
    /// The lock epoch that each shard has told last.
    epochs: Mutex<VecMap<ShardId, u64>>,
    gathering: gathering::Gathering,
    renewals: Renewals,
    is_ending: AtomicBool,
    pub(in crate::server) early_replies: EarlyReplies,
}

impl Default for Driver {
    fn default() -> Self {
        Self {
            random: clock::entropy(),
            attempts: AtomicU64::default(),
            groups: Mutex::new(Groups::new()),
            epochs: Mutex::default(),
            gathering: gathering::Gathering::default(),
            renewals: Renewals::default(),
            is_ending: AtomicBool::default(),
            early_replies: EarlyReplies::default(),
        }
    }
}

impl Driver {
    fn next_id(&self, node: NodeId) -> TransactionId {
        TransactionId::new(node, self.random, self.attempts.fetch_add(1, Relaxed))
    }

    /// For how long the oldest request has waited, if more have come than may be in flight.
    pub(in crate::server) fn admission_wait(&self) -> Option<Duration> {
        self.groups.lock().admission_wait()
    }

    /// Begins no more transactions, and waits briefly for those in flight.
    pub(in crate::server) async fn finish(&self) {
        self.is_ending.store(true, Relaxed);
        let until = clock::instant() + FINISH_MAX;
        let is_idle = || self.groups.lock().is_idle();
        while !is_idle() && clock::instant() < until {
            tokio::time::sleep(FINISH_POLL).await;
        }
    }
}
