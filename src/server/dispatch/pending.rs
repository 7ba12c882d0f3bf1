//! A connection's pending requests, and the order of their replies.
//!
//! The requests gather in one `CommandBatch`, in the order sent. Those for the same place form a *part*. If there is
//! only one part, that batch is submitted as it is. Otherwise the [`Schedule`] decides who divides it: either each
//! shard gets a batch of its part, and the replies are interleaved again, or the driver gets all the requests.
//!
//! The schedule makes the commands take effect in the order sent. If the client has waived that order, a read on a
//! shard without a part is executed at once, and its reply is held until the earlier replies are ready.
//!
//! Consecutive requests for the transaction driver form a part too, which is never pending together with a shard's
//! part. The driver also gets the requests that shards hand back, once all shards have replied.

mod handed_back;
mod messages;
mod part;
mod publisher;

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

pub(crate) use super::plan::Routed;
use super::plan::{Barrier, Pipeline, Place, Schedule, schedule};
use crate::cluster::node::ClusterNode;
use crate::cluster::node::merge::{Merge, error_of_write, merge};
use crate::cluster::node::router::{Args, Router, Split};
use crate::command::CommandSpec;
use crate::limits::{BATCHES_KEPT_MAX, OUTPUT_CHUNK_BYTES, REPLY_ORDER_KEPT_MAX};
use crate::resp::{Protocol, ReplyBuffer};
use crate::server::Server;
use crate::server::dispatch::blocking::pipelines::Pushes;
use crate::shard::{CommandBatch, ExecuteOptions, Mailbox, Replies};
use crate::stats::Counters;
use crate::types::{Db, ReadPolicy};
use handed_back::answered;
use messages::{Message, with_receivers};
use part::{Part, submit};
pub(crate) use publisher::LastPublisher;

pub struct How<'a> {
    pub server: &'a Arc<Server>,
    /// If a migration has moved a batch's slots, rerouting may hand its requests back to the driver.
    pub(crate) may_transact: bool,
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

impl How<'_> {
    /// Moves the execution time of a finished batch to the client's mailbox, unless another batch was slower.
    fn note_slowest(&self, mailbox: &Mailbox) {
        self.mailbox.note_work(Duration::from_nanos(self.mailbox.take_work_ns().max(mailbox.take_work_ns())));
    }
}

enum Item {
    /// The next of `requests`, which belongs to the part with this index.
    Request(usize),
    /// Like `Request`, for the share of a split command that goes to the shard at `position`.
    Share { part: usize, position: u16 },
    /// The merged replies to the preceding shares. `routes` has the shard position of each key.
    Merged { how: Merge, routes: Box<[u16]> },
    /// This many bytes from `held`.
    Held(usize),
    /// The next of `messages`.
    Message,
}

/// The fields after `requests` come last because a pipeline for one shard never loads their cache lines.
#[derive(Default)]
#[repr(C)]
pub struct PendingBatches {
    /// The source of each reply, in request order. Empty as long as all replies come from one part, and so only while
    /// `held` and `messages` are empty.
    order: Vec<Item>,
    /// In the order of their first requests.
    parts: SmallVec<[Part; 1]>,
    commands: usize,
    /// Bytes by which the commands may grow the data, beyond their own size.
    growth_bytes: u64,
    /// Size limit for the replies of one batch; 0 for no limit.
    replies_max_bytes: usize,
    /// The size of the messages that wait for the batches, if any do.
    unsent_bytes: Option<usize>,
    pub(super) pushes: Option<Box<Pushes>>,
    pub barrier: Barrier,
    were_many_driven: bool,
    pub(crate) last_publisher: LastPublisher,
    /// The requests for all places, in the order sent.
    requests: CommandBatch,
    /// The batch of each part while several are executed. Otherwise they are empty, and kept to reuse their buffers.
    batches: Vec<CommandBatch>,
    held: ReplyBuffer,
    messages: Vec<Message>,
}

impl PendingBatches {
    #[inline]
    pub(crate) fn limit_replies(&mut self, bytes: usize) {
        self.replies_max_bytes = bytes;
    }

