//! The PUBLISH and SPUBLISH commands among a connection's pending requests. They need no flush of the batches.
//!
//! A message outside a block is sent after the batches have been executed, so that its receivers see the earlier
//! writes. A message in a block is sent where the block commits, and only its number of receivers is filled in here.
//!
//! The replies then wait once for all nodes that they count, so a pipeline of messages shares one round trip.

use super::{How, Item, LastPublisher, PendingBatches};
use crate::command::CommandSpec;
use crate::resp::{Protocol, Reply, ReplyReader};
use crate::server::Server;
use crate::types::NodeId;

pub(super) struct Message {
    is_sharded: bool,
    channel: Vec<u8>,
    source: Source,
    /// The index in `order` of the message's reply, or of its block's reply.
    pub(super) item: usize,
    pub(super) receivers: usize,
    /// For a message outside a block: how many of `receivers` are on each other node.
    counted: Vec<(NodeId, usize)>,
}

enum Source {
    /// The message is outside a block, and the connection publishes this payload.
    Connection(Vec<u8>),
    /// The message is outside a block, and was published and counted at once, because no write preceded it.
    Sent,
    /// The message has this position in its block.
    Block(usize),
}

impl PendingBatches {
    pub(in crate::server::dispatch) fn push_message(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        self.begin_order();
        self.order.push(Item::Message);
        self.commands += 1;
        *self.unsent_bytes.get_or_insert(0) += args[1].len() + args[2].len();
        self.note_message(spec, args[1], Source::Connection(args[2].to_vec()));
    }

    /// Publishes a message now, and holds its reply until the nodes that it counts have the message.
    pub(in crate::server::dispatch) fn push_sent_message(
        &mut self,
        server: &Server,
        is_redirected: bool,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) {
        let (is_sharded, item) = (spec.is_sharded_message(), self.order.len());
        let counted = server.counted_nodes(is_redirected, is_sharded, args[1]);
        let here = server.pubsub.publish_to(is_sharded, args[1], args[2]);
        let receivers = here + counted.iter().map(|(_, count)| count).sum::<usize>();
        self.order.push(Item::Message);
        self.commands += 1;
        self.messages.push(Message { is_sharded, channel: Vec::new(), source: Source::Sent, item, receivers, counted });
    }

    /// Records that the block just added has a message at `position`.
    pub(in crate::server::dispatch) fn note_message_in_block(
        &mut self,
        spec: &CommandSpec,
        channel: &[u8],
        position: usize,
    ) {
        self.begin_order();
        self.note_message(spec, channel, Source::Block(position));
    }

    fn note_message(&mut self, spec: &CommandSpec, channel: &[u8], source: Source) {
        let (is_sharded, item) = (spec.is_sharded_message(), self.order.len() - 1);
        self.messages.push(Message {
            is_sharded,
            channel: channel.to_vec(),
            source,
            item,
            receivers: 0,
            counted: Vec::new(),
        });
    }

    /// Returns whether messages wait for the batches. A script or block that publishes would overtake them.
    #[inline]
    pub(in crate::server::dispatch) fn has_unsent_messages(&self) -> bool {
        self.unsent_bytes.is_some()
    }

    /// Publishes the messages that are outside blocks, and counts the receivers of every message.
    pub(super) async fn send_messages(&mut self, how: &How<'_>) {
        if self.has_unsent_messages() {
            match how.cluster {
                Some(node) => self.last_publisher.before_publish(node).await,
                None => self.last_publisher = LastPublisher::Client,
            }
        }
        for Message { is_sharded, channel, source, receivers, counted, .. } in &mut self.messages {
            if matches!(source, Source::Sent) {
                continue;
            }
            let counting = how.server.receivers(how.is_redirected, *is_sharded, channel);
            if let Source::Connection(text) = source {
                *counted = how.server.counted_nodes(how.is_redirected, *is_sharded, channel);
                how.server.pubsub.publish_to(*is_sharded, channel, text);
            }
            *receivers = counting.await;
        }
        let Some(node) = how.cluster else { return };
        let messages = &self.messages;
        let is_counted = |id| messages.iter().flat_map(|it| &it.counted).any(|&(counted, _)| counted == id);
        let late = node.confirm_messages(is_counted).await;
        for Message { receivers, counted, .. } in &mut self.messages {
            let unconfirmed: usize = counted.iter().filter(|(id, _)| late.contains(id)).map(|(_, count)| count).sum();
            *receivers = receivers.saturating_sub(unconfirmed);
        }
    }
}

/// Returns a block's reply with the number of receivers of each of its messages.
pub(super) fn with_receivers(reply: &[u8], messages: &[Message]) -> Vec<u8> {
    if !reply.starts_with(b"*") || ReplyReader::new(reply).is_nil() {
        return reply.to_vec();
    }
    let (mut reader, mut messages) = (ReplyReader::new(reply), messages.iter().peekable());
    reader.array();
    let mut out = reply[..reply.len() - reader.rest().len()].to_vec();
    for position in 0.. {
        if reader.rest().is_empty() || messages.peek().is_none() {
            break;
        }
        match (reader.raw(), messages.next_if(|it| matches!(it.source, Source::Block(at) if at == position))) {
            ([b':', ..], Some(message)) => Reply::new(&mut out, Protocol::Resp2).integer(message.receivers as i64),
            (element, _) => out.extend_from_slice(element),
        }
    }
    out.extend_from_slice(reader.rest());
    out
}
