//! Blocking commands, such as BLPOP. See `docs/internals/blocking.md`.
//!
//! The client waits at the leader of the key's shard (`BlockedClients`). If that is another node, this node calls it
//! over the bus (`cluster::forwarding::remote_wait`). The leader responds when the client is served or times out, or
//! after `REMOTE_WAIT_MAX`. In the last case the response has the client's queue position. This node repeats the
//! request with that position, so the client keeps its turn.
//!
//! The wait is cancelled at once if the client disconnects, and likewise for all clients of a node that stops
//! responding.
//!
//! If the slot migrates, the client keeps waiting at the target shard, with its position and remaining timeout.
//!
//! A leader that steps down reports that, and its clients keep waiting at the next leader. If the connection to the
//! leader is lost instead, this node first asks whether the client was served. If the outcome remains unknown, the
//! client is disconnected. With `cluster-routing redirect`, a client gets an error instead of moving to a new leader.
//!
//! With several shards, a client with keys in several slots waits on its own node instead: see `across_slots`.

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
use crate::command::{CommandSpec, Waiting};
use crate::resp::Reply;
use crate::resp::error_kind::ErrorKind;
use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::server::connection::waiter::Waiter;
use crate::server::replies::LateReply;
use crate::shard::{CommandBatch, ExecuteOptions, Step};
use crate::types::slot::slot_of;
use crate::types::{ReadPolicy, Slot};
use command::BlockingCommand;

pub(in crate::server) const CALLED_OFF: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// Registers a client's wait until dropped, so that CLIENT UNBLOCK and CLIENT KILL can end it.
pub(in crate::server) struct WaitRegistration(Arc<Client>);

impl WaitRegistration {
    pub(in crate::server) fn new(client: &Arc<Client>, waiter: &Arc<Waiter>) -> Self {
        *client.waiter.lock() = Some(Arc::clone(waiter));
        client.waits.store(true, Ordering::Relaxed);
        Self(Arc::clone(client))
    }

    /// Runs `wait`, and reports the client as blocked only after the first poll. So a command that another client sends
    /// on seeing that report runs after the wait has begun.
    pub(in crate::server) async fn during<T>(self, mut wait: Pin<&mut impl Future<Output = T>>) -> T {
        std::future::poll_fn(|cx| {
            let polled = wait.as_mut().poll(cx);
            self.0.blocked.store(polled.is_pending(), Ordering::Relaxed);
            polled
        })
        .await
    }
}

impl Drop for WaitRegistration {
    fn drop(&mut self) {
        *self.0.waiter.lock() = None;
        self.0.blocked.store(false, Ordering::Relaxed);
        self.0.waits.store(false, Ordering::Relaxed);
    }
}

impl Dispatcher<'_> {
    /// Executes a command that blocks its client until an element is available.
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
        // A command with invalid arguments may have no key. It goes to slot 0, because any shard can report the error.
        let slot = waiting.keys(spec, args).first().map_or(Slot(0), |key| slot_of(key));
        let is_redirected = self.server.redirects(request.session);
        Outcome::Wait(Box::pin(async move {
            let wait = async {
                match blocking.run_at_leader(slot, &mut batch).await {
                    // A shard split has separated the keys.
                    End::Failed(text) if ErrorKind::of(&text) == ErrorKind::CrossSlot && !is_redirected => {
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
    /// Runs `wait` with the client reported as blocked, and builds the reply.
    async fn reply(&self, wait: impl Future<Output = End>) -> LateReply {
        let Self { server, client, waiter, options, .. } = self;
        let shown = WaitRegistration::new(client, waiter);
        server.recheck_permissions(client, self.user_generation);
        let end = shown.during(pin!(wait)).await;
        if server.cluster.is_some() && end.is_unknown() {
            // Disconnect instead of replying: workers reconnect when their connection breaks, but exit on an error.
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
        // Count the unserved command here. A served one was counted where it ran.
        let args: Vec<&[u8]> = waiter.request.iter().map(Vec::as_slice).collect();
        Timed { spec: self.spec, started: clock::instant(), server, client }.over(&args, error.is_some());
        if let Some(text) = error {
            return LateReply::error(&text, options.protocol);
        }
        let mut nil = Vec::new();
        Reply::new(&mut nil, options.protocol).null_array();
        nil.into()
    }
}

enum End {
    Served(Vec<u8>),
    TimedOut,
    CalledOff,
    Failed(String),
}

impl End {
    fn error_kind(&self) -> Option<ErrorKind> {
        match self {
            Self::Served(reply) => ErrorKind::of_reply(reply),
            Self::Failed(text) => Some(ErrorKind::of(text)),
            Self::TimedOut | Self::CalledOff => None,
        }
    }

    fn is_unknown(&self) -> bool {
        self.error_kind() == Some(ErrorKind::OutcomeUnknown)
    }
}
