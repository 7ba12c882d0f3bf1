//! The cluster's time. Nodes compare their clocks, so that one wrong clock does no harm.
//!
//! Every node periodically polls the voters of the metadata group, and [`clock`] evaluates the responses.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::ask::{Question, Reply};
use crate::runtime::{self, join_all};
use crate::types::NodeId;

/// The interval between polls. After a virtual machine resumes from a pause, its time may be wrong until the next poll.
const PERIOD: Duration = Duration::from_secs(1);
/// The interval after a poll in which no majority agreed.
const PERIOD_UNTIL_AGREED: Duration = Duration::from_millis(200);
/// The response timeout. It also bounds the error of a measured clock offset.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node waits for a majority to respond before it falls back to its own clock, if no time was agreed yet.
const SILENCE: Duration = Duration::from_secs(3);

pub(in crate::cluster) fn follow(node: &Arc<ClusterNode>) {
    runtime::spawn(ask_forever(Arc::downgrade(node)));
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Agreed,
    /// A majority has responded, but does not agree.
    Differ,
    /// Too few voters have responded.
    Silent,
}

async fn ask_forever(node: Weak<ClusterNode>) {
    let (mut was_wrong, mut differed) = (false, false);
    // Since when there have been other nodes to poll, but too few responses.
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
            let ahead_ms = clock::own_error_ms();
            let is_wrong = ahead_ms.abs() > clock::SKEW_MAX_MS;
            if is_wrong && !was_wrong {
                tracing::warn!(ahead_ms, "this machine's wall clock differs from that of the other nodes; ignoring it");
            } else if was_wrong && !is_wrong {
                tracing::warn!("this machine's wall clock agrees with the other nodes again");
            }
            was_wrong = is_wrong;
        }
        tokio::time::sleep(if agreed { PERIOD } else { PERIOD_UNTIL_AGREED }).await;
    }
}

/// Polls all voters of the metadata group once. In a small cluster, that is every node.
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

/// Returns the offsets of a node's wall clock and cluster time from this machine's monotonic clock, in microseconds.
async fn ask_one(node: &ClusterNode, other: NodeId) -> Option<(i64, Option<i64>)> {
    let asked_us = clock::steady_us();
    match tokio::time::timeout(TIMEOUT, node.ask(other, &Question::TimeOfDay)).await {
        Ok(Ok(Reply::TimeOfDay(day, clock))) => reading(asked_us, clock::steady_us(), (day, clock)),
        _ => None,
    }
}

/// Converts a response to offsets, given when the request was sent and answered on this machine's monotonic clock.
/// `None` if it took too long: a process that was suspended can see the response before its timeout fires.
fn reading(asked_us: i64, answered_us: i64, (day, clock): (i64, Option<i64>)) -> Option<(i64, Option<i64>)> {
    let is_in_time = (0..=TIMEOUT.as_micros() as i64).contains(&(answered_us - asked_us));
    // The peer read its clocks at some point between the two times. Keep the known offset if it is consistent with
    // that, so that a slow network does not skew the clock.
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
