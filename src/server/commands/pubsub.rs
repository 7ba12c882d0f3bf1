//! The subscribe and publish commands, and `PUBSUB`.

use std::sync::Arc;

use futures_util::future::OptionFuture;

use super::call::{Call, DONE, Executed};
use crate::pubsub::Subscription::{self, Channel, Pattern, ShardChannel};
use crate::pubsub::{Selection, SubscriberCounts, Unannounced};
use crate::resp::Reply;
use crate::server::Server;
use crate::server::connection::session::ReplyMode;
use crate::types::NodeId;

pub(super) fn subscribe(call: &mut Call<'_>, kind: Subscription) -> Executed {
    let (server, args, inbox) = (call.server, call.args, Arc::clone(&call.session.client.inbox));
    server.update_event_scope(call.session);
    for name in &args[1..] {
        server.pubsub.subscribe(&inbox, kind, name, || confirm(call, kind, Some(name)));
    }
    call.session.is_subscribed = true;
    call.server.recheck_permissions(&call.session.client, call.session.user_generation);
    announce(call, kind, Unannounced::ShardChannels)
}

pub(super) fn unsubscribe(call: &mut Call<'_>, kind: Subscription) -> Executed {
    let inbox = Arc::clone(&call.session.client.inbox);
    let names = match &call.args[1..] {
        [] => inbox.subscriptions(kind),
        named => named.iter().map(|name| name.to_vec()).collect(),
    };
    for name in &names {
        call.server.pubsub.unsubscribe(&inbox, kind, name);
        confirm(call, kind, Some(name));
    }
    if names.is_empty() {
        confirm(call, kind, None);
    }
    call.session.is_subscribed = inbox.is_subscribed();
    announce(call, kind, Unannounced::Counts)
}

/// Delays the confirmations until the other nodes have been notified of the change. Outside a transaction, the
/// connection waits only once for a whole pipeline.
fn announce(call: &mut Call<'_>, kind: Subscription, change: Unannounced) -> Executed {
    let concerns_others = change != Unannounced::Counts || kind == ShardChannel || !call.server.redirects(call.session);
    let Some(node) = call.server.cluster.as_ref().filter(|_| concerns_others) else { return DONE };
    if !call.session.is_in_exec {
        call.session.unannounced = call.session.unannounced.max(Some(change));
        return DONE;
    }
    let node = Arc::clone(node);
    Ok(Some(Box::pin(async move {
        node.announce_subscriptions(change).await;
        Vec::new().into()
    })))
}

/// Confirms a subscription change. The confirmation is a push, so it stays in order with the messages and `CLIENT REPLY
/// OFF` does not suppress it. In a transaction it is an element of EXEC's reply instead.
fn confirm(call: &mut Call<'_>, kind: Subscription, name: Option<&[u8]>) {
    let inbox = &call.session.client.inbox;
    let count = match kind {
        Channel | Pattern => inbox.count(Channel) + inbox.count(Pattern),
        ShardChannel => inbox.count(ShardChannel),
    };
    let command = call.args[0].to_ascii_lowercase();
    let write = |reply: &mut Reply<'_>| {
        reply.push(3);
        reply.bulk(&command);
        match name {
            Some(name) => reply.bulk(name),
            None => reply.null(),
        }
        reply.integer(count as i64);
    };
    if call.session.is_in_exec { write(&mut call.reply()) } else { inbox.push(write) }
}

/// `PUBLISH channel message`
pub(super) fn publish(call: &mut Call<'_>) -> Executed {
    // Count remote subscribers before publishing. Counting afterwards could include one that missed the message.
    let elsewhere = call.server.remote_receivers(call.server.redirects(call.session), call.args[1]);
    call.integer((elsewhere + call.server.pubsub.publish_to(false, call.args[1], call.args[2])) as i64)
}

impl Server {
    fn remote_receivers(&self, is_redirected: bool, channel: &[u8]) -> usize {
        self.counted_nodes(is_redirected, false, channel).iter().map(|(_, count)| count).sum()
    }

    /// Returns the other nodes that are known to have receivers that the reply to a PUBLISH or SPUBLISH counts.
    pub(in crate::server) fn counted_nodes(
        &self,
        is_redirected: bool,
        is_sharded: bool,
        channel: &[u8],
    ) -> Vec<(NodeId, usize)> {
        if self.cluster.is_none() || (is_redirected && !is_sharded) {
            return Vec::new();
        }
        self.pubsub.remote_receivers(is_sharded, channel)
    }

