//! The main loop of a connection: reads requests, dispatches them, and sends the replies.

use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::buffers::recycle;
use super::clients::Client;
use super::delays::DelayWatch;
use super::export::export;
use super::input::{Input, OwnedRequest};
use super::read_ahead::{Arguments, LookUps};
use super::session::{FlushMark, ReplyMode, Session};
use super::socket::{End, Socket};
use super::stream::Stream;
use crate::clock;
use crate::cluster::node::outage;
use crate::cluster::node::router::Router;
use crate::limits::{
    COMMANDS_PER_TURN_MAX, HELD_REPLIES_MAX_BYTES, LOOK_AHEAD_COMMANDS_MAX, OUTPUT_TURN_BYTES, READ_CHUNK_BYTES,
    TURN_MAX_NS,
};
use crate::resp::{ParseLimits, Parsed, Protocol, ProtocolError, Reply, ReplyBuffer};
use crate::server::Server;
use crate::server::dispatch::dispatcher::{Dispatcher, Outcome, Prerequisite, drops_replies};
use crate::server::dispatch::pending::{How, PendingBatches};
use crate::server::dispatch::transaction::Exec;
use crate::server::replies::Pending;

enum Step {
    /// All complete requests have been processed.
    Drained,
    /// Submit the pending batches and wait for them.
    Submit,
    Wait(Pending),
    Exec(Box<Exec>),
    /// The next command must wait, such as for a client pause, a backup mark, a long script or the cluster's ACL users.
    Paused,
    /// Wait for the prerequisite of the next command.
    Await(Prerequisite),
    Yield,
    /// Send the remaining replies and close.
    Close,
}

pub(super) struct Connection {
    pub(super) server: Arc<Server>,
    pub(super) socket: Socket,
    pub(super) session: Session,
    /// `None` while no request waits to be dispatched.
    pub(super) input: Option<Box<Input>>,
    /// The routing table with which the commands in `batches` were dispatched.
    pub(super) router: Arc<Router>,
    pub(super) batches: PendingBatches,
}

/// Serves a connection until it ends. `input` has already been read from it.
pub async fn serve(server: Arc<Server>, stream: Stream, client: Arc<Client>, input: Vec<u8>) {
    let authenticated = client.authenticated.load(Ordering::Relaxed);
    let mut session = Session::new(Arc::clone(&client), authenticated);
    session.kind = server.kind_of(&client);
    let input = (!input.is_empty()).then(|| {
        let mut received = Input::take_spare();
        received.bytes = input;
        received
    });
    let mut connection = Connection {
        socket: Socket::new(&server, &client, stream),
        session,
        input,
        router: server.router(),
        batches: PendingBatches::default(),
        server,
    };
    if let Some(name) = connection.server.tls.user_of(&connection.socket.stream)
        && !connection.server.authenticate_as(&mut connection.session, name.as_bytes())
    {
        tracing::debug!(client = %connection.session.client.peer, ?name, "the client certificate does not match an enabled user");
    }
    let end = outage::scope(pin!(connection.serve())).await;
    if let End::Closed = end {
        let Connection { server, session, socket, .. } = &mut connection;
        if session.wishes.has_asked {
            Box::pin(export(server, session, socket)).await;
        }
        let expects_input = connection.input.as_ref().is_some_and(|input| input.has_unread());
        connection.socket.finish(expects_input).await;
    }
}

impl Drop for Connection {
    /// Also runs after a panic, so that a closed connection never stays listed.
    fn drop(&mut self) {
        self.session.client.mailbox.requester().inspect(|requester| requester.disconnect());
        self.session.client.inbox.close();
        self.session.end_pushes(&self.server);
        let client = &self.session.client;
        if std::thread::panicking() {
            tracing::error!(client = %client.peer, id = client.id, "internal error: closing a connection because its last command panicked");
            self.socket.output.truncate(self.session.reply_start);
            if self.session.reply_mode == ReplyMode::On {
                self.socket.output.reply(self.session.protocol).error(PANICKED);
            }
            let _ = self.socket.flush();
        }
        if let Some(input) = self.input.take() {
            recycle(input.bytes);
        }
        recycle(self.socket.output.take_open());
        self.session.unwatch(&self.server);
        self.server.monitors.remove(client);
        self.server.clients.remove(client.id);
    }
}

