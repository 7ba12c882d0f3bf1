//! The server state that a script may query. The client's node captures it beforehand, and it is logged with the call.

use std::sync::Arc;

use crate::command::ServerCommand;
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::pubsub::{PubSub, Subscription};
use crate::resp::{ReplyBuffer, ReplyReader};
use crate::script::{Channels, Program, Subscriptions};
use crate::server::connection::session::Session;
use crate::server::{Server, commands};

/// Limits on the number of channels of one kind, and on the total length of their names. They apply separately to the
/// channels known to the node and to those among a call's keys and arguments.
const CHANNELS_MAX: usize = 1024;
const CHANNELS_MAX_BYTES: usize = 64 * 1024;
const FEW_CHANNELS: usize = 16;

/// The parts of an invocation that supply a script's INFO and PUBSUB replies.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) info: Option<Vec<u8>>,
    pub(super) subscriptions: Option<Vec<u8>>,
}

impl Observed {
    pub(super) fn of(server: &Arc<Server>, session: &mut Session, program: &Program, request: &[&[u8]]) -> Self {
        if !Level::REDIS_8.is_in_force() {
            return Self::default();
        }
        let (usage, values) = (program.source.usage(), &request[3..]);
        let sections = usage.info_sections(values);
        let counts = usage.may_count_receivers(values) && Level::ALL_CLIENTS.is_in_force();
        let subscriptions = (counts || usage.may_call_pubsub(values)).then(|| {
            // If PUBLISH is named only in the call's arguments, assume that its channel is too, and capture few others.
            let all_max = if usage.may_count_receivers(&[]) || usage.may_call_pubsub(values) {
                CHANNELS_MAX
            } else {
                FEW_CHANNELS
            };
            let is_local = server.redirects(session);
            let of = |kind, all_max| channels(&server.pubsub, (kind, is_local), all_max, values);
            let patterns = of(Subscription::Pattern, CHANNELS_MAX);
            Subscriptions {
                patterns: if patterns.is_complete {
                    patterns.subscribers.len()
                } else {
                    server.pubsub.count(Subscription::Pattern)
                },
                channels: [of(Subscription::Channel, all_max), of(Subscription::ShardChannel, all_max)],
                of_patterns: counts.then_some(patterns),
            }
        });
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

/// Returns the subscriber counts of all channels if these are few. Otherwise returns those of the channels among the
/// script's keys and arguments, plus this node's own channels if these are few.
fn channels(pubsub: &PubSub, (kind, is_local): (Subscription, bool), all_max: usize, values: &[&[u8]]) -> Channels {
    let few = |is_local| {
        let all = pubsub.all_known_subscribers(kind, is_local, all_max)?;
        (all.keys().map(Vec::len).sum::<usize>() <= CHANNELS_MAX_BYTES).then_some(all)
    };
    if let Some(subscribers) = few(is_local) {
        return Channels { is_complete: true, subscribers };
    }
    let mut bytes = 0;
    let fits = |name: &&&[u8]| {
        let fits = bytes + name.len() <= CHANNELS_MAX_BYTES;
        bytes += if fits { name.len() } else { 0 };
        fits
    };
    // Fall back to this node's own channels, so that PUBSUB in a script works as long as those are within the limits.
    let own = few(true);
    let is_complete = own.is_some();
    let passed = values.iter().filter(fits).take(CHANNELS_MAX).map(|name| name.to_vec());
    let counted = passed.chain(own.unwrap_or_default().into_keys()).filter_map(|name| {
        let count = pubsub.known_subscribers(kind, is_local, &name);
        (count > 0 || !is_complete).then_some((name, count))
    });
    Channels { is_complete, subscribers: counted.into_map() }
}
