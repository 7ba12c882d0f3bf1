//! The commands of a connection that are pending at shards, and the order of their replies.
//!
//! Each shard that the requests of one turn write to gets one `CommandBatch`. When all have
//! answered, the replies are put in the order of the requests. As long as there is one batch only, which with one
//! shard is always so, nothing of this is noted and the shard's replies are the connection's.
//!
//! To keep a connection's order, a few batches that do not interleave are executed one after the other, and all others as one
//! transaction. Without that order, a read of a shard that has no batch is executed at once, and its reply is held.
//!
//! Consecutive requests for the driver of transactions form a batch too, which is never pending beside one for a shard. The
//! driver also gets what shards hand back, once all have answered.

mod handed_back;
mod part;
mod publisher;

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use crate::cluster::node::ClusterNode;
use crate::cluster::node::merge::{Part, error_of_write, merge};
use crate::cluster::node::router::{Args, Router, Split};
use crate::command::{CommandSpec, Handler};
use crate::limits::{BATCHES_KEPT_MAX, OUTPUT_CHUNK_BYTES, REPLY_ORDER_KEPT_MAX};
use crate::resp::{Protocol, ReplyBuffer};
use crate::server::Server;
use crate::server::dispatch::blocking::pipelines::Pushes;
use crate::shard::{ExecuteOptions, Mailbox, wait_done};
use crate::stats::Counters;
use crate::types::{Db, ReadPolicy, Slot};
use part::{ShardBatch, State, submit};
pub use publisher::LastPublisher;

/// Stands for the driver of transactions in the place of a shard's position.
pub(super) const DRIVER: usize = usize::MAX;
/// Stands for more than one position, and equals none.
const SEVERAL: usize = DRIVER - 1;
/// So many batches in a row take hardly longer than a transaction, and half as many log entries.
const BATCHES_IN_TURN_MAX: usize = 3;

/// What the router has found out about a command.
#[derive(Clone, Copy)]
pub struct Routed {
    /// The position of its shard.
    pub position: usize,
    /// The slot of all its keys, if it is computed already.
    pub slot: Option<Slot>,
}

/// What the execution of batches needs.
pub struct How<'a> {
    /// Whose driver gets the requests that no shard executes.
    pub server: &'a Arc<Server>,
    /// Requests with several slots go to the driver if their slots have migrated.
    pub may_transact: bool,
    /// Commands for different shards take effect in their order.
    pub keeps_order: bool,
    /// The client sees a member of a Redis Cluster.
    pub is_redirected: bool,
    /// Where the shards are.
    pub router: &'a Router,
    /// This node's part in a cluster, if it has one.
    pub cluster: Option<&'a ClusterNode>,
    /// The client's.
    pub mailbox: &'a Arc<Mailbox>,
    /// How replies are made.
    pub options: ExecuteOptions,
    /// Where errors are counted.
    pub counters: &'a Counters,
}

/// Where the next reply comes from.
enum Item {
    /// From a part.
    ShardBatch(usize),
    /// It is held, and so many bytes long.
    Held(usize),
    /// From several parts.
    Merged { how: crate::cluster::node::merge::Merge, keys: usize },
}

/// The batches of one connection.
#[derive(Default)]
pub struct PendingBatches {
    parts: SmallVec<[ShardBatch; 1]>,
    /// Parts that are in use; the others are kept for their buffers.
    active: usize,
    /// Where the replies come from, in order; empty as long as all come from one part.
    order: Vec<Item>,
    /// The parts of the keys of merged replies, one command behind the other.
    routes: Vec<u16>,
    held: ReplyBuffer,
    /// Most bytes of the replies of one batch; 0 for no limit.
    replies_max_bytes: usize,
    heavy: usize,
    bytes: usize,
    commands: usize,
    /// Bytes that the commands may add to the data beyond their own.
    growth_bytes: u64,
    /// The only position that more commands may be added for, if there is such a limit.
    only: Option<usize>,
    /// The position of the scripts that are expected to stay in their slots, or [`SEVERAL`].
    scripts_at: Option<usize>,
    /// No more writes may be added.
    holds_writes: bool,
    were_many_driven: bool,
    pub(super) pushes: Option<Box<Pushes>>,
    /// Who has sent the connection's last messages.
    pub last_publisher: LastPublisher,
}

