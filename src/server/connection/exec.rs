//! Executes a transaction that cannot be pipelined, on the connection's task. Its reads and writes form a [`Block`].

use std::borrow::Cow;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::serve::Connection;
use super::session::ReplyMode;
use super::socket::End;
use crate::clock;
use crate::command::{CommandOutcome, Handler, Replacement, ServerCommand};
use crate::resp::error_kind::ErrorKind;
use crate::resp::{ReplyBuffer, ReplyReader};
use crate::server::dispatch::dispatcher::{Dispatcher, Outcome};
use crate::server::dispatch::driven::Single;
use crate::server::dispatch::request::Request;
use crate::server::dispatch::transaction::{Block, Exec, Queued};
use crate::shard::{ExecuteOptions, Replies};

struct ReplyState {
    /// The connection has ended. The transaction continues, because EXEC executes all commands or none.
    gone: Option<End>,
    /// The client has turned replies off (`CLIENT REPLY`).
    is_silent: bool,
}

#[derive(Default)]
struct BlockReplies {
    /// The array of the block's replies or, if the block failed, one error that is repeated for each command.
    bytes: Vec<u8>,
    taken: usize,
    is_error: bool,
}

impl BlockReplies {
    fn of(replies: Replies) -> Self {
        let is_error = replies.outcome.error().is_some();
        let bytes = replies.bytes.into_vec();
        let mut reader = ReplyReader::new(&bytes);
        if !is_error {
            reader.array();
        }
        let taken = bytes.len() - reader.rest().len();
        Self { bytes, taken, is_error }
    }

    fn next(&mut self) -> &[u8] {
        let rest = &self.bytes[self.taken..];
        if self.is_error {
            return rest;
        }
        let reply = ReplyReader::new(rest).raw();
        self.taken += reply.len();
        reply
    }
}

/// Returns whether the block can run before the commands queued ahead of it without any visible difference. A rejected
/// block then leaves the whole transaction unexecuted. Messages are not sent before the block, so that their receivers
/// see its writes.
fn may_begin_with_block(commands: &[Queued]) -> bool {
    use ServerCommand::{Echo, Ping, Publish, Select, Spublish};
    let first = commands
        .iter()
        .find(|queued| !matches!(queued.spec.handler, Handler::Server(Echo | Ping | Select | Publish | Spublish)));
    first.is_none_or(Queued::is_in_block)
}

/// Returns whether a block is known to have been executed, even if its replies were too long.
fn is_executed(outcome: &CommandOutcome) -> bool {
    match outcome {
        CommandOutcome::Done => true,
        CommandOutcome::Nothing => false,
        CommandOutcome::Failed(error) => ErrorKind::of(&error.to_string()) == ErrorKind::ReplyTooLong,
    }
}

impl Connection {
    pub(super) async fn exec(&mut self, transaction: Exec) -> Result<(), End> {
        let is_silent = self.session.reply_mode != ReplyMode::On;
        let mut audience = ReplyState { gone: None, is_silent };
        self.session.is_in_exec = true;
        self.execute_commands(transaction, &mut audience).await;
        self.session.is_in_exec = false;
        self.session.unwatch(&self.server);
        if is_silent && self.session.reply_mode == ReplyMode::SkipNext {
            // EXEC was the command whose reply is skipped.
            self.session.reply_mode = ReplyMode::On;
        }
        match audience.gone {
            Some(end) => Err(end),
            None if self.session.closing => Err(End::Closed),
            None => Ok(()),
        }
    }

    async fn execute_commands(&mut self, transaction: Exec, audience: &mut ReplyState) {
        let Exec { commands, mut block, decides, has_messages } = transaction;
        let is_block_alone = commands.iter().all(Queued::is_in_block);
        let mut block_replies = BlockReplies::default();
        if (decides || may_begin_with_block(&commands))
            && let Some(block) = block.take()
        {
            let mut replies = self.execute_block(block, audience).await;
            if is_block_alone || !is_executed(&replies.outcome) {
                // The reply to EXEC: all replies, nil because a watched key has changed, or an error.
                return self.answer(audience, |out| out.append(&mut replies.bytes));
            }
            block_replies = BlockReplies::of(replies);
        }
        let protocol = self.session.protocol;
        self.answer(audience, |out| out.reply(protocol).array(commands.len()));
        let mut turn_began = clock::instant();
        let mut has_failed = false;
        for queued in &commands {
            let early_replies = &self.server.driver.early_replies;
            if matches!(queued.spec.handler, Handler::Server(command) if early_replies.precede(command, &queued.borrowed()))
            {
                early_replies.outwait().await;
            }
            let needs_block = match queued.spec.handler {
                Handler::Server(command) => matches!(command, ServerCommand::Publish | ServerCommand::Spublish),
                _ => true,
            };
            if let Some(block) = block.take_if(|_| needs_block) {
                let replies = self.execute_block(block, audience).await;
                has_failed = !is_executed(&replies.outcome);
                block_replies = BlockReplies::of(replies);
            }
            // In the block's replies, -1 marks a message that the block has not sent, because it ran outside the log.
            let is_sent = has_messages && queued.spec.is_message() && !has_failed && block_replies.next() != b":-1\r\n";
            if is_sent {
                let (is_redirected, is_sharded) =
                    (self.server.redirects(&self.session), queued.spec.is_sharded_message());
                let receivers = self.server.receivers(is_redirected, is_sharded, queued.borrowed()[1]);
                let count = self.await_to_completion(Box::pin(receivers), audience).await;
                self.answer(audience, |out| out.reply(protocol).integer(count as i64));
            } else if let Handler::Server(command) = queued.spec.handler
                && !(needs_block && has_failed)
            {
                self.serve_queued(queued, command, audience).await;
            } else {
                self.answer(audience, |out| {
                    out.reply(protocol).raw(block_replies.next());
                    out.close_large();
                });
            }
            if let Some(source) = &queued.script {
                // Add the script to the cache. The result can be ignored, because the script has already compiled once.
                let _ = self.server.script_with_text(&source.text, false);
            }
            if self.is_turn_over(turn_began) {
                self.give_turn(audience).await;
                turn_began = clock::instant();
            }
        }
        self.session.track_late(&commands);
    }