const PANICKED: &str = "ERR internal error: closing this connection; see the server log for details";

impl Connection {
    async fn serve(&mut self) -> End {
        // The start of the current series of steps that may not have yielded, which `is_turn_over` bounds.
        let mut turn_began = None;
        // Cloned once here: clones in every turn would make all threads contend for the reference counts.
        let (server, mut router) = (Arc::clone(&self.server), Arc::clone(&self.router));
        let requester = self.session.client.mailbox.connect(self.socket.stream.tcp().as_raw_fd());
        let mut delays = DelayWatch::new(&server, requester);
        loop {
            let step = if turn_began.is_some_and(|began| self.is_turn_over(began)) {
                Step::Yield
            } else if delays.begin_turn(&self.session, &router) {
                self.process(&server, &mut router)
            } else {
                Step::Close
            };
            if let Some(change) = self.session.unannounced
                && let Some(node) = server.cluster.as_deref()
            {
                self.session.unannounced = None;
                Box::pin(node.announce_subscriptions(change)).await;
            }
            turn_began = self.may_keep_turn(&step).then(|| turn_began.unwrap_or_else(clock::instant));
            let done = match step {
                Step::Drained => match self.flush() {
                    Ok(()) => {
                        if !self.has_input_bytes() {
                            self.batches.end_pipeline();
                            outage::end_pipeline();
                        }
                        delays.end_pipeline();
                        self.wait().await
                    }
                    gone => gone,
                },
                Step::Submit => delays.during(pin!(self.finish_batches())).await,
                Step::Wait(pending) => delays.during(pin!(self.finish_command(pending))).await,
                Step::Exec(transaction) => delays.during(Box::pin(self.exec(*transaction)).as_mut()).await,
                Step::Await(prerequisite) => {
                    delays.during(pin!(prerequisite)).await;
                    self.session.has_prerequisite = true;
                    Ok(())
                }
                Step::Paused => match self.session.flush_mark {
                    FlushMark::Wanted(spec) => {
                        delays.during(Box::pin(server.mark_before_flush(&mut self.session, spec)).as_mut()).await;
                        Ok(())
                    }
                    FlushMark::None | FlushMark::Tried => self.wait_unpaused().await,
                },
                Step::Yield => {
                    let flushed = self.flush();
                    tokio::task::yield_now().await;
                    flushed
                }
                Step::Close => return End::Closed,
            };
            if let Err(end) = done {
                return end;
            }
            if self.session.may_have_published
                && let Err(end) = self.secure_messages().await
            {
                return end;
            }
        }
    }

    /// Returns whether a step may complete without yielding while more requests follow. Writes are assumed to yield.
    fn may_keep_turn(&self, step: &Step) -> bool {
        self.has_input_bytes()
            && match step {
                Step::Wait(_) | Step::Exec(_) | Step::Await(_) => true,
                Step::Submit => self.batches.are_read_only(),
                Step::Drained | Step::Paused | Step::Yield | Step::Close => false,
            }
    }

    fn has_input_bytes(&self) -> bool {
        self.input.as_ref().is_some_and(|input| !input.bytes.is_empty())
    }

    /// Returns whether the turn has used up its budget of output or time.
    pub(super) fn is_turn_over(&self, began: Instant) -> bool {
        self.socket.output.unsent() >= OUTPUT_TURN_BYTES || began.elapsed().as_nanos() >= TURN_MAX_NS.into()
    }