    /// Marks the end of a pipeline: all requests received so far have been executed.
    #[inline]
    pub(crate) fn end_pipeline(&mut self) {
        self.pushes.take_if(|pushes| pushes.end_pipeline());
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.order.is_empty()
    }

    /// Returns whether any command waits for a shard or the driver. If not, only replies are pending.
    #[inline]
    pub(crate) fn has_commands(&self) -> bool {
        !self.requests.is_empty()
    }

    #[inline]
    pub(crate) fn are_read_only(&self) -> bool {
        self.requests.is_read_only()
    }

    /// Returns whether the first reply is the reply to an EXEC.
    #[inline]
    pub(crate) fn begin_with_transaction(&self) -> bool {
        self.requests.begins_with_transaction()
    }

    /// Returns whether the driver has executed a long pipeline since the last call.
    #[inline]
    pub(crate) fn take_were_many_driven(&mut self) -> bool {
        std::mem::take(&mut self.were_many_driven)
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.commands
    }

    /// Returns the number of pending reads and [heavy](crate::shard::is_heavy) writes.
    #[inline]
    pub(crate) fn heavy(&self) -> usize {
        self.requests.heavy()
    }

    /// Records that a command may grow the data by `bytes` beyond its own size. Returns the running total.
    pub(crate) fn add_growth(&mut self, bytes: u64) -> u64 {
        self.growth_bytes = self.growth_bytes.saturating_add(bytes);
        self.growth_bytes
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.requests.bytes() + self.unsent_bytes.unwrap_or(0)
    }

    #[inline]
    pub fn held_bytes(&self) -> usize {
        if self.order.is_empty() { 0 } else { self.held.len() }
    }

    /// Returns whether commands are pending for the shard at `position`.
    #[inline(always)]
    pub(crate) fn concern(&self, position: usize) -> bool {
        self.find(Place::Shard(position)).is_some()
    }

    /// Returns the destination of the last request, if that request is in exactly one part.
    pub(super) fn last_place(&self) -> Option<Place> {
        match self.order.last() {
            Some(&Item::Request(index)) => Some(self.parts[index].place),
            None if !self.is_empty() => Some(self.parts[0].place),
            _ => None,
        }
    }

    #[inline(always)]
    pub fn push(&mut self, Routed { position, slot }: Routed, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        self.push_for(Place::Shard(position), spec, db, args);
        if let Some(slot) = slot {
            self.requests.note_slot(slot);
        }
    }

    #[inline(always)]
    pub(super) fn push_for(&mut self, place: Place, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) -> &mut Part {
        let index = self.begin_request(place);
        self.add(spec, db, args);
        &mut self.parts[index]
    }

    pub(super) fn push_block(&mut self, place: Place, commands: &[(&'static CommandSpec, Db, Args<'_>)]) -> &mut Part {
        let index = self.begin_request(place);
        self.requests.push_transaction(commands.len());
        commands.iter().for_each(|(spec, db, args)| self.add(spec, *db, args));
        &mut self.parts[index]
    }

    /// Returns the index of the part for `place`, and records it as the source of the next reply.
    #[inline(always)]
    fn begin_request(&mut self, place: Place) -> usize {
        let index = self.find(place).unwrap_or_else(|| {
            self.begin_order();
            self.open(place)
        });
        if !self.order.is_empty() {
            self.order.push(Item::Request(index));
        }
        index
    }

    /// Makes the read policy of a shard's part at least as strict as `policy`.
    #[inline]
    pub fn demand(&mut self, position: usize, policy: ReadPolicy) {
        if let Some(index) = self.find(Place::Shard(position)) {
            self.parts[index].demand(policy);
        }
    }