    /// Executes the reads and writes of a transaction atomically.
    async fn execute_block(&mut self, block: Block, audience: &mut ReplyState) -> Replies {
        let Block { shard, batch, watches, policy } = block;
        let (server, router) = (Arc::clone(&self.server), Arc::clone(&self.router));
        if let Some(node) = server.cluster.as_deref() {
            self.batches.last_publisher.before_batch(node, &batch).await;
        }
        let steps =
            if batch.has_unscoped_write() { batch.requests() } else { Vec::new() }.into_iter().flat_map(|it| it.steps);
        let steps = Vec::from_iter(steps);
        let drops_indexes = steps.iter().any(|step| server.drops_indexes((step.spec, step.db, &step.borrowed())));
        let databases = server.shared().databases;
        let flush =
            steps.iter().find(|step| Replacement::of((step.spec, step.db, &step.borrowed()), databases).is_some());
        let watched_flush = flush.map(|step| step.spec).filter(|_| self.session.has_watches());
        let options = ExecuteOptions { policy, ..self.session.options() };
        let single = Single { watches, options, ..Single::of(&server, &self.session, batch, shard.is_none()) };
        let executing = Box::pin(async move {
            let Some(shard) = shard else { return Box::pin(single.at_driver(&server)).await };
            // The shard can be missing only if it was chosen for a watch. Any other shard lacks that watch, and so
            // makes EXEC reply nil.
            let target = server.target_of(&router, shard).unwrap_or(Cow::Borrowed(router.target(0)));
            single.at_shard(&server, &target).await
        });
        let replies = self.await_to_completion(executing, audience).await;
        self.server.counters.errors.count_in(replies.bytes.chunks_since(0));
        if let Some((flush, backups)) = watched_flush.zip(self.server.backups.get())
            && !matches!(replies.outcome, CommandOutcome::Nothing)
        {
            let (user, client) = (self.session.user.name(), self.session.client.peer.to_string());
            backups.label_reserved_mark(flush.name, user, client.as_bytes());
        }
        if drops_indexes
            && is_executed(&replies.outcome)
            && let Err(error) = self.server.drop_all_indexes().await
        {
            tracing::warn!(%error, "a flush in a transaction is incomplete");
        }
        replies
    }

    async fn serve_queued(&mut self, queued: &Queued, command: ServerCommand, audience: &mut ReplyState) {
        let (server, router) = (Arc::clone(&self.server), Arc::clone(&self.router));
        if let (ServerCommand::Publish | ServerCommand::Spublish, Some(node)) = (command, server.cluster.as_deref()) {
            self.batches.last_publisher.before_publish(node).await;
        }
        let mut replies = ReplyBuffer::default();
        replies.limit(server.limits.replies_max_bytes.load(Ordering::Relaxed));
        let outcome = {
            let mut dispatcher = Dispatcher::new(&server, &router, clock::now());
            let args = queued.borrowed();
            let (session, batches) = (&mut self.session, &mut self.batches);
            let mut request =
                Request { session, batches, spec: queued.spec, args: &args, known: None, out: &mut replies };
            let outcome = dispatcher.serve(&mut request, command);
            dispatcher.finish();
            outcome
        };
        if let Outcome::Wait(pending) = outcome {
            let reply = self.await_to_completion(pending, audience).await.bytes;
            server.counters.errors.count_in([&reply[..]]);
            replies.push(reply);
        }
        self.answer(audience, |out| out.append(&mut replies));
    }

    /// Awaits a part of the transaction to completion, even if the client disconnects.
    async fn await_to_completion<T>(
        &mut self,
        mut part: Pin<Box<dyn Future<Output = T> + Send + '_>>,
        audience: &mut ReplyState,
    ) -> T {
        if audience.gone.is_none() {
            match self.attend(&mut part).await {
                Ok(done) => return done,
                Err(end) => audience.gone = Some(end),
            }
        }
        part.await
    }

    /// Appends a reply, unless the client has disconnected or turned replies off.
    fn answer(&mut self, audience: &ReplyState, write: impl FnOnce(&mut ReplyBuffer)) {
        if audience.gone.is_none() && !audience.is_silent {
            write(&mut self.socket.output);
        }
    }

    /// Sends the replies so far, and yields to other tasks.
    async fn give_turn(&mut self, audience: &mut ReplyState) {
        if audience.gone.is_none() {
            audience.gone = self.flush().err();
        }
        tokio::task::yield_now().await;
    }
}