    /// Processes the complete requests in the input, as far as possible without waiting. `router` equals `self.router`.
    fn process(&mut self, server: &Arc<Server>, router: &mut Arc<Router>) -> Step {
        if self.server.client_memory.is_limited() {
            self.note_buffers();
        }
        if self.session.client.is_killed() {
            return Step::Close;
        }
        if let Some(tracker) = self.session.tracker.as_ref().filter(|_| self.batches.is_empty()) {
            tracker.invalidate_untracked();
        }
        let now = clock::now();
        self.session.client.active_ms.store(now.0, Ordering::Relaxed);
        if self.has_nothing_to_do() {
            return Step::Drained;
        }
        if self.batches.is_empty() {
            server.routing.refresh(router);
            if !Arc::ptr_eq(router, &self.router) {
                self.router = Arc::clone(router);
            }
        }
        let mut dispatcher = Dispatcher::new(server, router, now);
        let replies_max_bytes = server.limits.replies_max_bytes.load(Ordering::Relaxed);
        self.socket.output.limit(replies_max_bytes);
        self.socket.make_room();
        self.batches.limit_replies(replies_max_bytes);
        self.session.reply_start = self.socket.output.len();
        if server.cluster.is_some() {
            dispatcher.draw_sample();
        }
        let mut input = self.input.take().unwrap_or_else(Input::take_spare);
        let step = self.process_requests(&mut input, &mut dispatcher);
        self.input = Some(input);
        self.session.reply_start = usize::MAX;
        if let Some(node) = server.cluster.as_deref() {
            node.forwarding.count_requests(dispatcher.requests, server.redirects(&self.session));
        }
        dispatcher.finish();
        Input::release(&mut self.input);
        if matches!(step, Step::Drained | Step::Yield) && self.batches.is_empty() {
            self.session.take_pushes(server, &mut self.socket.output);
        }
        // Lines that a slow monitor does not read stay in its feed, which has its own limit.
        if self.session.client.monitor.load(Ordering::Relaxed) && self.socket.output.unsent() < OUTPUT_TURN_BYTES {
            let feed = std::mem::take(&mut *self.session.client.feed.lock());
            // A password may have been set since MONITOR began.
            if self.server.admits(&self.session.client) {
                self.socket.output.push(feed);
            }
        }
        step
    }

    /// Returns whether nothing is left to do except sending replies, as after most writes.
    #[inline]
    fn has_nothing_to_do(&self) -> bool {
        let client = &self.session.client;
        self.input.is_none()
            && self.batches.is_empty()
            && !client.inbox.has_pushes()
            && !client.monitor.load(Ordering::Relaxed)
    }

    fn process_requests(&mut self, input: &mut Input, dispatcher: &mut Dispatcher<'_>) -> Step {
        let mut budget = COMMANDS_PER_TURN_MAX;
        loop {
            if input.aside.is_none() && input.read_ahead.is_empty() && input.inline.is_some() {
                input.aside = input.inline.take();
                dispatcher.requests += 1;
            }
            if let Some(aside) = input.aside.take() {
                let mut args = Arguments::new();
                args.extend(aside.iter().map(Vec::as_slice));
                let outcome =
                    dispatcher.dispatch(&mut self.session, &mut self.batches, (&args, None), &mut self.socket.output);
                drop(args);
                self.session.has_prerequisite = false;
                // A request that needs both a mark and a prerequisite must not lose one while it waits for the other.
                if matches!(self.session.flush_mark, FlushMark::Tried) && !matches!(outcome, Outcome::After(_)) {
                    self.session.flush_mark = FlushMark::None;
                }
                self.session.client.blocked.store(matches!(outcome, Outcome::Paused), Ordering::Relaxed);
                if let Some(step) = self.after(outcome, || input.aside = Some(aside)) {
                    return step;
                }
                budget = if dispatcher.has_done_much(&self.socket.output) { 0 } else { budget - 1 };
            }
            if let Some(step) = self.dispatch_parsed(input, dispatcher, &mut budget) {
                return step;
            }
            if budget == 0 {
                return if self.batches.is_empty() { Step::Yield } else { Step::Submit };
            }
            if input.inline.is_none()
                && let Some(step) = self.look_ahead(input)
            {
                return step;
            }
        }
    }

