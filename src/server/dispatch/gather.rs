//! Reads that ask several shards, wherever these are.
//!
//! Every shard is read at a moment of its own: such a read sees no moment of the whole, as in Redis Cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use smallvec::SmallVec;

use crate::cluster::forwarding;
use crate::cluster::node::errors;
use crate::cluster::node::merge::{Merge, Part, merge};
use crate::cluster::node::router::{Router, Split, Target};
use crate::command::{CommandOutcome, CommandSpec, shard_walk};
use crate::resp::{Reply, ReplyReader};
use crate::server::Server;
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply};
use crate::shard::{CommandBatch, ExecuteOptions, Executed, Mailbox, Replies};
use crate::types::number::{parse_i64, parse_u64};
use crate::types::rng::Rng;
use crate::types::{Db, Slot};

/// Keys of a step of SCAN when the client does not say.
const SCAN_COUNT_DEFAULT: i64 = 10;

/// A command's arguments, kept.
type Owned = Vec<Vec<u8>>;

/// A read of several shards that is in progress.
pub(super) struct MultiShardRead {
    pub(super) server: Arc<Server>,
    pub(super) router: Arc<Router>,
    /// The shards that are read, by position: all, or those that this node leads.
    pub(super) positions: Vec<usize>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) spec: &'static CommandSpec,
    pub(super) args: Owned,
    pub(super) db: Db,
    pub(super) options: ExecuteOptions,
}

/// A command that was divided over shards, kept.
pub(super) struct Parts {
    parts: Vec<(usize, Owned)>,
    routes: Vec<u16>,
    how: Merge,
}

impl Parts {
    pub(super) fn of(split: &Split<'_>) -> Self {
        let own = |args: &[&[u8]]| args.iter().map(|arg| arg.to_vec()).collect();
        Self {
            parts: split.parts.iter().map(|(position, args)| (*position, own(args))).collect(),
            routes: split.routes.to_vec(),
            how: split.how,
        }
    }
}

