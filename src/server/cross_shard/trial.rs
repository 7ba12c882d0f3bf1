//! Dry-runs the requests (*members*) of a group, one after the other. Nothing is written.

use std::sync::Arc;
use std::time::Duration;

use super::access::{Access, Stop};
use super::execute::{Results, TrialExecutor};
use super::failure::Failure;
use super::member::{Answered, Member};
use super::refusal::Refusal;
use super::turns::TURN;
use crate::clock;
use crate::ordered::IntoTree;
use crate::server::Server;
use crate::shard::locks::WatchedKeys;
use crate::types::Slot;

/// A run starts no further member after 1/`TIME_SHARE` of the time that it takes a transaction to become overdue.
const TIME_SHARE: u32 = 8;

pub(super) struct Ran {
    /// The replies of the leading members, at least one. The remaining members have not run.
    pub(super) answers: Vec<Answered>,
    pub(super) results: Results,
}

/// Runs the members once. `watched` has the keys that each member watches, or `None` if one of them has changed. If
/// `is_checked`, the run fails when it uses slots that are not locked. The members from position `first_limited`
/// on are stopped once they have had their [turn](super::turns).
pub(super) async fn run(
    server: &Arc<Server>,
    mut access: Access,
    members: &[Member],
    watched: &[Option<WatchedKeys>],
    is_checked: bool,
    first_limited: usize,
) -> (Access, Result<Ran, Failure>) {
    let last_begin = clock::instant() + server.counters.cross_shard.overdue_after() / TIME_SHARE;
    let methods = |access: &Access| (access.hints.needs_overlay, access.hints.copies_documents);
    let (mut members_max, methods_before) = (access.hints.members_max, methods(&access));
    let mut spent = std::mem::take(&mut access.hints.spent);
    spent.resize(members.len(), Duration::ZERO);
    let mut executor =
        TrialExecutor::new(Arc::clone(server), access, watched.iter().flatten().flatten().cloned().into_set());
    let (mut answers, mut stop) = (Vec::new(), None);
    for (member, keys) in members.iter().zip(watched).take(members_max.unwrap_or(usize::MAX)) {
        let begun = clock::instant();
        // Only the commit shows which watched keys a flush or a swap changes, so no member runs after one.
        if !answers.is_empty() && (begun >= last_begin || executor.has_replaced_databases) {
            members_max = Some(answers.len());
            break;
        }
        let holds = keys.as_ref().is_some_and(|keys| keys.iter().all(|key| executor.is_unchanged(key)));
        let position = answers.len();
        executor.turn = (position >= first_limited).then(|| (position, begun + TURN.saturating_sub(spent[position])));
        let reply =
            if holds { executor.run(member, (members.len() > 1).then_some(position)).await } else { Ok(member.nil()) };
        let took = begun.elapsed();
        spent[position] += took.saturating_sub(executor.excused());
        match reply {
            Ok(reply) => answers.push(Answered { reply, took }),
            Err(why) => {
                stop = Some(why);
                break;
            }
        }
    }
    let (mut access, results) = executor.finish();
    let stop = stop.or(access.check_predictions().await.err());
    (access.hints.members_max, access.hints.spent) = (members_max, spent);
    if let Some(failure) = access.take_failure() {
        return (access, Err(failure));
    }
    results.writes.iter().for_each(|&(slot, _)| access.note_slot(slot));
    let used = access.take_usage();
    let unlocked: Vec<Slot> = used.unlocked.into_iter().filter(|_| is_checked).collect();
    let is_void = access.hints.predictions.is_wrong() || methods(&access) != methods_before;
    let ran = match stop {
        // An error is final only in these cases. Otherwise it may be due to an unlocked key or a wrong prediction.
        Some(Stop::Failed(why))
            if why == Refusal::Killed || (!is_void && (unlocked.is_empty() || why.is_shared_limit())) =>
        {
            Err(Failure::Stopped(answers.len(), why))
        }
        Some(Stop::NeedsLocks) if used.is_all || unlocked.is_empty() => Err(Failure::NeedsMoreLocks(None)),
        _ if is_void || !unlocked.is_empty() => Err(Failure::NeedsMoreLocks(Some(unlocked))),
        Some(Stop::NeedsMigration(apart)) => Err(Failure::NeedsMigration(answers.len(), apart)),
        Some(_) => Err(Failure::Void),
        None => Ok(Ran { answers, results }),
    };
    (access, ran)
}