    /// Adds a split command as one request for each shard. Their replies are merged later.
    pub fn push_split(&mut self, split: &Split<'_>, spec: &'static CommandSpec, db: Db) {
        self.begin_order();
        for (position, args) in &split.parts {
            let part = self.find(Place::Shard(*position)).unwrap_or_else(|| self.open(Place::Shard(*position)));
            self.add(spec, db, args);
            self.order.push(Item::Share { part, position: *position as u16 });
        }
        self.order.push(Item::Merged { how: split.how, routes: split.routes[..].into() });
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

    #[inline]
    fn begin_order(&mut self) {
        if self.order.is_empty() && self.has_commands() {
            self.order.resize_with(self.requests.len(), || Item::Request(0));
        }
    }

    #[inline]
    fn find(&self, place: Place) -> Option<usize> {
        self.parts.iter().position(|part| part.place == place)
    }

    #[inline(always)]
    fn add(&mut self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        self.requests.push(spec, db, args);
        self.commands += 1;
    }

    fn open(&mut self, place: Place) -> usize {
        if place == Place::Driver {
            self.barrier.stop_requests_except(place);
        }
        self.parts.push(Part::new(place));
        self.parts.len() - 1
    }

    /// Executes all requests and appends their replies to `out`, in request order. Afterwards the client's mailbox has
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
            self.last_publisher.before_batch(node, &self.requests).await;
        }
        how.mailbox.limit_replies(self.replies_max_bytes);
        if self.order.is_empty() {
            let (part, batch, start, mut lane) = (self.parts[0], &mut self.requests, out.len(), None);
            let state = submit(how, (part, batch, &mut lane), how.mailbox, false).await;
            let handed_back = if part.wait_here(how, state, how.mailbox, out).await {
                if batch.may_be_handed_back() { how.mailbox.take_handed_back() } else { 0 }
            } else {
                let mut replies = part.finish(how, state, batch, how.mailbox).await;
                let count = batch.len().saturating_sub(answered(&replies));
                out.append(&mut replies.bytes);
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

    /// Executes the requests if the replies have several sources.
    async fn execute_several(&mut self, how: &How<'_>, out: &mut ReplyBuffer) {
        let mut of_parts = match schedule(self, how.keeps_order) {
            Schedule::Transaction => SmallVec::new(),
            schedule => self.execute_parts(how, schedule).await,
        };
        let unanswered = self.unanswered(&of_parts);
        let mut of_driver =
            if unanswered.is_empty() { Replies::default() } else { Box::pin(self.drive(how, unanswered)).await };
        if !self.messages.is_empty() {
            Box::pin(self.send_messages(how)).await;
        }
        // Truncated replies cannot be interleaved. The connection will be closed.
        if self.held.is_cut() {
            out.append(&mut self.held);
        } else if let Some(cut) = of_parts.iter_mut().chain([&mut of_driver]).find(|it| it.bytes.is_cut()) {
            out.append(&mut cut.bytes);
        } else if of_parts.is_empty() && self.held.is_empty() && self.messages.is_empty() {
            how.counters.errors.count_in(of_driver.bytes.chunks());
            out.append(&mut of_driver.bytes);
        } else {
            self.assemble(how, of_parts.into_iter().chain([of_driver]), out);
        }
    }

    /// Executes each part at its shard, and returns the replies of each. A serial schedule ends with the first part
    /// that is handed back.
    async fn execute_parts(&mut self, how: &How<'_>, schedule: Schedule) -> SmallVec<[Replies; 1]> {
        let is_split = self.parts.len() > 1;
        let batches = if is_split {
            self.split();
            &mut self.batches[..]
        } else {
            std::slice::from_mut(&mut self.requests)
        };
        let (mut of_parts, mut in_flight) = (SmallVec::new(), Vec::new());
        for (&part, batch) in self.parts.iter().zip(batches) {
            let mailbox = if is_split { how.mailbox.sibling() } else { Arc::clone(how.mailbox) };
            let (count, mut lane) = (batch.len(), None);
            let state = submit(how, (part, batch, &mut lane), &mailbox, true).await;
            if is_split && schedule == Schedule::Concurrent {
                in_flight.push(part.replies(how, (state, lane), batch, mailbox));
                continue;
            }
            let replies = part.replies(how, (state, lane), batch, mailbox).await;
            let is_handed_back = answered(&replies) < count;
            of_parts.push(replies);
            if is_handed_back {
                break;
            }
        }
        // The parts for other nodes are sent concurrently.
        let later = futures_util::future::join_all(in_flight).await;
        of_parts.extend(later);
        self.batches.truncate(BATCHES_KEPT_MAX);
        self.batches.iter_mut().for_each(CommandBatch::clear);
        of_parts
    }

    /// Copies each request into the batch of its part.
    fn split(&mut self) {
        self.batches.resize_with(self.parts.len().max(self.batches.len()), CommandBatch::default);
        self.requests.distribute(parts_in(&self.order), &mut self.batches);
    }

    /// Interleaves the replies. `sources` has those of each executed part, and then those of the driver.
    fn assemble(&mut self, how: &How<'_>, sources: impl Iterator<Item = Replies>, out: &mut ReplyBuffer) {
        let (protocol, errors) = (how.options.protocol, &how.counters.errors);
        let sources: SmallVec<[_; 5]> = sources.map(|it| (it.bytes.into_vec(), it.ends)).collect();
        let mut sources: SmallVec<[_; 5]> = sources.iter().map(|(bytes, ends)| each_reply(bytes, ends)).collect();
        let (of_driver, of_parts) = sources.split_last_mut().expect("the driver is a source");
        let mut next_reply = |part: usize| {
            let reply = of_parts.get_mut(part).and_then(Iterator::next).or_else(|| of_driver.next());
            reply.expect("the driver answers the requests that no shard has")
        };
        let held = std::mem::take(&mut self.held).into_vec();
        let (mut held, mut later_messages) = (&held[..], &self.messages[..]);
        let mut shares: SmallVec<[_; 8]> = SmallVec::new();
        for (number, item) in self.order.iter().enumerate() {
            let messages;
            (messages, later_messages) =
                later_messages.split_at(later_messages.partition_point(|it| it.item == number));
            match *item {
                Item::Request(part) => {
                    let reply = next_reply(part);
                    errors.count_in([reply]);
                    if messages.is_empty() { push(out, reply) } else { push(out, &with_receivers(reply, messages)) }
                }
                Item::Share { part, position } => shares.push((position, next_reply(part))),
                Item::Merged { how, ref routes } => {
                    if let Some(error) = error_of_write(&shares) {
                        errors.count(&error);
                        out.reply(protocol).error(&error);
                    } else {
                        let mut merged = Vec::new();
                        merge(how, routes, &shares, protocol, &mut merged);
                        errors.count_in([&merged[..]]);
                        out.push(merged);
                    }
                    shares.clear();
                }
                Item::Held(bytes) => {
                    let (reply, rest) = held.split_at(bytes);
                    push(out, reply);
                    held = rest;
                }
                Item::Message => out.reply(protocol).integer(messages[0].receivers as i64),
            }
        }
    }

    fn clear(&mut self) {
        self.requests.clear();
        self.parts.clear();
        self.barrier = Barrier::default();
        (self.commands, self.growth_bytes) = (0, 0);
        if !self.order.is_empty() {
            (self.held, self.messages, self.unsent_bytes) = Default::default();
            self.order.clear();
            self.order.shrink_to(REPLY_ORDER_KEPT_MAX);
        }
    }
}

impl Pipeline for PendingBatches {
    #[inline]
    fn barrier(&self) -> &Barrier {
        &self.barrier
    }

    #[inline]
    fn heavy(&self) -> usize {
        self.requests.heavy()
    }

    #[inline]
    fn concern(&self, position: usize) -> bool {
        Self::concern(self, position)
    }

    fn may_be_handed_back(&self) -> bool {
        self.requests.may_be_handed_back()
    }

    fn visible_order(&self) -> Option<Vec<usize>> {
        // There is no order to keep among stale reads, or for a split command, which is submitted alone.
        let are_stale = self.are_read_only() && self.parts.iter().all(|part| part.policy == ReadPolicy::Stale);
        let has_split = || self.order.iter().any(|item| matches!(item, Item::Merged { .. }));
        (self.parts.len() > 1 && !are_stale && !has_split()).then(|| parts_in(&self.order).collect())
    }
}

/// Returns the index of each request's part.
fn parts_in(order: &[Item]) -> impl Iterator<Item = usize> {
    order.iter().filter_map(|item| match *item {
        Item::Request(part) | Item::Share { part, .. } => Some(part),
        Item::Merged { .. } | Item::Held(_) | Item::Message => None,
    })
}

fn each_reply<'a>(bytes: &'a [u8], ends: &'a [usize]) -> impl Iterator<Item = &'a [u8]> {
    let mut start = 0;
    ends.iter().map(move |&end| &bytes[std::mem::replace(&mut start, end)..end])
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
