//! Runs the members of a group on a scene, one after the other. Nothing is written.

use std::sync::Arc;

use super::access::{Access, Stop};
use super::execute::{Calls, Results, Scene};
use super::failure::{Failure, KILLED, is_shared_limit};
use super::member::{Answered, Member};
use crate::clock;
use crate::command::{Handler, ServerCommand};
use crate::server::Server;
use crate::shard::Step;
use crate::shard::locks::WatchedKeys;
use crate::types::{Slot, SlotSet};

/// No further member begins after this part of `cross-shard-max-ms`.
const TIME_SHARE: u32 = 4;

/// A run that has come to its end.
pub(super) struct Ran {
    /// For the first members, one at least. The others have not run.
    pub(super) answers: Vec<Answered>,
    pub(super) results: Results,
    pub(super) access: Access,
}

/// `watched` has the keys that each member watches, or `None` if one has changed. With `locked`, the run fails if it uses other
/// slots.
pub(super) async fn run(
    server: &Arc<Server>,
    access: Access,
    members: &[Member],
    watched: &[Option<WatchedKeys>],
    locked: Option<&SlotSet>,
) -> Result<Ran, Failure> {
    let last_begin = clock::instant() + server.cross_shard_limits().0 / TIME_SHARE;
    let mut scene = Scene::new(Arc::clone(server), access);
    let (mut answers, mut stop) = (Vec::new(), None);
    for (member, keys) in members.iter().zip(watched) {
        let begun = clock::instant();
        // Only the commit shows which watched keys a flush or a swap changes.
        if !answers.is_empty() && (begun >= last_begin || scene.has_replaced_databases) {
            break;
        }
        let holds = keys.as_ref().is_some_and(|keys| !keys.iter().any(|(db, key)| scene.has_changed(*db, key)));
        scene.set_seed(member.seed);
        let reply = if holds { scene.run(&member.request, member.client).await } else { Ok(member.nil()) };
        match reply {
            Ok(reply) => answers.push(Answered { reply, took: begun.elapsed() }),
            Err(why) => {
                stop = Some(why);
                break;
            }
        }
    }
    let (mut access, results) = scene.finish();
    if let Some(failure) = access.take_failure() {
        return Err(failure);
    }
    let mut used = access.take_usage();
    used.slots.extend(results.writes.iter().map(|(slot, _)| *slot));
    let is_unlocked = |slot: &Slot| locked.is_some_and(|locked| !locked.contains(*slot));
    let unlocked: Vec<Slot> = used.slots.into_iter().filter(is_unlocked).collect();
    match stop {
        // Other errors may come from keys that have changed during the run, because their slots are not locked.
        Some(Stop::Failed(text)) if unlocked.is_empty() || text == KILLED || is_shared_limit(&text) => {
            Err(Failure::Stopped(answers.len(), text))
        }
        Some(Stop::Retry) if unlocked.is_empty() => Err(Failure::Void),
        Some(Stop::NeedsLocks) if used.is_all || unlocked.is_empty() => Err(Failure::Strayed(None)),
        _ if !unlocked.is_empty() => Err(Failure::Strayed(Some(unlocked))),
        _ => Ok(Ran { answers, results, access }),
    }
}

/// Reports the commands of the scripts of a run that has taken effect, and sends their messages.
pub(super) fn conclude(server: &Server, calls: &Calls, messages: &[Step]) {
    calls.report(server);
    for Step { spec, args, .. } in messages {
        let [_, channel, message] = &args[..] else { continue };
        if matches!(spec.handler, Handler::Server(ServerCommand::Spublish)) {
            server.pubsub.publish_sharded(channel, message);
        } else {
            server.pubsub.publish(channel, message);
        }
    }
}
