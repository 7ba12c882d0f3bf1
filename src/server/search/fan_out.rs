//! Sends a task to all shards of an index. If any shard fails, the whole request fails.
//!
//! A shard's *stamp* changes with each cross-shard transaction that touches the index. If no stamp has changed since
//! before the task was sent, then every transaction that one shard's result includes was already prepared on all
//! shards, and the other shards have waited for it. So no transaction is partly visible.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::messages::{Message, answer_here};
use crate::clock;
use crate::cluster::node::errors::{NO_LEADER, STILL_MIGRATING};
use crate::cluster::node::leader::{LeaderSearch, NoLeader, Replica};
use crate::cluster::node::router::Target;
use crate::limits::FORWARD_TIMEOUT;
use crate::runtime::block_in_place;
use crate::search::{Budget, Definition, Result, SearchError, quoted};
use crate::server::Server;
use crate::shard::Moved;
use crate::shard::search::{Answer, Output, Question, Task, Uncommitted};
use crate::types::slot::slot_of;
use crate::types::{NodeId, ReadPolicy, SlotSet};

/// After this many attempts in which a shard's stamp had changed, the search locks the slots instead.
const UNLOCKED_ROUNDS_MAX: usize = 3;
/// How often a request in flight checks whether its target node is still the leader.
const LEADER_POLL: Duration = Duration::from_millis(100);

fn unavailable(text: &str) -> SearchError {
    SearchError::Unavailable(text.to_owned())
}

pub(super) struct FanOut<'f> {
    pub(super) server: &'f Arc<Server>,
    pub(super) index: &'f Arc<Definition>,
    pub(super) policy: ReadPolicy,
    pub(super) deadline: Instant,
    /// The writes of the enclosing transaction, if any. That transaction has locked all slots.
    pub(super) uncommitted: Option<&'f Uncommitted>,
}

impl FanOut<'_> {
    /// Returns whether the result may have to be merged from several shards, or with a transaction's own writes.
    pub(super) fn is_divided(&self) -> bool {
        self.uncommitted.is_some() || (!self.server.router().is_undivided() && self.index.slots().len() > 1)
    }

    /// Runs the task on all shards. No transaction is partly visible, unless reads are stale or commands are split.
    pub(super) async fn consistently(&self, task: Task) -> Result<Vec<Output>> {
        let (task, server) = (Arc::new(task), self.server);
        let checks = self.uncommitted.is_none() && !server.splits_commands() && self.policy != ReadPolicy::Stale;
        // Unlocked rounds resume if the locks are not to be had, because a long script may hold one of the slots.
        let mut has_locked = false;
        while !has_locked || clock::instant() < self.deadline {
            for _ in 0..UNLOCKED_ROUNDS_MAX {
                let outputs = self.round(&task, checks).await?;
                if !outputs.iter().any(|output| matches!(output, Output::Skipped)) {
                    return Ok(outputs);
                }
            }
            server.search.locked_queries.fetch_add(u64::from(!std::mem::replace(&mut has_locked, true)), Relaxed);
            if let Some(hold) = server.try_hold_slots(self.index.slots().iter()).await {
                let outputs = self.round(&task, false).await;
                if hold.release().await {
                    return outputs;
                }
            }
        }
        Err(SearchError::TimedOut)
    }

    /// Sends the task to the shards, covering each slot once. With `checks`, a shard whose stamp has changed skips it,
    /// unless that shard has all the index's slots.
    pub(super) async fn round(&self, task: &Arc<Task>, checks: bool) -> Result<Vec<Output>> {
        let (id, slots, stamps) = (self.index.id, self.index.slots(), &self.server.search.stamps);
        let known = stamps.lock().get(&id).cloned().unwrap_or_default();
        let part = |target: Target, scope: SlotSet| {
            let shard = target.id();
            let question = Arc::new(Question {
                shard,
                expected_stamp: (checks && scope != slots).then(|| known.get(&shard).copied().unwrap_or(0)),
                written: self
                    .uncommitted
                    .map(|it| it.keys().filter(|key| scope.contains(slot_of(key))).cloned().collect()),
                scope,
                index: (id, self.index.version()),
                timeout: self.deadline.saturating_duration_since(clock::instant()),
                task: Arc::clone(task),
            });
            async move {
                Ok(match self.ask(target, &question).await {
                    Answer::Done(stamp, output) => {
                        stamps.lock().entry(id).or_default().insert(shard, stamp);
                        Ok(output)
                    }
                    Answer::Moved(slots) => return Err(Moved { shard, slots }),
                    Answer::Failed(error) => Err(error),
                    Answer::NotLeader(_) => Err(unavailable(NO_LEADER)),
                    Answer::Undefined => Err(SearchError::NoIndex(quoted(self.index.name()))),
                })
            }
        };
        let parts = self.server.each_slot_once(slots.clone(), part).await.into_iter();
        let own = self.uncommitted.map(|it| block_in_place(|| it.run(task, &Budget::until(self.deadline))));
        parts.map(|(_, output)| output.unwrap_or_else(|| Err(unavailable(STILL_MIGRATING)))).chain(own).collect()
    }

    /// Asks the local replica if the read policy allows that, and otherwise the leader.
    async fn ask(&self, target: Target, question: &Arc<Question>) -> Answer {
        let (target, node) = (&target, self.server.cluster.as_deref());
        let (mut search, policy) = (LeaderSearch::for_client(node, target), self.policy.linearizable());
        if let Some(shard) = target.local().filter(|_| node.is_none() || target.may_read_here(policy)) {
            let answer = answer_here(self.server, shard, question, policy).await;
            if node.is_none() || !matches!(answer, Answer::NotLeader(_)) {
                return answer;
            }
            search.missed(&Replica::Here(Arc::clone(shard)), None);
        }
        let ask = |replica| async move {
            let answer = match replica {
                Replica::Here(shard) => answer_here(self.server, &shard, question, policy).await,
                Replica::At(leader) => self.ask_leader(target, leader, question).await.ok_or(None)?,
            };
            if let Answer::NotLeader(leader) = answer { Err(leader) } else { Ok(answer) }
        };
        search.call_leader(ask).await.unwrap_or_else(|why| match why {
            NoLeader::Moved => Answer::Moved(Vec::new()),
            NoLeader::TimedOut => Answer::NotLeader(None),
        })
    }

    async fn ask_leader(&self, target: &Target, leader: NodeId, question: &Arc<Question>) -> Option<Answer> {
        let node = self.server.cluster.as_ref()?;
        let message =
            Message::Part(Arc::clone(question), self.policy.stricter(ReadPolicy::Lease) == ReadPolicy::ReadIndex);
        let is_replaced = async {
            tokio::time::sleep(LEADER_POLL).await;
            while !node.is_down(leader) && target.known_leader().is_none_or(|known| known == leader) {
                tokio::time::sleep(LEADER_POLL).await;
            }
        };
        tokio::select! {
            answer = message.send(node, leader, question.timeout + FORWARD_TIMEOUT) => answer,
            () = is_replaced => None,
        }
    }
}
