//! A connection's pending command batches, and the order of their replies.
//!
//! Each shard with pending requests gets one `CommandBatch`, a *part*. When all batches have completed, their replies
//! are put into request order. If all replies come from one batch, no order is recorded and they are sent as they are.
//!
//! The [`Schedule`] makes the commands take effect in the order sent. If the client has waived that order, a read on a
//! shard without a batch is executed at once, and its reply is held until the earlier replies are ready.
//!
//! Consecutive requests for the transaction driver form a batch too, which is never pending together with a shard's
//! batch. The driver also gets the requests that shards hand back, once all shards have replied.

mod handed_back;
mod messages;
mod part;
mod publisher;

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

pub use super::plan::Routed;
use super::plan::{Barrier, Pipeline, Place, Schedule, schedule};
use crate::cluster::node::ClusterNode;
use crate::cluster::node::merge::{Part, error_of_write, merge};
use crate::cluster::node::router::{Args, Router, Split};
use crate::command::{CommandSpec, Handler};
use crate::limits::{BATCHES_KEPT_MAX, OUTPUT_CHUNK_BYTES, REPLY_ORDER_KEPT_MAX};
use crate::resp::{Protocol, ReplyBuffer};
use crate::server::Server;
use crate::server::dispatch::blocking::pipelines::Pushes;
use crate::shard::{ExecuteOptions, Mailbox};
use crate::stats::Counters;
use crate::types::{Db, ReadPolicy};
use messages::{Message, with_receivers};
use part::{ShardBatch, State, submit};
pub use publisher::LastPublisher;

pub struct How<'a> {
    pub server: &'a Arc<Server>,
    /// If a migration has moved a batch's slots, rerouting may hand its requests back to the driver.
    pub may_transact: bool,
    /// Commands for different shards take effect in the order sent.
    pub keeps_order: bool,
    /// The client treats this node as a member of a Redis Cluster.
    pub is_redirected: bool,
    pub router: &'a Router,
    /// `None` on a standalone server.
    pub cluster: Option<&'a ClusterNode>,
    pub mailbox: &'a Arc<Mailbox>,
    pub options: ExecuteOptions,
    pub counters: &'a Counters,
}

enum Item {
    /// The part with this index.
    ShardBatch(usize),
    /// This many bytes from `held`.
    Held(usize),
    /// The next of `messages`.
    Message,
    /// Several parts, whose replies are merged.
    Merged { how: crate::cluster::node::merge::Merge, keys: usize },
}

#[derive(Default)]
pub struct PendingBatches {
    parts: SmallVec<[ShardBatch; 1]>,
    /// Number of parts in use. The others are kept to reuse their buffers.
    active: usize,
    /// The source of each reply, in request order. Empty as long as all replies come from one part.
    order: Vec<Item>,
    /// The part index for each key of the split commands, concatenated in request order.
    routes: Vec<u16>,
    held: ReplyBuffer,
    messages: Vec<Message>,
    has_unsent_messages: bool,
    /// Size limit for the replies of one batch; 0 for no limit.
    replies_max_bytes: usize,
    heavy: usize,
    bytes: usize,
    commands: usize,
    /// Bytes by which the commands may grow the data, beyond their own size.
    growth_bytes: u64,
    pub barrier: Barrier,
    were_many_driven: bool,
    pub(super) pushes: Option<Box<Pushes>>,
    pub last_publisher: LastPublisher,
}

impl PendingBatches {
    #[inline]
    pub fn limit_replies(&mut self, bytes: usize) {
        self.replies_max_bytes = bytes;
    }

    /// Marks the end of a pipeline: all requests received so far have been executed.
    #[inline]
    pub fn end_pipeline(&mut self) {
        self.pushes.take_if(|pushes| pushes.end_pipeline());
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.active == 0 && self.order.is_empty()
    }

    /// Returns whether any command waits for a shard or the driver. If not, only replies are pending.
    #[inline]
    pub fn has_commands(&self) -> bool {
        self.active > 0
    }

