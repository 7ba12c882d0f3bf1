//! Requests that wait for a key to have something: BLPOP and its like.
//!
//! The client waits at the leader of the key's shard (`shard::blocked_clients`). Where another node leads, this node calls it over the
//! bus (`cluster::remote_wait`). The leader answers when the client is served, when its time is over, or after
//! [`REMOTE_WAIT_MAX`](crate::cluster::forwarding::remote_wait::REMOTE_WAIT_MAX). In the last case it names the client's place in the order. This
//! node then asks again with it, and the client is back in its place.
//!
//! So a node that goes away without a word leaves its clients at the leader for a few seconds only. An element may be given to
//! a client that is gone in that time. A client that goes away by itself is called off at once.
//!
//! When the slot migrates, the client waits on at the target, with its place and the time that it has left.
//!
//! A leader that steps down says so, and its clients wait on at the next one. If the connection to it is lost instead, nobody
//! knows whether the client was being served, and it is told so.
//!
//! A client with keys in several slots waits on its own node instead: see `across_slots`.

mod across_slots;
mod command;
pub(super) mod pipelines;
pub(in crate::server) mod polling;
pub(in crate::server) mod queues;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::dispatcher::{Dispatcher, Outcome, Timed};
use super::request::Request;
use crate::clock;
use crate::cluster::forwarding::remote_wait;
use crate::cluster::forwarding::reroute::Hints;
use crate::cluster::node::router::Target;
use crate::cluster::node::{ClusterNode, errors};
use crate::command::{CommandSpec, Waiting};
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::resp::Reply;
use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::server::connection::waiter::Waiter;
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply};
use crate::shard::{Blocked, CallOff, CommandBatch, ExecuteOptions, Moved, SentTo, Unserved};
use crate::types::Slot;
use crate::types::slot::slot_of;

/// A leader at which a client waited for so long did lead.
const WAITED_WELL: Duration = Duration::from_secs(1);
/// How long it takes at least until a leader is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(50);

pub(in crate::server) const CALLED_OFF: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
/// The answer when the leader was lost while a client waited there.
const LEADER_LOST: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

/// While it lives, others can end the client's wait.
pub(in crate::server) struct Shown(Arc<Client>);

impl Shown {
    pub(in crate::server) fn new(client: &Arc<Client>, waiter: &Arc<Waiter>) -> Self {
        *client.waiter.lock() = Some(Arc::clone(waiter));
        client.waits.store(true, Ordering::Relaxed);
        Self(Arc::clone(client))
    }

    /// Shows the client as blocked once the wait has begun, so that a command sent on seeing that comes after it.
    pub(in crate::server) async fn during<T>(self, mut wait: Pin<&mut impl Future<Output = T>>) -> T {
        std::future::poll_fn(|cx| {
            let polled = wait.as_mut().poll(cx);
            self.0.blocked.store(polled.is_pending(), Ordering::Relaxed);
            polled
        })
        .await
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        *self.0.waiter.lock() = None;
        self.0.blocked.store(false, Ordering::Relaxed);
        self.0.waits.store(false, Ordering::Relaxed);
    }
}

impl Dispatcher<'_> {
    /// Executes a request that waits if there is nothing to answer.
    pub(super) fn wait(&mut self, request: &Request<'_>, waiting: Waiting) -> Outcome {
        let Request { spec, args, .. } = *request;
        let blocking = self.begin_blocking(request, waiting);
        let mut batch = CommandBatch::default();
        batch.tracker = request.session.client.mailbox.tracker();
        batch.push(spec, request.session.db, args);
        // What is wrong with the arguments any shard can say.
        let slot = waiting.keys(spec, args).first().map_or(Slot(0), |key| slot_of(key));
        Outcome::Wait(Box::pin(async move {
            let wait = Wait { server: &blocking.server, slot, options: blocking.options, deadline: blocking.deadline };
            blocking.reply(wait.run(&mut batch, &blocking.waiter.call_off)).await
        }))
    }

    fn begin_blocking(&mut self, request: &Request<'_>, waiting: Waiting) -> Blocking {
        self.begin(request);
        self.release();
        let args = request.args.iter().map(|arg| arg.to_vec()).collect();
        Blocking {
            server: Arc::clone(self.server),
            client: Arc::clone(&request.session.client),
            waiter: Arc::new(Waiter { request: args, ..Waiter::default() }),
            spec: request.spec,
            options: request.session.options(),
            user_generation: request.session.user_generation,
            deadline: waiting.timeout_ms.and_then(|millis| clock::instant().checked_add(Duration::from_millis(millis))),
        }
    }
}

