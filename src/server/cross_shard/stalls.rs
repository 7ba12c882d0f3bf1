//! A *stall* is the wait, without locks, of a pipeline of single-slot requests for a shard that has not responded.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use super::failure::UNDECIDED;
use super::routes::{Routes, patient};
use crate::cluster::node::errors::NO_LEADER;
use crate::limits::FORGET_COMMIT_AFTER;
use crate::shard::locks::{Answer, Basis, Call, Response, Steps, TransactionId, confirmed_abort, is_aborted};
use crate::types::{ShardId, UnixMs};
use crate::{clock, runtime};

/// How long a pipeline's first attempt keeps its locks for a shard that lags behind the others.
const LAG_MAX: Duration = Duration::from_millis(250);
/// After this many stalls, `lag_max` stops doubling, and a missing leader alone no longer starts another stall.
pub(super) const STALLS_MAX: u8 = 8;
/// The minimum time to search for a leader, even past the pipeline's deadline. The leader may only have been slow.
const SEARCH_MIN: Duration = Duration::from_secs(2);
/// How long to search for a leader that can confirm an abort. Covers a four-second outage plus an election.
const SEARCH_MAX: Duration = Duration::from_secs(6);

/// Resolves to `Ok` when a shard's commands may be retried, or else to their error.
pub(super) type Stall = Shared<BoxFuture<'static, Result<(), &'static str>>>;

/// Returns the lag that an attempt tolerates. It doubles with each stall, so that a slow shard is still served.
pub(super) fn lag_max(stalls: u8) -> Duration {
    LAG_MAX * (1 << stalls.min(STALLS_MAX))
}

/// Waits until a shard has a responsive leader.
pub(super) fn probe(routes: Routes, shard: ShardId, deadline: Instant) -> Stall {
    let call = Call::Holds { watches: Vec::new(), time: UnixMs::default() };
    ask(routes, (shard, call), deadline.max(clock::instant() + SEARCH_MIN), |response| match response {
        Response::NotLeader(_) | Response::Unknown => Err(NO_LEADER),
        _ => Ok(()),
    })
}

/// Aborts a transaction on a shard, and waits until the shard confirms that it executed nothing. `begun` is when the
/// attempt started.
pub(super) fn abort(routes: Routes, id: TransactionId, (shard, basis): (ShardId, Basis), begun: Instant) -> Stall {
    let call = Call::Steps(Steps { steps: confirmed_abort(id, basis).into(), ..Steps::default() });
    ask(routes, (shard, call), clock::instant() + SEARCH_MAX, move |response| {
        if is_aborted(vote_of(&response, begun)) { Ok(()) } else { Err(UNDECIDED) }
    })
}

/// Returns the vote in a response to `Settle` or `Withdraw`. `Forgotten` counts as `No` if the attempt is recent,
/// because no shard can have forgotten its commit yet.
pub(super) fn vote_of(response: &Response, begun: Instant) -> Option<Answer> {
    let is_recent = begun.elapsed() < FORGET_COMMIT_AFTER;
    response.vote().map(|vote| if vote == Answer::Forgotten && is_recent { Answer::No } else { vote })
}

/// Starts the call in a task, so it continues even if the stall is not awaited.
fn ask(
    routes: Routes,
    call: (ShardId, Call),
    search_until: Instant,
    judge: impl FnOnce(Response) -> Result<(), &'static str> + Send + 'static,
) -> Stall {
    let patience = patient(search_until);
    let asking = runtime::spawn(async move { judge(routes.call_all(vec![call], patience, None).await.remove(0).1) });
    asking.map(|judged| judged.unwrap_or(Err(UNDECIDED))).boxed().shared()
}