    #[inline]
    pub fn are_read_only(&self) -> bool {
        self.parts[..self.active].iter().all(|part| part.batch.is_read_only())
    }

    /// Returns whether the first reply is the reply to an EXEC.
    #[inline]
    pub fn begin_with_transaction(&self) -> bool {
        self.parts.first().is_some_and(|part| part.batch.begins_with_transaction())
    }

    /// Returns whether the driver has executed a long pipeline since the last call.
    #[inline]
    pub fn take_were_many_driven(&mut self) -> bool {
        std::mem::take(&mut self.were_many_driven)
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.commands
    }

    /// Returns the number of pending reads and [heavy](crate::shard::is_heavy) writes.
    #[inline]
    pub fn heavy(&self) -> usize {
        self.heavy
    }

    /// Records that a command may grow the data by `bytes` beyond its own size. Returns the running total.
    pub fn add_growth(&mut self, bytes: u64) -> u64 {
        self.growth_bytes = self.growth_bytes.saturating_add(bytes);
        self.growth_bytes
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.held.len()
    }

    /// Returns whether commands are pending for the shard at `position`.
    #[inline(always)]
    pub fn concern(&self, position: usize) -> bool {
        self.find(Place::Shard(position)).is_some()
    }

    /// Returns the destination of the last request, if that request is in exactly one batch.
    pub(super) fn last_place(&self) -> Option<Place> {
        match self.order.last() {
            Some(&Item::ShardBatch(index)) => Some(self.parts[index].place),
            None if !self.is_empty() => Some(self.parts[0].place),
            _ => None,
        }
    }

    #[inline]
    pub fn push(&mut self, Routed { position, slot }: Routed, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        let part = self.push_for(Place::Shard(position), spec, db, args);
        if let Some(slot) = slot {
            part.batch.note_slot(slot);
        }
    }

    #[inline(always)]
    pub(super) fn push_for(
        &mut self,
        place: Place,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
    ) -> &mut ShardBatch {
        let index = self.begin_request(place);
        self.add(index, spec, db, args);
        &mut self.parts[index]
    }

    pub(super) fn push_block(
        &mut self,
        place: Place,
        commands: &[(&'static CommandSpec, Db, Args<'_>)],
    ) -> &mut ShardBatch {
        let index = self.begin_request(place);
        self.parts[index].batch.push_transaction(commands.len());
        commands.iter().for_each(|(spec, db, args)| self.add(index, spec, *db, args));
        &mut self.parts[index]
    }

    /// Returns the index of the part for `place`, and records it as the source of the next reply.
    #[inline(always)]
    fn begin_request(&mut self, place: Place) -> usize {
        let index = self.find(place).unwrap_or_else(|| {
            self.begin_order();
            self.open(place)
        });
        if self.active > 1 || !self.order.is_empty() {
            self.order.push(Item::ShardBatch(index));
        }
        index
    }

    /// Makes the read policy of a shard's batch at least as strict as `policy`.
    #[inline]
    pub fn demand(&mut self, position: usize, policy: ReadPolicy) {
        if let Some(index) = self.find(Place::Shard(position)) {
            self.parts[index].demand(policy);
        }
    }

    /// Adds a split command to several batches. Its partial replies are merged later.
    pub fn push_split(&mut self, split: &Split<'_>, spec: &'static CommandSpec, db: Db) {
        self.begin_order();
        let mut parts: SmallVec<[(usize, u16); 8]> = SmallVec::new();
        for (position, args) in &split.parts {
            let index = self.find(Place::Shard(*position)).unwrap_or_else(|| self.open(Place::Shard(*position)));
            self.add(index, spec, db, args);
            parts.push((*position, index as u16));
        }
        let part_of = |route: &u16| parts.iter().find(|(position, _)| *position == usize::from(*route));
        self.routes.extend(split.routes.iter().map(|route| part_of(route).expect("every key is in a part").1));
        self.order.push(Item::Merged { how: split.how, keys: split.routes.len() });
    }