    /// Counts the receivers for the reply to a PUBLISH or SPUBLISH, without sending the message.
    pub(in crate::server) fn receivers(
        &self,
        is_redirected: bool,
        is_sharded: bool,
        channel: &[u8],
    ) -> impl Future<Output = usize> + use<> {
        let (remote, counting) = match self.cluster.as_ref() {
            Some(node) if is_sharded => node.count_remote_subscribers(channel),
            _ => (self.remote_receivers(is_redirected, channel), None),
        };
        let known = self.pubsub.local_receivers(is_sharded, channel) + remote;
        async move { known + OptionFuture::from(counting).await.unwrap_or(0) }
    }
}

/// `SPUBLISH shardchannel message`. Counts all nodes' subscribers: in Redis Cluster they would all be on this node.
pub(super) fn spublish(call: &mut Call<'_>) -> Executed {
    let (server, channel, protocol) = (call.server, call.args[1], call.session.protocol);
    let here = server.pubsub.publish_to(true, channel, call.args[2]);
    let node = server.cluster.as_ref().filter(|_| call.session.reply_mode == ReplyMode::On);
    let (known, counting) = node.map(|node| node.count_remote_subscribers(channel)).unwrap_or_default();
    let Some(counting) = counting else { return call.integer((here + known) as i64) };
    Ok(Some(Box::pin(async move {
        let (elsewhere, mut bytes) = (counting.await, Vec::new());
        Reply::new(&mut bytes, protocol).integer((here + known + elsewhere) as i64);
        bytes.into()
    })))
}

pub(super) fn pubsub(call: &mut Call<'_>) -> Executed {
    match call.subcommand().as_str() {
        "CHANNELS" if call.args.len() <= 3 => channels(call, Channel),
        "HELP" => call.help("PUBSUB"),
        "NUMPAT" => numpat(call),
        "NUMSUB" => numsub(call, Channel),
        "SHARDCHANNELS" if call.args.len() <= 3 => channels(call, ShardChannel),
        "SHARDNUMSUB" => numsub(call, ShardChannel),
        _ => Err(call.wrong_subcommand()),
    }
}

fn channels(call: &mut Call<'_>, kind: Subscription) -> Executed {
    let pattern = call.args.get(2).copied().unwrap_or(b"*");
    with_subscribers(call, kind, Selection::Matching(pattern.to_vec()), |reply, counts| {
        reply.array(counts.len());
        counts.keys().for_each(|name| reply.bulk(name));
    })
}

fn numpat(call: &mut Call<'_>) -> Executed {
    let all = Selection::Matching(b"*".to_vec());
    with_subscribers(call, Pattern, all, |reply, counts| reply.integer(counts.len() as i64))
}

fn numsub(call: &mut Call<'_>, kind: Subscription) -> Executed {
    let names: Vec<_> = call.args[2..].iter().map(|name| name.to_vec()).collect();
    with_subscribers(call, kind, Selection::Named(names.clone()), move |reply, counts| {
        reply.array(2 * names.len());
        for name in &names {
            reply.bulk(name);
            reply.integer(counts.get(name).map_or(0, |&count| count as i64));
        }
    })
}

/// Calls `answer` with the subscriber counts of all nodes. A client that follows redirects queries every node itself,
/// so it gets only this node's counts.
fn with_subscribers(
    call: &mut Call<'_>,
    kind: Subscription,
    selection: Selection,
    answer: impl FnOnce(&mut Reply<'_>, &SubscriberCounts) + Send + 'static,
) -> Executed {
    let (server, protocol) = (call.server, call.session.protocol);
    let Some(node) = server.cluster.clone().filter(|_| !server.redirects(call.session)) else {
        answer(&mut call.reply(), &server.pubsub.subscribers(kind, &selection));
        return DONE;
    };
    Ok(Some(Box::pin(async move {
        let counts = node.subscribers(kind, &selection).await;
        let mut bytes = Vec::new();
        answer(&mut Reply::new(&mut bytes, protocol), &counts);
        bytes.into()
    })))
}
