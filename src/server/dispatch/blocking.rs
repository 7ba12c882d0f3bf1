//! Requests that wait for a key to have something: BLPOP and its like.
//!
//! The client waits at the leader of the key's shard (`shard::blocked_clients`). Where another node leads, this node calls it over the
//! bus (`cluster::remote_wait`). The leader answers when the client is served, when its time is over, or after
//! [`REMOTE_WAIT_MAX`](crate::cluster::forwarding::remote_wait::REMOTE_WAIT_MAX). In the last case it names the client's place in the order. This
//! node then asks again with it, and the client is back in its place.
//!
//! A client that goes away is called off at once, and so are all clients of a node that falls silent.
//!
//! When the slot migrates, the client waits on at the target, with its place and the time that it has left.
//!
//! A leader that steps down says so, and its clients wait on at the next one. If the connection to it is lost instead, this node
//! first asks whether the client was served. If nobody can tell, the client is disconnected.
//!
//! A client with keys in several slots waits on its own node instead: see `across_slots`.

mod across_slots;
mod at_leader;
mod command;
pub(super) mod pipelines;
pub(in crate::server) mod polling;
pub(in crate::server) mod queues;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::dispatcher::{Dispatcher, Outcome, Timed};
use super::plan::Place;
use super::request::Request;
use crate::clock;
use crate::command::error::CROSS_SLOT;
use crate::command::{CommandSpec, Waiting};
use crate::resp::Reply;
use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::server::connection::waiter::Waiter;
use crate::server::replies::LateReply;
use crate::shard::{CommandBatch, ExecuteOptions, Step};
use crate::types::slot::slot_of;
use crate::types::{ReadPolicy, Slot};
use command::BlockingCommand;

pub(in crate::server) const CALLED_OFF: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// Lets CLIENT UNBLOCK and CLIENT KILL end a client's wait.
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
    /// Executes a command that blocks its client while there is no element.
    pub(super) fn wait(
        &mut self,
        request: &Request<'_>,
        waiting: Waiting,
        place: Place,
        policy: ReadPolicy,
    ) -> Outcome {
        let (spec, db, args) = request.command();
        self.begin_unlocked(request);
        let blocking = Blocking {
            server: Arc::clone(self.server),
            client: Arc::clone(&request.session.client),
            waiter: Arc::new(Waiter { request: args.iter().map(|arg| arg.to_vec()).collect(), ..Waiter::default() }),
            spec,
            options: ExecuteOptions { policy: policy.stricter(ReadPolicy::Lease), ..request.session.options() },
            user_generation: request.session.user_generation,
            deadline: waiting.timeout_ms.and_then(|millis| clock::instant().checked_add(Duration::from_millis(millis))),
        };
        if place == Place::Driver {
            let command = BlockingCommand::new(Step { spec, db, args: blocking.waiter.request.clone() }, waiting);
            return Outcome::Wait(Box::pin(async move { blocking.reply(blocking.run_across_slots(command)).await }));
        }
        let mut batch = CommandBatch::default();
        batch.tracker = request.session.client.mailbox.tracker();
        batch.push(spec, db, args);
        // Any shard can report invalid arguments.
        let slot = waiting.keys(spec, args).first().map_or(Slot(0), |key| slot_of(key));
        let is_redirected = self.server.redirects(request.session);
        Outcome::Wait(Box::pin(async move {
            let wait = async {
                match blocking.run_at_leader(slot, &mut batch).await {
                    // A split has separated the keys.
                    End::Failed(text) if text == CROSS_SLOT && !is_redirected && blocking.server.has_transactions() => {
                        let step = batch.single().expect("the batch has one command");
                        Box::pin(blocking.run_across_slots(BlockingCommand::new(step, waiting))).await
                    }
                    end => end,
                }
            };
            blocking.reply(wait).await
        }))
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
        if server.cluster.is_some() && end.is_unknown() {
            // Workers reconnect when their connection breaks, but exit on an error.
            client.kill();
            return Vec::new().into();
        }
        let error = match end {
            End::Served(bytes) => {
                waiter.is_served.store(true, Ordering::Relaxed);
                return bytes.into();
            }
            End::CalledOff if waiter.with_error.load(Ordering::Relaxed) => Some(CALLED_OFF.to_owned()),
            End::TimedOut | End::CalledOff => None,
            End::Failed(text) => Some(text),
        };
        // A served command was counted where it ran.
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

impl End {
    fn is_unknown(&self) -> bool {
        match self {
            Self::Served(reply) => reply.starts_with(b"-ERR outcome unknown"),
            Self::Failed(text) => text.starts_with("ERR outcome unknown"),
            Self::TimedOut | Self::CalledOff => false,
        }
    }
}