    /// Prefetches for the parsed requests, and dispatches up to `budget` of them. Returns the step that one requires.
    #[inline]
    fn dispatch_parsed(
        &mut self,
        input: &mut Input,
        dispatcher: &mut Dispatcher<'_>,
        budget: &mut usize,
    ) -> Option<Step> {
        let Input { bytes, read_ahead, aside, .. } = input;
        if read_ahead.is_empty() {
            return None;
        }
        let mut arguments = Arguments::new();
        let mut look_ups = LookUps::new();
        read_ahead.arguments(bytes, &mut arguments);
        let mut rest = &arguments[..];
        if read_ahead.is_new_series() && self.batches.is_empty() && dispatcher.prefetches_for(rest[0]) {
            read_ahead.look_ups(rest, self.session.db, &mut look_ups);
            dispatcher.prefetch(&look_ups);
        }
        let mut known = look_ups.iter().map(|look_up| &look_up.at);
        while *budget > 0
            && let Some(args) = read_ahead.take(&mut rest)
        {
            let request = (args, known.next());
            let outcome = dispatcher.dispatch(&mut self.session, &mut self.batches, request, &mut self.socket.output);
            dispatcher.requests += 1;
            if let Some(step) = self.after(outcome, || *aside = Some(owned(args))) {
                return Some(step);
            }
            *budget = if dispatcher.has_done_much(&self.socket.output) { 0 } else { *budget - 1 };
        }
        None
    }

    /// Maps the outcome of a request to the next step. `None` means to continue with the next request. Calls
    /// `set_aside` if the request must be dispatched again.
    #[inline(always)]
    fn after(&self, outcome: Outcome, set_aside: impl FnOnce()) -> Option<Step> {
        Some(match outcome {
            Outcome::Done if self.session.closing => Step::Close,
            // Submit now, so that only this command's reply is skipped.
            Outcome::Done if self.session.skips_next() && !self.batches.is_empty() => Step::Submit,
            Outcome::Done => return None,
            Outcome::Submit => Step::Submit,
            Outcome::FlushFirst => {
                set_aside();
                Step::Submit
            }
            Outcome::After(prerequisite) => {
                set_aside();
                Step::Await(prerequisite)
            }
            Outcome::Paused => {
                set_aside();
                self.session.client.blocked.store(true, Ordering::Relaxed);
                Step::Paused
            }
            Outcome::Wait(pending) => Step::Wait(pending),
            Outcome::Exec(transaction) => Step::Exec(transaction),
        })
    }

    /// Parses the next few requests. Returns the next step if there is no complete request.
    fn look_ahead(&mut self, input: &mut Input) -> Option<Step> {
        let limits = ParseLimits {
            max_args: crate::limits::MULTIBULK_MAX_ARGS,
            max_bulk_bytes: self.server.limits.bulk_max_bytes.load(Ordering::Relaxed),
            authenticated: self.server.admits(&self.session.client),
        };
        input.read_ahead.clear();
        // A client that keeps sending while it is blocked may never have an empty input buffer.
        if input.parser.consumed() > READ_CHUNK_BYTES.max(input.bytes.len() / 2) {
            input.drop_consumed();
        }
        // Authentication changes the parser's limits, so until then requests are parsed one at a time.
        let most = if limits.authenticated { LOOK_AHEAD_COMMANDS_MAX } else { 1 };
        while input.read_ahead.len() < most {
            input.read_ahead.push_usual(&mut input.parser, &input.bytes, &limits, most);
            if input.read_ahead.len() == most {
                break;
            }
            match input.parser.parse(&input.bytes, &limits) {
                Ok(Parsed::Request) if input.parser.is_inline() => {
                    // An inline request is not a range of the input, so parsing stops until it has been dispatched.
                    input.inline = Some(input.parser.args(&input.bytes).map(<[u8]>::to_vec).collect());
                    break;
                }
                Ok(Parsed::Request) => input.read_ahead.push(&input.parser),
                Ok(Parsed::Incomplete) | Err(_) if !input.read_ahead.is_empty() => break,
                Ok(Parsed::Incomplete) | Err(_) if !self.batches.is_empty() => return Some(Step::Submit),
                Ok(Parsed::Incomplete) => return Some(Step::Drained),
                Err(error) => return Some(self.refuse_input(error)),
            }
        }
        None
    }

