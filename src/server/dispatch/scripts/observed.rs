//! The server state that a script may query. The client's node captures it beforehand, and it is logged with the call.

use std::sync::Arc;

use crate::command::ServerCommand;
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::pubsub::{PubSub, Subscription};
use crate::resp::{ReplyBuffer, ReplyReader};
use crate::script::{Channels, Program, Subscriptions, Usage};
use crate::server::connection::session::Session;
use crate::server::{Server, commands};

/// A number of channels of one kind, and the total length of their names.
type Limits = (usize, usize);

/// The limits on the channels that are captured without need, and separately on those that a call names.
const FEW: Limits = (1024, 64 * 1024);
/// Replaces `FEW` if PUBLISH is named only in the call's arguments, as lock libraries do in every call.
const VERY_FEW: Limits = (16, FEW.1);
/// The limits if a reply may depend on any channel.
const MANY: Limits = (64 * 1024, 2 * 1024 * 1024);

/// The parts of an invocation that supply a script's INFO and PUBSUB replies.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) info: Option<Vec<u8>>,
    pub(super) subscriptions: Option<Vec<u8>>,
}

impl Observed {
    pub(super) fn of(server: &Arc<Server>, session: &mut Session, program: &Program, request: &[&[u8]]) -> Self {
        let (usage, values) = (program.source.usage(), &request[3..]);
        let sections = usage.info_sections(values);
        let counts = usage.may_count_receivers(values);
        let lists = usage.may_call_pubsub(values);
        session.may_have_published |= usage.is_told_to_publish(values);
        let subscriptions = (counts || lists).then(|| {
            let (pubsub, is_local) = (&*server.pubsub, server.redirects(session));
            let predicted = if counts { usage.channels(values, FEW) } else { Some(Vec::new()) };
            let of = |kind| {
                // A cluster's PUBSUB works wherever it would work on one server with this node's subscribers.
                let needs_all = predicted.is_none() || (lists && all(pubsub, (kind, true), FEW).is_some());
                let optional = if lists || usage.may_count_receivers(&[]) { FEW } else { VERY_FEW };
                all(pubsub, (kind, is_local), if needs_all { MANY } else { optional }).unwrap_or_else(|| {
                    named(pubsub, (kind, is_local), values, predicted.as_deref().unwrap_or_default())
                })
            };
            let patterns = all(pubsub, (Subscription::Pattern, is_local), MANY).unwrap_or_default();
            Subscriptions {
                patterns: if patterns.is_complete {
                    patterns.subscribers.len()
                } else {
                    pubsub.count(Subscription::Pattern)
                },
                channels: [of(Subscription::Channel), of(Subscription::ShardChannel)],
                of_patterns: counts.then_some(patterns),
            }
        });
        let subscriptions = subscriptions.or_else(|| unseen_counts(server, session, usage));
        Self {
            info: if sections.is_empty() { None } else { info(server, session, &sections) },
            subscriptions: subscriptions.map(|subscriptions| subscriptions.encode()),
        }
    }
}

fn info(server: &Arc<Server>, session: &mut Session, sections: &[&[u8]]) -> Option<Vec<u8>> {
    let (mut reply, request) = (ReplyBuffer::default(), [&[&b"INFO"[..]], sections].concat());
    let Ok(None) = commands::execute(server, session, ServerCommand::Info, &request, &mut reply) else { return None };
    let reply = reply.into_vec();
    let text = ReplyReader::new(&reply).bulk();
    Some(if reply.starts_with(b"=") { &text["txt:".len()..] } else { text }.to_vec())
}

/// Returns the counts for a script that could take the name PUBLISH from a key. Few do, so the limit is `VERY_FEW`.
/// Beyond it, PUBLISH fails if its reply is certain to be used.
fn unseen_counts(server: &Server, session: &mut Session, usage: &Usage) -> Option<Subscriptions> {
    if !usage.may_count_unseen() || !Level::KNOWN_RECEIVERS.is_in_force() {
        return None;
    }
    let (pubsub, is_local) = (&*server.pubsub, server.redirects(session));
    let kinds = [Subscription::Channel, Subscription::ShardChannel, Subscription::Pattern];
    let counts = kinds.map(|kind| all(pubsub, (kind, is_local), VERY_FEW).unwrap_or_default());
    if !usage.uses_every_count() && counts.iter().any(|it| !it.is_complete) {
        return None;
    }
    session.may_have_published |= counts.iter().any(|it| !it.subscribers.is_empty());
    let [channels, shard_channels, patterns] = counts;
    Some(Subscriptions {
        patterns: patterns.subscribers.len(),
        channels: [channels, shard_channels],
        of_patterns: Some(patterns),
    })
}

/// Returns the subscriber counts of all channels of one kind, if they are within the limits.
fn all(pubsub: &PubSub, (kind, is_local): (Subscription, bool), (max, max_bytes): Limits) -> Option<Channels> {
    let subscribers = pubsub.all_known_subscribers(kind, is_local, max)?;
    (subscribers.keys().map(Vec::len).sum::<usize>() <= max_bytes)
        .then_some(Channels { is_complete: true, subscribers })
}

/// Returns the subscriber counts of a call's keys and arguments, and of the channels predicted for it.
fn named(pubsub: &PubSub, (kind, is_local): (Subscription, bool), values: &[&[u8]], predicted: &[Vec<u8>]) -> Channels {
    let ((max, max_bytes), mut bytes) = (FEW, 0);
    let fits = |name: &&[u8]| {
        let fits = bytes + name.len() <= max_bytes;
        bytes += if fits { name.len() } else { 0 };
        fits
    };
    let names = values.iter().copied().filter(fits).take(max).chain(predicted.iter().map(Vec::as_slice));
    let counted = names.map(|name| (name.to_vec(), pubsub.known_subscribers(kind, is_local, name)));
    Channels { is_complete: false, subscribers: counted.into_map() }
}