/// A request that may wait, and its client.
struct Blocking {
    server: Arc<Server>,
    client: Arc<Client>,
    waiter: Arc<Waiter>,
    spec: &'static CommandSpec,
    options: ExecuteOptions,
    user_generation: u64,
    deadline: Option<Instant>,
}

impl Blocking {
    /// Shows the client as blocked during a wait, and makes the reply.
    async fn reply(&self, wait: impl Future<Output = End>) -> LateReply {
        let Self { server, client, waiter, options, .. } = self;
        let shown = Shown::new(client, waiter);
        server.check_again(client, self.user_generation);
        let end = shown.during(pin!(wait)).await;
        let error = match end {
            End::Served(bytes) => {
                waiter.is_served.store(true, Ordering::Relaxed);
                return bytes.into();
            }
            End::CalledOff if waiter.with_error.load(Ordering::Relaxed) => Some(CALLED_OFF.to_owned()),
            End::TimedOut | End::CalledOff => None,
            End::Failed(text) => Some(text),
        };
        // Those that are served are counted already.
        let args: Vec<&[u8]> = waiter.request.iter().map(Vec::as_slice).collect();
        Timed { spec: self.spec, started: clock::instant(), server, client }.over(&args, error.is_some());
        if let Some(text) = error {
            server.counters.errors.count(&text);
            return LateReply::error(&text, options.protocol);
        }
        let mut nil = Vec::new();
        Reply::new(&mut nil, options.protocol).null_array();
        nil.into()
    }
}

/// How a wait ends.
enum End {
    Served(Vec<u8>),
    TimedOut,
    CalledOff,
    Failed(String),
}

struct Wait<'a> {
    server: &'a Arc<Server>,
    slot: Slot,
    options: ExecuteOptions,
    deadline: Option<Instant>,
}

