//! Blocking commands with keys in several slots. The client waits on its own node, and holds no lock meanwhile.
//!
//! The client probes its keys when it arrives, when it is woken and when it times out. If a key has data, the client
//! makes an *attempt*: it runs the command once without blocking, as an ordinary batch or as a transaction. Only
//! attempts change data, and only an attempt that took no element is repeated. So probes and queues decide when a
//! client runs, but cannot lose or duplicate an element.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::command::BlockingCommand;
use super::polling::{poll, probe_for_reply, queue_position_of};
use super::queues::QueueTicket;
use super::{Blocking, End};
use crate::clock;
use crate::cluster::node::errors;
use crate::command::{CommandOutcome, Group};
use crate::resp::error_kind::ErrorKind;
use crate::runtime::{self, join_all};
use crate::server::cross_shard::Job;
use crate::server::dispatch::dispatcher::Timed;
use crate::server::dispatch::driven::{as_one_reply, execute_limited};
use crate::server::dispatch::plan::positions_of;
use crate::shard::{self, CommandBatch, ExecuteOptions, Finding, Replies, Step};

const PROBES_IN_FLIGHT_MAX: usize = 64;

#[derive(Default)]
struct Survey {
    /// The keys to use in an attempt. A key is omitted if earlier clients will take all its elements.
    keys: Vec<usize>,
    /// The first key that has data for the client, and whether earlier clients are waiting for that key.
    ready: Option<(usize, bool)>,
    /// A stream ID `$` or `+` was replaced by a concrete ID.
    has_resolved: bool,
}

struct Attempt {
    bytes: Vec<u8>,
    /// A shard has already counted the command.
    is_counted: bool,
    started: Instant,
}

impl Blocking {
    pub(super) async fn run_across_slots(&self, mut command: BlockingCommand) -> End {
        let (server, call_off) = (&self.server, &self.waiter.call_off);
        let mut place = server.wait_queues.enter(command.topics());
        let mut is_first = true;
        // XREADGROUP creates its consumer whether or not there is anything to read.
        let mut must_run = command.reads_in_group();
        // A WRONGTYPE error from an attempt after the client had waited. It is returned only if a key is still ready.
        let mut wrong_type: Option<Attempt> = None;
        // A key that was seen to have an element. It is popped if the keys before it turn out to be empty.
        let mut candidate = None;
        loop {
            let seen = candidate.take().filter(|_| command.is_divisible);
            let is_last = self.deadline.is_some_and(|at| at <= clock::instant());
            let surveyed = tokio::select! {
                biased;
                surveyed = self.survey(&mut command, &place, is_first, seen) => surveyed,
                () = call_off.wait() => return End::CalledOff,
            };
            let Survey { mut keys, ready, has_resolved } = match surveyed {
                Ok(survey) => survey,
                Err(text) => return End::Failed(text.to_owned()),
            };
            if has_resolved {
                place = server.wait_queues.enter(command.topics());
            }
            if let Some(attempt) = wrong_type.take().filter(|_| ready.is_some()) {
                return self.deliver(attempt);
            }
            let is_deferred = is_first && !is_last && matches!(ready, Some((_, true)));
            if !is_deferred && (ready.is_some() || must_run) {
                if let Some(end) = self.wait_until_allowed(is_first).await {
                    return end;
                }
                let only = ready.map(|(key, _)| key).filter(|_| command.is_divisible);
                if only.is_some_and(|key| key > 0) && only != seen {
                    candidate = only;
                    continue;
                }
                keys = only.map_or(keys, |key| vec![key]);
                let attempt = self.attempt(command.with_keys(&keys)).await;
                must_run = false;
                if !is_first
                    && !command.reads_in_group()
                    && ErrorKind::of_reply(&attempt.bytes) == Some(ErrorKind::WrongType)
                {
                    wrong_type = Some(attempt);
                    continue;
                }
                if !matches!(Replies::outcome_of(&attempt.bytes), CommandOutcome::Nothing) {
                    return self.deliver(attempt);
                }
                if only.is_some() {
                    continue;
                }
            }
            if is_last {
                return End::TimedOut;
            }
            is_first = false;
            for topic in place.rest(is_deferred) {
                runtime::spawn(poll(Arc::clone(server), topic));
            }
            tokio::select! {
                biased;
                () = call_off.wait() => return End::CalledOff,
                key = place.woken() => candidate = key,
                () = self.sleep_until_deadline() => {}
            }
        }
    }