    /// Runs `read`, which writes one reply, and buffers that reply until the earlier replies are ready.
    pub fn hold<T>(&mut self, read: impl FnOnce(&mut ReplyBuffer) -> T) -> T {
        self.begin_order();
        self.held.limit(self.replies_max_bytes);
        let before = self.held.len();
        let result = read(&mut self.held);
        self.order.push(Item::Held(self.held.len().saturating_sub(before)));
        result
    }

    fn begin_order(&mut self) {
        if self.order.is_empty()
            && let Some(part) = self.parts[..self.active].first()
        {
            self.order.extend((0..part.batch.len()).map(|_| Item::ShardBatch(0)));
        }
    }

    #[inline]
    fn find(&self, place: Place) -> Option<usize> {
        self.parts[..self.active].iter().position(|part| part.place == place)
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

    fn open(&mut self, place: Place) -> usize {
        if self.active == self.parts.len() {
            self.parts.push(ShardBatch::default());
        }
        self.parts[self.active].place = place;
        if place == Place::Driver {
            self.barrier.stop_requests_except(place);
        }
        self.active += 1;
        self.active - 1
    }

    /// Submits all batches and appends their replies to `out`, in request order. Afterwards the client's mailbox has
    /// the execution time of the slowest batch.
    ///
    /// If there is no batch, waits for the messages of earlier scripts. With or without batches, if the pipeline was
    /// interrupted after a push, then waits for blocked clients to pop.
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
            let (part, start) = (&mut self.parts[0], out.len());
            how.mailbox.limit_replies(self.replies_max_bytes);
            part.state =
                submit((&mut part.batch, &mut part.lane), how, (part.place, part.policy), how.mailbox, false).await;
            let handed_back = if part.wait_here(how, how.mailbox, out).await {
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
            how.counters.errors.count_in(out.chunks_since(start));
        } else {
            self.execute_several(how, out).await;
        }
        self.clear();
        if let Some(pushes) = &mut self.pushes {
            Box::pin(pushes.outwait(how.server)).await;
        }
    }

    /// Executes batches whose replies have to be interleaved.
    async fn execute_several(&mut self, how: &How<'_>, out: &mut ReplyBuffer) {
        let schedule = schedule(self, how.keeps_order);
        match schedule {
            Schedule::Concurrent => self.execute_parts(how, 0..self.active).await,
            Schedule::Serial => {
                for index in 0..self.active {
                    self.execute_parts(how, index..index + 1).await;
                    if self.parts[index].is_handed_back() {
                        break;
                    }
                }
            }
            Schedule::Transaction => Box::pin(self.drive_unanswered(how)).await,
        }
        if schedule != Schedule::Transaction && self.parts[..self.active].iter().any(ShardBatch::is_handed_back) {
            Box::pin(self.drive_unanswered(how)).await;
        }
        if !self.messages.is_empty() {
            Box::pin(self.send_messages(how)).await;
        }
        let others = self.parts[..self.active].iter().filter_map(|part| part.mailbox.as_deref());
        let work_ns = others.map(Mailbox::take_work_ns).fold(how.mailbox.take_work_ns(), u64::max);
        how.mailbox.note_work(Duration::from_nanos(work_ns));
        // Truncated replies cannot be interleaved. The connection will be closed.
        if self.held.is_cut() {
            out.append(&mut self.held);
        } else if let Some(part) = self.parts[..self.active].iter_mut().find(|part| part.replies.is_cut()) {
            out.append(&mut part.replies);
        } else {
            self.assemble(how, out);
        }
    }

