//! Decides whether another node's failure may have lost messages for this node's subscribers.
//!
//! A failed leader may not have sent the keyspace notifications of its last writes. Messages are confirmed before their
//! publisher gets its reply (`confirming`), so a sudden failure loses none. But a node that publishes, stalls and
//! then crashes may have stopped waiting for confirmations.

use std::time::Duration;

use super::confirming::CONFIRM_TIMEOUT;
use crate::pubsub::{Gap, Missed};

/// The pause between two observations. A busy or suspended process pauses for longer.
pub(super) const ROUND: Duration = Duration::from_millis(500);
/// A node has failed once it is down in this many consecutive rounds. Any node may seem down for a moment after this
/// process was suspended.
const DOWN_ROUNDS: u32 = 3;
/// The number of rounds for which a former leader may still hold notifications, and in which a node may reconnect.
const RETRY_ROUNDS: u32 = 20;
/// A silence of `CONFIRM_TIMEOUT` is observed for longer than this: it may have begun a round before it was noticed.
const STALL_MIN: Duration = CONFIRM_TIMEOUT.saturating_sub(ROUND);
/// A node counts as a publisher for this many rounds after its last message.
const PUBLISHER_ROUNDS: u32 = 2 * RETRY_ROUNDS;

/// The state of a node in one round of `gaps::watch`.
#[derive(Clone, Copy, Default)]
pub(super) struct Observation {
    /// The time since the previous round.
    pub(super) elapsed: Duration,
    pub(super) is_down: bool,
    /// The node leads a shard, or publishes notifications without leading one.
    pub(super) notifies: bool,
    /// The bytes received on the node's open connections. `None` once the node has closed them all, which a machine
    /// that loses its power or network does not do.
    pub(super) bytes_in: Option<u64>,
    /// These five are fields of `pubsub::senders::Sender`.
    pub(super) chunks: u64,
    pub(super) messages: u64,
    pub(super) crashes: u64,
    pub(super) crash_gap: Option<Gap>,
    pub(super) has_left: bool,
}

#[derive(Default)]
pub(super) struct Failures {
    last: Observation,
    down_rounds: u32,
    silent_rounds: u32,
    /// The time since the last round in which bytes had arrived.
    silence: Duration,
    /// Counts down from the last round in which the node could publish notifications.
    notifying_rounds: u32,
    /// Counts down from the last round in which a message arrived.
    publishing_rounds: u32,
    /// The node closed its connections after a stall: what was missed unless its process returns, and the rounds since.
    stall: Option<(Gap, u32)>,
}

impl Failures {
    pub(super) fn has_failed(&self) -> bool {
        self.down_rounds >= DOWN_ROUNDS
    }

    /// Returns the gap that a round reveals, if any.
    pub(super) fn observe(&mut self, now: Observation) -> Option<Gap> {
        let last = std::mem::replace(&mut self.last, now);
        // A node that restarts quickly is never seen to have failed.
        let restart = now.crash_gap.filter(|_| now.crashes > last.crashes && !self.has_failed());
        self.down_rounds = if now.is_down && !now.has_left { self.down_rounds.saturating_add(1) } else { 0 };
        // A leader that only this node cannot reach keeps publishing until it is replaced.
        let is_replaced = self.has_failed() && last.notifies && !now.notifies;
        let failure = (self.down_rounds == DOWN_ROUNDS || is_replaced).then(|| Gap::until_now(Missed::Events));
        let events = failure.or(restart).filter(|_| self.notifying_rounds > 0);
        self.notifying_rounds = if now.notifies { RETRY_ROUNDS } else { self.notifying_rounds.saturating_sub(1) };
        self.after_stall(last, now).or(events)
    }

    fn after_stall(&mut self, last: Observation, now: Observation) -> Option<Gap> {
        self.publishing_rounds =
            if now.messages == last.messages { self.publishing_rounds.saturating_sub(1) } else { PUBLISHER_ROUNDS };
        let has_crashed = now.crashes > last.crashes;
        let has_closed = has_crashed || (now.bytes_in.is_none() && !now.has_left);
        let silence = self.silence + now.elapsed;
        // After a longer silence, the machine itself has more likely failed, and its connections have only timed out.
        let has_stalled = last.bytes_in.is_some() && silence > STALL_MIN && self.silent_rounds <= RETRY_ROUNDS;
        if has_closed && has_stalled && self.publishing_rounds > 0 {
            self.stall = Some((Gap::until_now(Missed::Messages), 0));
        }
        let is_silent = now.bytes_in.is_some() && now.bytes_in == last.bytes_in;
        (self.silent_rounds, self.silence) =
            if is_silent { (self.silent_rounds.saturating_add(1), silence) } else { (0, Duration::ZERO) };
        let (gap, rounds) = self.stall.take()?;
        if has_crashed || rounds == RETRY_ROUNDS {
            return Some(gap);
        }
        // A process that returns sends its queued messages, or reports the gap itself.
        self.stall = (now.chunks == last.chunks).then_some((gap, rounds + 1));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one round for each letter: `u`p, `p`ublishing, `s`ilent, silent and `d`own, `c`losed, `r`estarted, or has `l`eft.
    /// A round in upper case comes a second late.
    fn missed(is_leader: bool, rounds: &str) -> Vec<Missed> {
        let (mut failures, mut now) = (Failures::default(), Observation::default());
        let gaps = rounds.chars().filter_map(|round| {
            now.elapsed = if round.is_uppercase() { 3 * ROUND } else { ROUND };
            let round = round.to_ascii_lowercase();
            let is_up = matches!(round, 'u' | 'p' | 'r');
            now.messages += u64::from(round == 'p');
            now.chunks += u64::from(is_up);
            now.crashes += u64::from(round == 'r');
            now.crash_gap = (now.crashes > 0).then(|| Gap::until_now(Missed::Events));
            now.bytes_in = (!matches!(round, 'c' | 'l')).then_some(now.chunks);
            (now.is_down, now.has_left) = (matches!(round, 'd' | 'c' | 'l'), round == 'l');
            now.notifies = is_leader && is_up;
            failures.observe(now)
        });
        gaps.map(Gap::missed).collect()
    }

    #[test]
    fn only_a_crash_after_a_stall_concerns_the_subscribers_of_messages() {
        let (closed, down) = ("c".repeat(30), "d".repeat(30));
        for (is_leader, rounds, wanted) in [
            (false, format!("uus{closed}r"), &[][..]),
            (true, format!("uus{closed}r"), &[Missed::Events]),
            (true, "uucccru".to_owned(), &[Missed::Events]),
            (true, "uucru".to_owned(), &[Missed::Events]),
            (true, "uullllu".to_owned(), &[]),
            (true, "uussdu".to_owned(), &[]),
            (true, format!("upsss{down}{closed}r"), &[Missed::Events]),
            (false, format!("upsssscc{}", "u".repeat(30)), &[]),
            (false, format!("upsss{closed}"), &[Missed::Messages]),
            (false, "upsssr".to_owned(), &[Missed::Messages]),
            (false, format!("upS{closed}"), &[Missed::Messages]),
            (false, format!("upsC{closed}"), &[Missed::Messages]),
            (false, format!("ups{closed}"), &[]),
            (false, format!("upcC{closed}"), &[]),
            (false, format!("uusss{closed}"), &[]),
            (false, format!("p{}sss{closed}", "u".repeat(50)), &[]),
        ] {
            assert_eq!(missed(is_leader, &rounds), wanted, "{rounds}");
        }
    }
}
