//! A shard's leader for one term, and the loop in which it runs each migration job.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::error::MigrationError;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::shard::Shard;
use crate::shard::slots::{Answer, Step};

/// The delay after a failed round, and the longest delay after one that left work to do.
const RETRY: Duration = Duration::from_millis(250);

pub(super) struct Leader {
    pub(super) node: Arc<ClusterNode>,
    pub(super) shard: Arc<Shard>,
    pub(super) term: u64,
}

impl Leader {
    pub(super) async fn take_step(&self, step: Step) -> Result<Answer, MigrationError> {
        let answer = self.shard.take_step(self.term, &step, &[]).await;
        answer.ok_or(MigrationError::StepOutcomeUnknown)
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.forget_failures(|_| false);
        self.node.migration.migrating.lock().remove(&self.shard.id());
        // Wake the controller to restart the jobs, in case this node already leads the shard in a later term.
        self.node.closed.changed.notify_one();
    }
}

/// Schedules the rounds of one job. A new round starts when the shard's slots or the metadata change, or to retry.
pub(super) struct Rounds<'a> {
    leader: &'a Leader,
    what: &'static str,
    metadata: watch::Receiver<Arc<ClusterState>>,
    holdings: watch::Receiver<()>,
    last_trouble: Option<String>,
}

impl<'a> Rounds<'a> {
    /// `what` names the job in log messages.
    pub(super) fn new(leader: &'a Leader, what: &'static str) -> Self {
        let metadata = leader.node.metadata().expect("the metadata have named the shard").watch();
        Self { leader, what, metadata, holdings: leader.shard.slots.holdings_changed(), last_trouble: None }
    }

    /// Starts a round, and returns the metadata to use for it.
    pub(super) async fn begin(&mut self) -> Arc<ClusterState> {
        // Wait for the lease, which implies that this leader has applied all entries of its predecessors.
        while !self.leader.shard.leads() {
            tokio::time::sleep(crate::limits::FORWARD_RETRY).await;
        }
        self.holdings.mark_unchanged();
        Arc::clone(&self.metadata.borrow_and_update())
    }

    /// Ends a round and waits until the next is due. `Ok(true)` means that no work is left for now.
    pub(super) async fn end(&mut self, outcome: Result<bool, impl Display>) {
        let outcome = outcome.map_err(|why| why.to_string());
        let Self { leader, what, metadata, holdings, last_trouble } = self;
        let changed = async {
            tokio::select! {
                _ = holdings.changed() => {}
                Ok(()) = metadata.changed() => {}
            }
        };
        match &outcome {
            Ok(true) => changed.await,
            Ok(false) => drop(tokio::time::timeout(RETRY, changed).await),
            Err(why) => {
                if last_trouble.as_ref() != Some(why) {
                    tracing::info!(shard = leader.shard.id().0, %why, "retrying {what}");
                }
                tokio::time::sleep(RETRY).await;
            }
        }
        *last_trouble = outcome.err();
    }
}