/// Executes a batch wherever its shard is. An error becomes its reply and is counted.
///
/// Rerouting hands nothing back here; only an undone script leaves it without a reply. See also [`driven`](super::driven).
pub(in crate::server) async fn execute_batch(
    server: &Server,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Replies {
    mailbox.limit_replies(server.limits.replies_max_bytes.load(Ordering::Relaxed));
    let replies = execute_limited(server, target, batch, mailbox, options, false).await;
    as_one_reply(server, replies, options)
}

/// Replaces replies that were cut with an error, and counts an error.
pub(super) fn as_one_reply(server: &Server, mut replies: Replies, options: ExecuteOptions) -> Replies {
    if replies.bytes.is_cut() {
        replies = Replies::error(errors::REPLIES_OVER_LIMIT, 1, options.protocol);
    }
    if let Some(error) = replies.outcome.error() {
        server.counters.errors.count(&error.to_string());
    }
    replies
}

/// Executes a batch wherever its shard is. Replies beyond the mailbox's limit are cut.
pub(super) async fn execute_limited(
    server: &Server,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
    takes_back: bool,
) -> Replies {
    if let Some(cluster) = server.cluster.as_deref() {
        forwarding::execute(cluster, target, batch, mailbox, options, takes_back).await
    } else {
        let executed = match target.local() {
            Some(shard) => shard.execute(batch, mailbox, options).await,
            None => Executed::Refused(CANNOT_SERVE_TEXT),
        };
        match executed {
            Executed::Done(replies) => replies,
            Executed::NotLeader(_) | Executed::Moved(_) => Replies::error(CANNOT_SERVE_TEXT, 1, options.protocol),
            Executed::Refused(text) => Replies::error(text, 1, options.protocol),
        }
    }
}

fn borrowed(args: &Owned) -> SmallVec<[&[u8]; 8]> {
    args.iter().map(Vec::as_slice).collect()
}

impl MultiShardRead {
    /// Most bytes of the whole reply.
    fn reply_max_bytes(&self) -> usize {
        match self.server.limits.replies_max_bytes.load(Ordering::Relaxed) {
            0 => usize::MAX,
            bytes => bytes,
        }
    }

    /// Reads one shard; an error is its reply. Nothing if the reply is longer than `bytes_max`.
    async fn part(&self, position: usize, args: &[&[u8]], bytes_max: usize) -> Option<(Vec<u8>, CommandOutcome)> {
        let mut batch = CommandBatch::default();
        batch.push_read(self.spec, self.db, args);
        let target = self.router.target(position);
        // Parts are not counted: the whole is.
        let options = ExecuteOptions { count: false, ..self.options };
        self.mailbox.limit_replies(bytes_max.max(1));
        let replies = execute_limited(&self.server, target, &mut batch, &self.mailbox, options, false).await;
        (!replies.bytes.is_cut()).then(|| (replies.bytes.into_vec(), replies.outcome))
    }

    /// The same where many bytes are `left` for all parts. Other nodes answer what they may send to a client, whatever the
    /// part may have here.
    async fn part_of(&self, position: usize, args: &Owned, bytes_max: usize, left: &AtomicUsize) -> Option<Vec<u8>> {
        let (reply, _) = self.part(position, &borrowed(args), bytes_max).await?;
        let taken = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(reply.len()));
        taken.is_ok().then_some(reply)
    }

    /// A read that is divided over shards, all at the same time. Each has its share of the bytes that the whole reply may
    /// have. Those that need more are read again, one after the other, and may have what the others have left.
    pub(super) async fn split(self, parts: Parts) -> LateReply {
        // Keys that are named are read wherever they are.
        let is_asked = |position: &usize| !self.spec.keys.is_empty() || self.positions.contains(position);
        let parts_asked: Vec<_> = parts.parts.iter().filter(|(position, _)| is_asked(position)).collect();
        let left = AtomicUsize::new(self.reply_max_bytes());
        let share = self.reply_max_bytes() / parts_asked.len().max(1);
        let reading = parts_asked.iter().map(|(position, args)| self.part_of(*position, args, share, &left));
        let mut replies = futures_util::future::join_all(reading).await;
        for ((position, args), reply) in parts_asked.iter().zip(&mut replies) {
            if reply.is_none() {
                *reply = self.part_of(*position, args, left.load(Ordering::Relaxed), &left).await;
                if reply.is_none() {
                    return self.over_limit();
                }
            }
        }
        let parts_read: SmallVec<[Part<'_>; 8]> = parts_asked
            .iter()
            .zip(&replies)
            .map(|((position, _), reply)| (*position as u16, reply.as_deref().unwrap_or_default()))
            .collect();
        let mut out = Vec::new();
        let is_error = merge(parts.how, &parts.routes, &parts_read, self.options.protocol, &mut out);
        LateReply { bytes: out, is_error }
    }

    fn over_limit(&self) -> LateReply {
        LateReply::error(errors::REPLIES_OVER_LIMIT, self.options.protocol)
    }

    /// `SCAN`: shard after shard, until there are about as many keys as were asked for.
    pub(super) async fn scan(mut self) -> LateReply {
        let cursor = parse_u64(&self.args[1]);
        // What is no number the first shard refuses; what is no cursor of ours is at the end.
        let slot = cursor.map_or(Some(Slot(0)), shard_walk::slot_of);
        let start = slot.map_or(0, |slot| self.router.position_of(slot));
        // Who has begun with a shard here ends it here, although another node leads it now.
        if cursor != Some(0)
            && let Err(index) = self.positions.binary_search(&start)
        {
            self.positions.insert(index, start);
        }
        let whole_args = borrowed(&self.args);
        // From the beginning, or from the shard that the cursor names: later ones have larger positions.
        let Some(mut index) = self.positions.iter().position(|&position| position >= start) else {
            return empty_scan();
        };
        let count_at = whole_args.iter().skip(2).step_by(2).position(|arg| arg.eq_ignore_ascii_case(b"count"));
        let count_at = count_at.map(|pair| 2 + 2 * pair + 1).filter(|&index| index < whole_args.len());
        let asked = count_at.map_or(Some(SCAN_COUNT_DEFAULT), |index| parse_i64(whole_args[index]));
        let (mut found, mut keys) = (0, Vec::new());
        let mut at = if self.positions[index] == start {
            cursor
        } else {
            Some(shard_walk::beginning_at(self.router.extent(self.positions[index]).0))
        };
        let next_cursor = loop {
            let position = self.positions[index];
            let (first, _) = self.router.extent(position);
            // What may be wrong with the arguments is left for the shard to say.
            let cursor_text = at.map(|cursor| shard_walk::enter(cursor, first).to_string());
            let left = asked.filter(|&asked| asked > 0).map(|asked| asked.saturating_sub(found).max(1).to_string());
            let mut args: SmallVec<[&[u8]; 8]> = borrowed(&self.args);
            if let Some(text) = &cursor_text {
                args[1] = text.as_bytes();
            }
            if let (Some(index), Some(text)) = (count_at, &left) {
                args[index] = text.as_bytes();
            }
            let bytes_left = self.reply_max_bytes().saturating_sub(keys.len());
            let Some((reply, outcome)) = self.part(position, &args, bytes_left).await else {
                return self.over_limit();
            };
            if let CommandOutcome::Failed(_) = outcome {
                return LateReply { bytes: reply, is_error: true };
            }
            let mut reader = ReplyReader::new(&reply);
            reader.array();
            let cursor = parse_u64(reader.bulk()).unwrap_or(0);
            found += i64::try_from(reader.array()).unwrap_or(i64::MAX);
            keys.extend_from_slice(reader.rest());
            if cursor != 0 {
                break shard_walk::leave(cursor, first);
            }
            index += 1;
            if slot.is_none() || index == self.positions.len() {
                break 0;
            }
            let beginning = shard_walk::beginning_at(self.router.extent(self.positions[index]).0);
            if asked.is_some_and(|asked| found >= asked) {
                break beginning;
            }
            at = Some(beginning);
        };
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.options.protocol);
        reply.array(2);
        reply.bulk_display(next_cursor);
        reply.array(usize::try_from(found).unwrap_or(usize::MAX));
        reply.raw(&keys);
        out.into()
    }

    /// `RANDOMKEY`: a shard is chosen by its share of the keys, then one of its keys.
    pub(super) async fn random_key(self) -> LateReply {
        let counting =
            self.positions.iter().map(|&position| self.server.keys_of_shard(&self.router, position, self.db));
        let counted = futures_util::future::join_all(counting).await;
        let counts: Vec<u64> = counted.iter().map(|keys| keys.as_ref().map_or(0, |keys| keys.keys)).collect();
        let total: u64 = counts.iter().sum();
        let mut rng = Rng::new(self.server.counters.next_read_seed());
        let mut chosen = if total == 0 { 0 } else { rng.below(total) };
        let first = counts.iter().position(|&count| {
            let here = chosen < count;
            chosen = chosen.saturating_sub(count);
            here
        });
        // If all keys of the chosen shard have expired, another may have some left.
        let args = borrowed(&self.args);
        for step in 0..self.positions.len() {
            let index = (first.unwrap_or(0) + step) % self.positions.len();
            // A shard that could not be counted may have keys.
            if step > 0 && counts[index] == 0 && counted[index].is_ok() {
                continue;
            }
            match self.part(self.positions[index], &args, self.reply_max_bytes()).await {
                None => return self.over_limit(),
                Some((_, CommandOutcome::Nothing)) => {}
                Some((bytes, outcome)) => return LateReply { bytes, is_error: outcome.error().is_some() },
            }
        }
        let mut reply = Vec::new();
        Reply::new(&mut reply, self.options.protocol).null();
        reply.into()
    }
}

fn empty_scan() -> LateReply {
    b"*2\r\n$1\r\n0\r\n*0\r\n".to_vec().into()
}