    #[cold]
    fn refuse_input(&mut self, error: ProtocolError) -> Step {
        let text = format!("ERR Protocol error: {error}");
        tracing::debug!(client = %self.session.client.peer, error = %text, "closing the connection after a protocol error");
        self.server.counters.errors.count(&text);
        if self.session.reply_mode == ReplyMode::On {
            self.socket.output.reply(self.session.protocol).error(&text);
        }
        Step::Close
    }

    async fn finish_batches(&mut self) -> Result<(), End> {
        // Send finished replies while the batches are in flight. The short OK and QUEUED replies before an EXEC are
        // held back instead, to save a system call.
        let sends_early =
            !self.batches.begin_with_transaction() || self.socket.output.unsent() > HELD_REPLIES_MAX_BYTES;
        if sends_early && self.socket.output.unsent() > 0 {
            self.flush()?;
        }
        let heavy = self.batches.heavy();
        let dropped = drops_replies(&mut self.session);
        let mailbox = Arc::clone(&self.session.client.mailbox);
        let mode = self.server.mode(&self.router, &self.session);
        let how = How {
            server: &self.server,
            may_transact: mode.may_transact(),
            keeps_order: mode.keeps_order(),
            is_redirected: mode.is_redirected,
            router: &self.router,
            cluster: self.server.cluster.as_deref(),
            mailbox: &mailbox,
            options: self.session.options(),
            counters: &self.server.counters,
        };
        let (bytes, sent) = if dropped || (sends_early && self.socket.output.unsent() > 0) {
            let mut replies = ReplyBuffer::default();
            let ((), sent) = self.socket.send_during(self.batches.execute(&how, &mut replies)).await;
            let bytes = replies.len();
            if !dropped {
                self.socket.output.append(&mut replies);
            }
            (bytes, sent)
        } else {
            let before = self.socket.output.len();
            self.batches.execute(&how, &mut self.socket.output).await;
            (self.socket.output.len().saturating_sub(before), Ok(()))
        };
        self.session.note_batch(heavy, bytes, mailbox.take_work_ns());
        sent
    }

    /// Sends as much output as possible without waiting.
    pub(super) fn flush(&mut self) -> Result<(), End> {
        self.socket.flush()?;
        if self.socket.output.unsent() >= OUTPUT_TURN_BYTES {
            // The client reads slowly, so allow only one command with a potentially long reply in the next batch.
            self.session.batch_heavy_max = 1;
        }
        Ok(())
    }

    pub(super) fn note_buffers(&self) {
        let client = &self.session.client;
        let sizes = |input: &Input| (input.unparsed_bytes(), input.bytes.capacity() - input.bytes.len());
        let (unparsed, free) = self.input.as_deref().map_or((0, 0), sizes);
        client.query_bytes.store(unparsed, Ordering::Relaxed);
        client.query_free_bytes.store(free, Ordering::Relaxed);
        client.output_bytes.store(self.socket.output.unsent(), Ordering::Relaxed);
        if self.server.client_memory.is_limited() {
            self.server.note_client_memory(client);
        }
    }
}

#[inline(never)]
fn owned(args: &[&[u8]]) -> OwnedRequest {
    args.iter().map(|arg| arg.to_vec()).collect()
}

/// Sends an error to a rejected connection. Best effort: does not wait for the socket.
pub(crate) fn refuse(stream: &mut Stream, text: &str) {
    let mut reply = Vec::new();
    Reply::new(&mut reply, Protocol::Resp2).error(text);
    let _ = stream.try_write(&reply);
}