    async fn execute_parts(&mut self, how: &How<'_>, range: std::ops::Range<usize>) {
        let parts = &mut self.parts[range.clone()];
        for (part, index) in parts.iter_mut().zip(range.clone()) {
            let own = || how.mailbox.sibling();
            let mailbox = if index == 0 { how.mailbox } else { part.mailbox.get_or_insert_with(own) };
            mailbox.limit_replies(self.replies_max_bytes);
            mailbox.set_tracker(how.mailbox.tracker());
            part.state = submit((&mut part.batch, &mut part.lane), how, (part.place, part.policy), mailbox, true).await;
        }
        // The parts for other nodes are sent concurrently.
        let finishing = parts.iter_mut().zip(range).map(|(part, index)| async move {
            let mailbox = if index == 0 { Some(how.mailbox) } else { part.mailbox.as_ref() };
            let mailbox = Arc::clone(mailbox.expect("it was made when the batch was submitted"));
            let mut replies = ReplyBuffer::default();
            if part.wait_here(how, &mailbox, &mut replies).await {
                (part.replies, part.ends) = (replies, mailbox.take_ends());
                return;
            }
            if how.cluster.is_some() && part.reads_here(how) {
                // Another part may have woken a bus connection's task, which runs next and only on this thread. Yield,
                // so that its request is sent before the local reads occupy the thread.
                tokio::task::yield_now().await;
            }
            part.finish(how, &mailbox).await;
        });
        futures_util::future::join_all(finishing).await;
    }

    fn assemble(&mut self, how: &How<'_>, out: &mut ReplyBuffer) {
        let (protocol, errors) = (how.options.protocol, &how.counters.errors);
        let held = std::mem::take(&mut self.held).into_vec();
        let replies: SmallVec<[Vec<u8>; 4]> =
            self.parts[..self.active].iter_mut().map(|part| std::mem::take(&mut part.replies).into_vec()).collect();
        let (mut held, mut routes, mut later_messages) = (&held[..], &self.routes[..], &self.messages[..]);
        for (number, item) in self.order.iter().enumerate() {
            let messages;
            (messages, later_messages) =
                later_messages.split_at(later_messages.partition_point(|it| it.item == number));
            match *item {
                Item::ShardBatch(index) => {
                    let reply = &replies[index][self.parts[index].next()];
                    errors.count_in([reply]);
                    if messages.is_empty() { push(out, reply) } else { push(out, &with_receivers(reply, messages)) }
                }
                Item::Message => out.reply(protocol).integer(messages[0].receivers as i64),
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
                        errors.count(&error);
                        out.reply(protocol).error(&error);
                        continue;
                    }
                    let mut merged = Vec::new();
                    merge(how, mine, &parts, protocol, &mut merged);
                    errors.count_in([&merged[..]]);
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
        self.barrier = Barrier::default();
        (self.messages, self.has_unsent_messages) = Default::default();
        self.order.clear();
        self.routes.clear();
        self.order.shrink_to(REPLY_ORDER_KEPT_MAX);
        self.routes.shrink_to(REPLY_ORDER_KEPT_MAX);
        (self.active, self.heavy, self.bytes, self.commands, self.growth_bytes) = (0, 0, 0, 0, 0);
    }
}

impl Pipeline for PendingBatches {
    #[inline]
    fn barrier(&self) -> &Barrier {
        &self.barrier
    }

    #[inline]
    fn heavy(&self) -> usize {
        self.heavy
    }

    #[inline]
    fn concern(&self, position: usize) -> bool {
        Self::concern(self, position)
    }

    fn may_be_handed_back(&self) -> bool {
        self.parts[..self.active].iter().any(|part| part.batch.may_be_handed_back())
    }

    fn visible_order(&self) -> Option<Vec<usize>> {
        // There is no order to keep among stale reads, or for a split command (`routes`), which is submitted alone.
        let is_stale = |part: &ShardBatch| part.policy == ReadPolicy::Stale && part.batch.is_read_only();
        let is_visible = self.active > 1 && self.routes.is_empty() && !self.parts[..self.active].iter().all(is_stale);
        is_visible.then(|| self.parts_in_order())
    }
}

/// Appends a reply. A long one gets its own chunk.
fn push(out: &mut ReplyBuffer, reply: &[u8]) {
    if reply.len() >= OUTPUT_CHUNK_BYTES {
        out.push(reply.to_vec());
    } else {
        out.reply(Protocol::Resp2).raw(reply);
        out.close_large();
    }
}