impl Wait<'_> {
    /// Waits wherever the shard is led.
    async fn run(&self, batch: &mut CommandBatch, call_off: &CallOff) -> End {
        let mut order = None;
        // Whether a leader has looked at the keys: without that nobody knows that there is nothing.
        let mut was_tried = false;
        // Since when nobody leads.
        let mut lost_since: Option<Instant> = None;
        let mut hints = Hints::default();
        loop {
            // This node's replica may have been opened meanwhile.
            let router = self.server.router();
            let target = &*self.server.likely_owner(&router, &hints, self.slot);
            let started = clock::instant();
            let local = target.local().filter(|shard| shard.is_leader());
            let outcome = match (local, self.server.cluster.as_ref()) {
                (Some(shard), _) => {
                    let max_bytes = self.server.limits.replies_max_bytes.load(Ordering::Relaxed);
                    shard.execute_blocking(batch, self.options, self.deadline, &mut order, call_off, max_bytes).await
                }
                (None, Some(node)) => {
                    match self.wait_remotely(node, target, batch, (&mut order, &mut was_tried), call_off).await {
                        Ok(outcome) => outcome,
                        Err(end) => return end,
                    }
                }
                (None, None) => return End::Failed(CANNOT_SERVE_TEXT.to_owned()),
            };
            let led_before = lost_since.is_none();
            let is_moved = matches!(outcome, Blocked::Unserved(Unserved::Moved { .. }));
            match outcome {
                Blocked::Served(replies) if replies.is_cut() => {
                    self.server.counters.errors.count(errors::REPLIES_OVER_LIMIT);
                    return End::Served(LateReply::error(errors::REPLIES_OVER_LIMIT, self.options.protocol).bytes);
                }
                Blocked::Served(replies) => return End::Served(replies.into_vec()),
                Blocked::Refused(text) => return End::Failed(text.to_owned()),
                Blocked::Unserved(Unserved::TimedOut) => return End::TimedOut,
                Blocked::Unserved(Unserved::Cancelled) => return End::CalledOff,
                Blocked::Unserved(Unserved::Moved { sent_to: SentTo(sent_to), has_waited }) => {
                    if has_waited {
                        // This is another migration.
                        (hints, lost_since) = (Hints::default(), None);
                    }
                    hints.learn(&Moved { shard: target.id(), slots: vec![(self.slot, sent_to)] });
                }
                Blocked::Unserved(Unserved::NotLeader(leader)) => {
                    if let Some(leader) = leader {
                        target.heard().note(leader);
                    }
                    if self.server.limits.redirects.load(Ordering::Relaxed) && led_before {
                        return End::Failed(LEADER_LOST.to_owned());
                    }
                }
            }
            // Once its time is over it waits for a last look only.
            let over_since = self.deadline.filter(|&at| at <= clock::instant());
            if started.elapsed() > WAITED_WELL && over_since.is_none() {
                lost_since = None;
            }
            let lost = *lost_since.get_or_insert_with(clock::instant);
            let since = over_since.map_or(lost, |at| at.max(lost));
            if since.elapsed() > FORWARD_TIMEOUT {
                return End::Failed(if is_moved { errors::STILL_MIGRATING } else { errors::NO_LEADER }.to_owned());
            }
            if call_off.is_off() {
                return End::CalledOff;
            }
            if is_moved {
                hints.next_round().await;
            } else {
                // The shard that a hint has named may have given the slot on, and lost its leader since.
                if lost.elapsed() > WAITED_WELL {
                    hints = Hints::default();
                }
                tokio::time::sleep(FORWARD_RETRY).await;
            }
        }
    }

    /// Waits at a leader on another node, and asks again as often as it takes.
    async fn wait_remotely(
        &self,
        node: &Arc<ClusterNode>,
        target: &Target,
        batch: &mut CommandBatch,
        (order, was_tried): (&mut Option<u64>, &mut bool),
        call_off: &CallOff,
    ) -> Result<Blocked, End> {
        let Some(leader) = target.leader(node.number, None) else {
            return Ok(Blocked::Unserved(Unserved::NotLeader(None)));
        };
        loop {
            if call_off.is_off() {
                return Err(End::CalledOff);
            }
            let asked = clock::instant();
            let left = match self.deadline {
                None => None,
                Some(at) => match at.checked_duration_since(clock::instant()) {
                    None if *was_tried => return Err(End::TimedOut),
                    left => Some(left.unwrap_or_default()),
                },
            };
            match remote_wait::ask(node, target.id(), leader, (&mut *batch, self.options), left, *order, call_off).await
            {
                remote_wait::Answer::Over(outcome) => {
                    if matches!(outcome, Blocked::Unserved(Unserved::NotLeader(_))) {
                        target.heard().note_in_vain(leader);
                    }
                    return Ok(outcome);
                }
                remote_wait::Answer::Failed(text) => return Err(End::Failed(text)),
                remote_wait::Answer::StillWaiting(place) => {
                    *was_tried = true;
                    *order = (place != 0).then_some(place);
                    // It has no room for more.
                    tokio::time::sleep(ASK_AGAIN.saturating_sub(asked.elapsed())).await;
                }
                remote_wait::Answer::Moved(moved, place) => {
                    *order = (place != 0).then_some(place);
                    return Ok(Blocked::Unserved(moved));
                }
                remote_wait::Answer::Lost => {
                    target.heard().note_in_vain(leader);
                    let why = if batch.is_read_only() { LEADER_LOST } else { errors::UNKNOWN };
                    return Err(End::Failed(why.to_owned()));
                }
            }
        }
    }
}
