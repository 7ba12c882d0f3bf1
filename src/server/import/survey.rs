//! Determines whether an import has caught up with its source.
//!
//! A stream does not tell how much of it is outstanding. So the survey polls all masters for their offsets, and waits
//! until the sink has reached them. At that point every write that the source accepted before the poll has been
//! applied.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::source::{Fault, Master, Position, Source, ask, field, masters_in};
use super::status::Phase;
use crate::clock;
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::network::remote::Remote;

const INTERVAL: Duration = Duration::from_millis(200);
/// An import that lags less than this counts as caught up (`Phase::Level`).
const CAUGHT_UP_LAG_MS: i64 = 1000;

/// The end offsets of all streams, and a time just before the masters were polled for them.
struct Goal {
    asked: Instant,
    asked_ms: i64,
    ends: Vec<Position>,
}

impl Goal {
    /// Returns the bytes not yet applied, or `None` if a replication ID differs.
    fn lag_bytes(&self, applied: &[Position]) -> Option<u64> {
        let pairs = self.ends.iter().zip(applied);
        pairs.map(|(end, at)| (end.history == at.history).then(|| end.offset.saturating_sub(at.offset))).sum()
    }
}

/// Keeps the status up to date. Returns once the import has caught up with a poll made after a switchover request.
pub(super) async fn until_switch(
    server: &Server,
    source: &Source,
    masters: &[Master],
    applied: &[watch::Sender<Position>],
) -> Result<(), Fault> {
    let mut remotes: Vec<Option<Remote>> = masters.iter().map(|_| None).collect();
    let mut pending: Option<Goal> = None;
    loop {
        let _ = tokio::time::timeout(INTERVAL, server.import.survey_now.notified()).await;
        let mut newest = Goal { asked: clock::instant(), asked_ms: clock::now().0, ends: Vec::new() };
        let asking: Vec<_> =
            masters.iter().zip(&mut remotes).map(|(one, remote)| end_of(source, one, masters, remote)).collect();
        let mut unreachable = None;
        for answer in join_all(asking).await {
            match answer {
                Ok(end) => newest.ends.push(end),
                Err(Fault::Link(problem)) => unreachable = Some(problem),
                Err(fault) => return Err(fault),
            }
        }
        let applied: Vec<Position> = applied.iter().map(|position| position.borrow().clone()).collect();
        if applied.iter().any(|position| position.history.is_empty()) {
            continue;
        }
        let mut status = server.import.status.lock();
        status.offset = applied.iter().map(|position| position.offset).sum();
        if let Some(problem) = unreachable {
            status.enter(Phase::Behind, problem);
            continue;
        }
        status.lag_bytes = newest.lag_bytes(&applied).unwrap_or(status.lag_bytes);
        for goal in [pending.take(), Some(newest)].into_iter().flatten() {
            match goal.lag_bytes(&applied) {
                Some(0) if status.switchover_requested_at.take_if(|asked| *asked <= goal.asked).is_some() => {
                    return Ok(());
                }
                Some(0) => {
                    status.caught_up_ms = Some(goal.asked_ms);
                    status.problem.clear();
                }
                Some(_) if pending.is_none() => pending = Some(goal),
                Some(_) | None => {}
            }
        }
        let is_level = status.caught_up_ms.is_some_and(|at| clock::now().0 - at < CAUGHT_UP_LAG_MS);
        status.phase = if is_level { Phase::Level } else { Phase::Behind };
    }
}

/// Returns the current end of a master's stream. The connection in `kept` is reused until it fails.
async fn end_of(
    source: &Source,
    master: &Master,
    all: &[Master],
    kept: &mut Option<Remote>,
) -> Result<Position, Fault> {
    let mut remote = match kept.take() {
        Some(remote) => remote,
        None => source.connect(&master.address).await?,
    };
    let info = ask(&mut remote, &["INFO", "replication"]).await?;
    if master.slots.is_some() && masters_in(&ask(&mut remote, &["CLUSTER", "NODES"]).await?, &master.address)? != all {
        return Err(Fault::FullResync("slot ownership changed in the source cluster".to_owned()));
    }
    *kept = Some(remote);
    match (field(&info, "role"), field(&info, "master_replid"), field(&info, "master_repl_offset").map(str::parse)) {
        (Some("master"), Some(history), Some(Ok(offset))) => Ok(Position { history: history.to_owned(), offset }),
        _ => Err(Fault::FullResync(format!("{} is no longer a master", master.address))),
    }
}
