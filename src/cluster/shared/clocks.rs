//! The cluster's time. Nodes compare their clocks, so that one wrong clock does no harm.
//!
//! Every node asks the voters of the metadata now and then. [`clock`](crate::clock) decides what to make of the
//! answers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::ask::{Question, Reply};
use crate::runtime::{self, join_all};
use crate::types::NodeId;

/// The interval between two comparisons. A machine that was paused has the wrong time for up to this long, and should
/// not lead until then.
const PERIOD: Duration = Duration::from_secs(1);
/// How often as long as they have not agreed.
const HURRY: Duration = Duration::from_millis(200);
/// How long an answer may take: half of it is how wrong it may be.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node that nobody answers waits for the others' clocks.
const SILENCE: Duration = Duration::from_secs(3);

/// Asks the others until the node ends.
pub(in crate::cluster) fn follow(node: &Arc<ClusterNode>) {
    runtime::spawn(ask_forever(Arc::downgrade(node)));
}

/// What the nodes say together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// A majority agrees.
    Agreed,
    /// A majority has answered, and does not agree.
    Differ,
    /// Too few have answered.
    Silent,
}

async fn ask_forever(node: Weak<ClusterNode>) {
    let (mut was_wrong, mut differed) = (false, false);
    // Since when there are others to ask, and none answers.
    let mut silent_since = None;
    loop {
        let (verdict, has_others) = match node.upgrade() {
            Some(node) => (ask(&node).await, node.metadata().is_some()),
            None => return,
        };
        if verdict == Verdict::Differ && !differed {
            tracing::warn!(
                "the nodes' wall clocks differ, and no majority agrees: key expiry follows each node's monotonic \
                 clock; fix the wrong clock"
            );
        }
        silent_since = (verdict == Verdict::Silent && has_others).then(|| silent_since.unwrap_or_else(clock::instant));
        clock::set_alone(silent_since.is_some_and(|since| since.elapsed() >= SILENCE));
        let agreed = verdict == Verdict::Agreed;
        differed = verdict == Verdict::Differ || (differed && !agreed);
        if agreed {
            let ahead_ms = -clock::ahead_ms();
            let is_wrong = ahead_ms.abs() > clock::SKEW_MAX_MS;
            if is_wrong && !was_wrong {
                tracing::warn!(ahead_ms, "this machine's wall clock differs from that of the other nodes; ignoring it");
            } else if was_wrong && !is_wrong {
                tracing::warn!("this machine's wall clock agrees with the other nodes again");
            }
            was_wrong = is_wrong;
        }
        tokio::time::sleep(if agreed { PERIOD } else { HURRY }).await;
    }
}

/// Asks all voters of the metadata once. These are all nodes where there are few.
async fn ask(node: &Arc<ClusterNode>) -> Verdict {
    let Some(metadata) = node.metadata() else { return Verdict::Silent };
    clock::ask_others();
    let voters = metadata.group().status().voters;
    let asked = voters.iter().map(|&voter| ask_one(node, voter));
    let asked_us = clock::steady_us();
    let answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    let days: Vec<i64> = answers.iter().map(|&(day, _)| day).collect();
    let clocks: Vec<i64> = answers.iter().filter_map(|&(_, clock)| clock).collect();
    if voters.is_empty() || days.len() <= voters.len() / 2 {
        Verdict::Silent
    } else if clock::take_answers(&days, &clocks, voters.len(), asked_us) {
        Verdict::Agreed
    } else {
        Verdict::Differ
    }
}

/// The offsets of a node's wall clock and of its cluster time from this machine's monotonic clock, in microseconds.
async fn ask_one(node: &ClusterNode, other: NodeId) -> Option<(i64, Option<i64>)> {
    let asked_us = clock::steady_us();
    match tokio::time::timeout(TIMEOUT, node.ask(other, &Question::TimeOfDay)).await {
        Ok(Ok(Reply::TimeOfDay(day, clock))) => reading(asked_us, clock::steady_us(), (day, clock)),
        _ => None,
    }
}

/// What an answer says, by when the question was asked and answered on this machine's steady clock. `None` if that took too
/// long: a process that was stopped meanwhile finds the answer waiting, and its time-out not yet over.
fn reading(asked_us: i64, answered_us: i64, (day, clock): (i64, Option<i64>)) -> Option<(i64, Option<i64>)> {
    let is_in_time = (0..=TIMEOUT.as_micros() as i64).contains(&(answered_us - asked_us));
    // The other looked at its clocks at some time between the two. Where that fits what is known, nothing is to be changed: a slow
    // network makes no clock wrong.
    let ahead = |there: i64, known: Option<i64>| {
        known.map_or(there - asked_us.midpoint(answered_us), |known| known.clamp(there - answered_us, there - asked_us))
    };
    is_in_time.then(|| (ahead(day, clock::agreed_us()), clock.map(|clock| ahead(clock, clock::offset_us()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_took_too_long_says_nothing() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        const SECOND: i64 = 1_000_000;
        let answer = (50 * SECOND, Some(60 * SECOND));
        assert_eq!(reading(SECOND, 2 * SECOND, answer), Some((48_500_000, Some(58_500_000))));
        assert_eq!(reading(SECOND, 12 * SECOND, answer), None, "the process was stopped for ten seconds");
        assert_eq!(reading(2 * SECOND, SECOND, answer), None);
    }
}
