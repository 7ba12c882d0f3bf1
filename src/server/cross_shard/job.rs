//! The driver's entry point: runs a client's job and collects its replies.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::failure::INTERRUPTED;
use super::member::{Member, error_reply};
use super::routes::Routes;
use super::{Job, running, shared_reads};
use crate::cluster::node::errors::NO_LEADER;
use crate::cluster::node::outage;
use crate::runtime;
use crate::server::Server;
use crate::shard::{ExecuteOptions, Replies};

impl Server {
    /// Executes requests on any shards, and returns one reply for each. Writes continue if the future is dropped.
    pub(in crate::server) async fn transact(self: &Arc<Self>, job: Job) -> Replies {
        let (mailbox, ExecuteOptions { protocol, policy, .. }) = (Arc::clone(&job.mailbox), job.options);
        let (mut members, answers) = Member::all_of(self, job);
        if outage::is_pipeline_late() {
            let routes = Routes::new(self);
            let is_lost = |shard| routes.participants().is_lost(shard);
            let lost = members.extract_if(.., |member| routes.doubtful(&member.slots).into_iter().any(is_lost));
            lost.for_each(|member| member.refuse(self, NO_LEADER));
        }
        if !members.iter().all(Member::only_reads) {
            running::submit(self, members);
        } else if members.iter().any(Member::has_script) {
            // A script blocks its task while it waits for a lock, and the connection's task must watch its client.
            let server = Arc::clone(self);
            runtime::spawn(async move { running::submit(&server, shared_reads::read(&server, members, policy).await) });
        } else {
            running::submit(self, Box::pin(shared_reads::read(self, members, policy)).await);
        }
        let (mut replies, count) = (Replies { bytes: mailbox.take_buffer(), ..Replies::default() }, answers.len());
        for answer in answers {
            let reply = answer.await.unwrap_or_else(|_| {
                self.counters.cross_shard.unknown_outcomes.fetch_add(1, Relaxed);
                error_reply(INTERRUPTED)
            });
            if replies.ends.len() + 1 == count {
                replies.outcome = Replies::outcome_of(&reply);
            }
            replies.bytes.reply(protocol).raw(&reply);
            replies.bytes.close_large();
            replies.ends.push(replies.bytes.len());
        }
        replies
    }
}