    /// Probes the keys, or only those before the key that was `seen` to have an element. The error is the text for
    /// the client.
    async fn survey(
        &self,
        command: &mut BlockingCommand,
        place: &QueueTicket<'_>,
        is_first: bool,
        seen: Option<usize>,
    ) -> Result<Survey, &'static str> {
        let (mut survey, mut next, count) = (Survey::default(), 0, seen.unwrap_or(command.key_count()));
        let turn = queue_position_of(&self.server, place.order, None);
        while next < count {
            if command.is_divisible && survey.ready.is_some() {
                break;
            }
            let width = if command.is_divisible && next == 0 && seen.is_none() { 1 } else { PROBES_IN_FLIGHT_MAX };
            let positions = next..count.min(next + width);
            next = positions.end;
            let probing = positions.clone().map(|position| {
                let (slot, probe) = (command.slot(position), command.probe(position, is_first));
                let turn = (self.spec.group != Group::Stream || probe.group().is_some()).then_some(turn);
                async move { probe_for_reply(&self.server, slot, &probe, turn, self.options.policy).await }
            });
            let findings = join_all(probing).await;
            for (position, finding) in positions.zip(findings) {
                match finding? {
                    Finding::Nothing | Finding::FirstWaiter(_) => {}
                    Finding::NothingAfter(id) => survey.has_resolved |= command.resolve(position, id),
                    Finding::Error => survey.ready = survey.ready.or(Some((position, false))),
                    Finding::Elements(elements) | Finding::Granted(elements, _) => {
                        let ahead = place.ahead(position, elements);
                        if ahead == elements {
                            continue;
                        }
                        survey.ready = survey.ready.or(Some((position, ahead > 0)));
                    }
                }
                survey.keys.push(position);
            }
        }
        survey.ready = survey.ready.or(seen.map(|key| (key, false)));
        Ok(survey)
    }

    /// Waits until an attempt may start. Returns `Some` if the wait is cancelled or times out first.
    async fn wait_until_allowed(&self, is_first: bool) -> Option<End> {
        if !is_first {
            // Lets the connection detect that its client has disconnected.
            tokio::task::yield_now().await;
        }
        while self.server.pause_concerns(self.spec) {
            tokio::select! {
                biased;
                () = self.waiter.call_off.wait() => return Some(End::CalledOff),
                () = self.sleep_until_deadline() => return Some(End::TimedOut),
                () = self.server.wait_unpaused() => {}
            }
        }
        if self.client.is_killed() {
            // The connection cancels the wait and sends no reply.
            self.waiter.call_off.wait().await;
        }
        self.waiter.has_ended().then_some(End::CalledOff)
    }

    async fn sleep_until_deadline(&self) {
        match self.deadline {
            Some(at) => tokio::time::sleep_until(at.into()).await,
            None => std::future::pending().await,
        }
    }

    /// Executes the command once. Must not be interrupted, or the popped element would be lost.
    async fn attempt(&self, step: Step) -> Attempt {
        let (server, router, started) = (&self.server, self.server.router(), clock::instant());
        let (mailbox, options) = (self.client.mailbox.sibling(), ExecuteOptions { count: false, ..self.options });
        mailbox.limit_replies(server.limits.replies_max_bytes.load(Ordering::Relaxed));
        if let [position] = positions_of(&router, step.spec, &step.borrowed())[..] {
            let mut batch = CommandBatch::default();
            batch.push(step.spec, step.db, &step.borrowed());
            let replies = execute_limited(server, router.target(position), &mut batch, &mailbox, options, true).await;
            let bytes = as_one_reply(replies, options).bytes.into_vec();
            // An empty reply means that the shard handed the command back, because its slots have migrated.
            if !bytes.is_empty() {
                // Shards count writes regardless of the options.
                return Attempt { is_counted: step.spec.is_write(), bytes, started };
            }
        }
        let requests = vec![shard::Request { steps: vec![step], is_transaction: false }];
        let mut replies = server
            .transact(Job { requests, watches: Vec::new(), mailbox, options, is_redirected: false, caller: None })
            .await;
        if replies.bytes.is_cut() {
            replies = Replies::error(errors::REPLIES_OVER_LIMIT, 1, options.protocol);
        }
        Attempt { bytes: replies.bytes.into_vec(), is_counted: false, started }
    }

    fn deliver(&self, Attempt { bytes, is_counted, started }: Attempt) -> End {
        if !is_counted {
            let outcome = Replies::outcome_of(&bytes);
            let args: Vec<&[u8]> = self.waiter.request.iter().map(Vec::as_slice).collect();
            let timed = Timed { spec: self.spec, started, server: &self.server, client: &self.client };
            timed.over(&args, outcome.error().is_some());
        }
        End::Served(bytes)
    }
}