impl PendingBatches {
    /// Sets how many bytes the replies of one batch may have; 0 for no limit.
    #[inline]
    pub fn limit_replies(&mut self, bytes: usize) {
        self.replies_max_bytes = bytes;
    }

    /// Notes that all requests so far have been executed.
    #[inline]
    pub fn end_pipeline(&mut self) {
        self.pushes.take_if(|pushes| pushes.end_pipeline());
    }

    /// Whether there is nothing to submit.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.active == 0
    }

    /// Is true if no command is a write.
    #[inline]
    pub fn are_read_only(&self) -> bool {
        self.parts[..self.active].iter().all(|part| part.batch.is_read_only())
    }

    /// Is true if the first reply is that to an EXEC.
    #[inline]
    pub fn begin_with_transaction(&self) -> bool {
        self.parts.first().is_some_and(|part| part.batch.begins_with_transaction())
    }

    /// Whether the driver has executed a long pipeline since the last call.
    #[inline]
    pub fn take_were_many_driven(&mut self) -> bool {
        std::mem::take(&mut self.were_many_driven)
    }

    /// Number of pending commands.
    #[inline]
    pub fn len(&self) -> usize {
        self.commands
    }

    /// Number of heavy commands among them; see [`is_heavy`](crate::shard::is_heavy).
    #[inline]
    pub fn heavy(&self) -> usize {
        self.heavy
    }

    /// Notes that a command may add so many bytes beyond its own, and returns the sum of all.
    pub fn add_growth(&mut self, bytes: u64) -> u64 {
        self.growth_bytes = self.growth_bytes.saturating_add(bytes);
        self.growth_bytes
    }

    /// Bytes of the commands.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of replies that are held.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.held.len()
    }

    /// Whether commands are pending for the shard at a position.
    #[inline(always)]
    pub fn concern(&self, position: usize) -> bool {
        self.find(position).is_some()
    }

    /// Whether the batches have to be executed before a command for the shard at a position.
    #[inline]
    pub(super) fn exclude(&self, position: usize, is_script: bool) -> bool {
        self.only.is_some_and(|only| only != position)
            || (self.scripts_at.is_some_and(|at| at != position) && !is_script)
    }

    /// The same for a request for the driver.
    pub(super) fn exclude_driver(&self) -> bool {
        !self.is_empty() && self.only != Some(DRIVER)
    }

    /// The same for a command that is split. Behind a script, its part could be handed back after the others were executed.
    pub(super) fn exclude_split(&self) -> bool {
        self.only.is_some() || self.parts[..self.active].iter().any(|part| part.batch.may_be_handed_back())
    }

    /// The same for any write.
    #[inline]
    pub(super) fn exclude_writes(&self) -> bool {
        self.holds_writes
    }

    /// Makes later writes wait for the batches, which would be handed back if they had one behind their script.
    pub(super) fn hold_writes(&mut self) {
        self.holds_writes = !self.is_empty();
    }

    /// Makes later commands for other shards wait for the request that was added last, which may be handed back.
    pub(super) fn hold_other_shards(&mut self) {
        self.only = self.last_position().or(self.only);
    }

    /// The same for a script that has always stayed in its slots. Later scripts do not wait, so a pipeline of them takes one round.
    pub(super) fn hold_other_shards_except_scripts(&mut self) {
        let Some(position) = self.last_position() else { return };
        self.scripts_at = Some(if self.scripts_at.is_some_and(|at| at != position) { SEVERAL } else { position });
    }

    /// The position of the last request, if it is in one batch.
    fn last_position(&self) -> Option<usize> {
        let index = match self.order.last() {
            Some(&Item::ShardBatch(index)) => index,
            None if !self.is_empty() => 0,
            _ => return None,
        };
        Some(self.parts[index].position)
    }

    /// Adds a command.
    #[inline]
    pub fn push(&mut self, Routed { position, slot }: Routed, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        let index = match self.find(position) {
            Some(index) => index,
            None => {
                self.begin_order();
                self.open(position)
            }
        };
        self.add(index, spec, db, args);
        if let Some(slot) = slot {
            self.parts[index].batch.note_slot(slot);
        }
        if self.active > 1 || !self.order.is_empty() {
            self.order.push(Item::ShardBatch(index));
        }
    }

    /// Adds a transaction.
    pub fn push_transaction(&mut self, position: usize, commands: &[(&'static CommandSpec, Db, Args<'_>)]) {
        let index = match self.find(position) {
            Some(index) => index,
            None => {
                self.begin_order();
                self.open(position)
            }
        };
        self.parts[index].batch.push_transaction(commands.len());
        for (spec, db, args) in commands {
            self.add(index, spec, *db, args);
        }
        if self.active > 1 || !self.order.is_empty() {
            self.order.push(Item::ShardBatch(index));
        }
    }

    /// Says what the read that was added to a shard's batch needs.
    #[inline]
    pub fn demand(&mut self, position: usize, policy: ReadPolicy) {
        if let Some(index) = self.find(position) {
            self.parts[index].policy = self.parts[index].policy.stricter(policy);
        }
    }

    /// Adds a command to several batches; its reply is merged.
    pub fn push_split(&mut self, split: &Split<'_>, spec: &'static CommandSpec, db: Db) {
        self.begin_order();
        let mut parts: SmallVec<[(usize, u16); 8]> = SmallVec::new();
        for (position, args) in &split.parts {
            let index = self.find(*position).unwrap_or_else(|| self.open(*position));
            self.add(index, spec, db, args);
            parts.push((*position, index as u16));
        }
        let part_of = |route: &u16| parts.iter().find(|(position, _)| *position == usize::from(*route));
        self.routes.extend(split.routes.iter().map(|route| part_of(route).expect("every key is in a part").1));
        self.order.push(Item::Merged { how: split.how, keys: split.routes.len() });
    }

    /// Executes a read whose reply has to wait for those before it. `read` appends the reply.
    pub fn hold<T>(&mut self, read: impl FnOnce(&mut ReplyBuffer) -> T) -> T {
        self.begin_order();
        self.held.limit(self.replies_max_bytes);
        let before = self.held.len();
        let result = read(&mut self.held);
        self.order.push(Item::Held(self.held.len().saturating_sub(before)));
        result
    }

    /// From here on it is noted where replies come from.
    fn begin_order(&mut self) {
        if self.order.is_empty()
            && let Some(part) = self.parts[..self.active].first()
        {
            self.order.extend((0..part.batch.len()).map(|_| Item::ShardBatch(0)));
        }
    }

    #[inline]
    fn find(&self, position: usize) -> Option<usize> {
        self.parts[..self.active].iter().position(|part| part.position == position)
    }

    #[inline]
    fn add(&mut self, index: usize, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        let batch = &mut self.parts[index].batch;
        let (before, heavy_before) = (batch.bytes(), batch.heavy());
        if matches!(spec.handler, Handler::Write(_)) {
            batch.push_write(spec, db, args);
        } else {
            batch.push_read(spec, db, args);
        }
        self.heavy += batch.heavy() - heavy_before;
        self.bytes += batch.bytes() - before;
        self.commands += 1;
    }

    fn open(&mut self, position: usize) -> usize {
        if self.active == self.parts.len() {
            self.parts.push(ShardBatch::default());
        }
        self.parts[self.active].position = position;
        if position == DRIVER {
            self.only = Some(DRIVER);
        }
        self.active += 1;
        self.active - 1
    }

    /// Submits all batches and appends their replies, in the order of the requests, to `out`. The client's mailbox then
    /// has the work of the batch that took longest. Without any batch, it waits for the messages of earlier scripts,
    /// and for the pops behind earlier pushes.
    pub async fn execute(&mut self, how: &How<'_>, out: &mut ReplyBuffer) {
        if self.is_empty() {
            if let Some(node) = how.cluster {
                self.last_publisher.before_publish(node).await;
            }
            if let Some(pushes) = &mut self.pushes {
                Box::pin(pushes.outwait(how.server)).await;
            }
            return;
        }
        if let Some(node) = how.cluster {
            for part in &self.parts[..self.active] {
                self.last_publisher.before_batch(node, &part.batch).await;
            }
        }
        if self.order.is_empty() {
            let part = &mut self.parts[0];
            how.mailbox.limit_replies(self.replies_max_bytes);
            part.state = submit((&mut part.batch, &mut part.lane), how, part.position, how.mailbox, false).await;
            let handed_back = if matches!(part.state, State::Submitted) && wait_done(how.mailbox, out).await.is_some() {
                if part.batch.may_be_handed_back() { how.mailbox.take_handed_back() } else { 0 }
            } else {
                part.finish(how, how.mailbox).await;
                let count = if part.is_handed_back() { part.batch.len() - part.ends.len() } else { 0 };
                out.append(&mut part.replies);
                count
            };
            if handed_back > 0 {
                Box::pin(self.drive_last(how, handed_back, out)).await;
            }
        } else {
            self.execute_several(how, out).await;
        }
        self.clear();
        if let Some(pushes) = &mut self.pushes {
            Box::pin(pushes.outwait(how.server)).await;
        }
    }

    /// The same for replies that have more than one source.
    async fn execute_several(&mut self, how: &How<'_>, out: &mut ReplyBuffer) {
        if !(how.keeps_order && self.can_be_reordered()) {
            self.execute_parts(how, 0..self.active).await;
        } else if self.active <= BATCHES_IN_TURN_MAX && self.parts_in_order().is_sorted() {
            for index in 0..self.active {
                self.execute_parts(how, index..index + 1).await;
                if self.parts[index].is_handed_back() {
                    break;
                }
            }
        }
        // That includes the parts that were not submitted.
        if self.parts[..self.active].iter().any(ShardBatch::is_handed_back) {
            Box::pin(self.drive_handed_back(how)).await;
        }
        let others = self.parts[..self.active].iter().filter_map(|part| part.mailbox.as_deref());
        let work_ns = others.map(Mailbox::take_work_ns).fold(how.mailbox.take_work_ns(), u64::max);
        how.mailbox.note_work(Duration::from_nanos(work_ns));
        // Where cut replies end is not known. The connection ends.
        if self.held.is_cut() {
            out.append(&mut self.held);
        } else if let Some(part) = self.parts[..self.active].iter_mut().find(|part| part.replies.is_cut()) {
            out.append(&mut part.replies);
        } else {
            self.assemble(how.options.protocol, out);
        }
    }

    /// Whether anybody could tell if the batches were executed concurrently. A split command is alone, and stale reads promise nothing.
    fn can_be_reordered(&self) -> bool {
        let is_stale = |part: &ShardBatch| part.policy == ReadPolicy::Stale && part.batch.is_read_only();
        self.active > 1 && self.routes.is_empty() && !self.parts[..self.active].iter().all(is_stale)
    }

    /// Executes some parts concurrently.
    async fn execute_parts(&mut self, how: &How<'_>, range: std::ops::Range<usize>) {
        let parts = &mut self.parts[range.clone()];
        for (part, index) in parts.iter_mut().zip(range.clone()) {
            let own = || how.mailbox.sibling();
            let mailbox = if index == 0 { how.mailbox } else { part.mailbox.get_or_insert_with(own) };
            mailbox.limit_replies(self.replies_max_bytes);
            mailbox.set_tracker(how.mailbox.tracker());
            part.state = submit((&mut part.batch, &mut part.lane), how, part.position, mailbox, true).await;
        }
        // Those on other nodes run concurrently.
        let finishing = parts.iter_mut().zip(range).map(|(part, index)| async move {
            let mailbox = if index == 0 { Some(how.mailbox) } else { part.mailbox.as_ref() };
            let mailbox = Arc::clone(mailbox.expect("it was made when the batch was submitted"));
            if let State::Submitted = part.state {
                let mut replies = ReplyBuffer::default();
                if wait_done(&mailbox, &mut replies).await.is_some() {
                    part.ends = mailbox.take_ends();
                    part.replies = replies;
                    return;
                }
            }
            if how.cluster.is_some() && part.reads_here(how) {
                // Another part may have woken a bus connection, which the runtime then runs next, and only on this thread.
                tokio::task::yield_now().await;
            }
            part.finish(how, &mailbox).await;
        });
        futures_util::future::join_all(finishing).await;
    }

    fn assemble(&mut self, protocol: Protocol, out: &mut ReplyBuffer) {
        let held = std::mem::take(&mut self.held).into_vec();
        let replies: SmallVec<[Vec<u8>; 4]> =
            self.parts[..self.active].iter_mut().map(|part| std::mem::take(&mut part.replies).into_vec()).collect();
        let (mut held, mut routes) = (&held[..], &self.routes[..]);
        for item in &self.order {
            match *item {
                Item::ShardBatch(index) => {
                    let range = self.parts[index].next();
                    push(out, &replies[index][range]);
                }
                Item::Held(bytes) => {
                    let (reply, rest) = held.split_at(bytes);
                    push(out, reply);
                    held = rest;
                }
                Item::Merged { how, keys } => {
                    let (mine, rest) = routes.split_at(keys);
                    routes = rest;
                    let mut parts: SmallVec<[Part<'_>; 8]> = SmallVec::new();
                    for &route in mine {
                        if !parts.iter().any(|(part, _)| *part == route) {
                            let range = self.parts[usize::from(route)].next();
                            parts.push((route, &replies[usize::from(route)][range]));
                        }
                    }
                    if let Some(error) = error_of_write(&parts) {
                        out.reply(protocol).error(&error);
                        continue;
                    }
                    let mut merged = Vec::new();
                    merge(how, mine, &parts, protocol, &mut merged);
                    out.push(merged);
                }
            }
        }
    }

    fn clear(&mut self) {
        for part in &mut self.parts[..self.active] {
            part.batch.clear();
            part.replies = ReplyBuffer::default();
            part.ends.clear();
            (part.taken, part.lane) = (0, None);
            part.policy = ReadPolicy::Stale;
            part.state = State::default();
        }
        self.parts.truncate(BATCHES_KEPT_MAX);
        self.held = ReplyBuffer::default();
        (self.only, self.scripts_at, self.holds_writes) = (None, None, false);
        self.order.clear();
        self.routes.clear();
        self.order.shrink_to(REPLY_ORDER_KEPT_MAX);
        self.routes.shrink_to(REPLY_ORDER_KEPT_MAX);
        (self.active, self.heavy, self.bytes, self.commands, self.growth_bytes) = (0, 0, 0, 0, 0);
    }
}

/// Appends a reply; a long one as a chunk of its own.
fn push(out: &mut ReplyBuffer, reply: &[u8]) {
    if reply.len() >= OUTPUT_CHUNK_BYTES {
        out.push(reply.to_vec());
    } else {
        out.reply(Protocol::Resp2).raw(reply);
        out.close_large();
    }
}
