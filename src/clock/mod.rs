//! The time that expiry goes by, and the one place that asks the machine for the time of day.
//!
//! # Why not the time of day
//! It jumps: an operator sets it, NTP corrects it, a virtual machine is moved. Keys would expire early, all at once, or not
//! at all, and since log entries carry their time, on every replica and after every restart.
//!
//! # What [`now`] is
//! A clock that goes on with the machine's steady one, which counts from its start and also while it sleeps. It begins with
//! the time of day, and is then pulled towards it: by [`LEAP_MAX_MS`] at once at the most, and beyond that by a tenth of
//! the time that passes. So a lifetime is right within a second and a tenth of it, whatever the time of day does, and a
//! correction of some milliseconds is followed at once. After a correction by an hour, instants (EXAT) are right ten hours
//! later. The next process on the same boot of the machine goes on with the same clock (`clock_file`): keys carry its times.
//! Two things are followed at once:
//! - a time of day that is set in the first minutes after the machine's start (`SETTLES_WITHIN`): machines without a
//!   battery begin with a wrong one, and NTP corrects it then;
//! - what passed while the process was down.
//!
//! After a start of the machine it begins with the time of day again. So does a process that finds it wrong by more than
//! [`RESUME_MAX_MS`], which no pull would mend soon.
//!
//! # In a cluster
//! the nodes ask each other for the time of day (`cluster::shared::clocks`), and each goes by what a majority of them
//! agrees on, within [`SKEW_MAX_MS`], instead of its own. Until that is known, which takes a round at the start, a shard's time
//! goes on from its last entry at the pace of the steady clock, and new leaders wait a little before they write. If nobody answers, each
//! node goes by its own clock after all. Where the times of day of no majority agree, what a majority has
//! gone by so far counts. So of two nodes the one whose time of day jumps is not followed. If the two differ from the start of
//! their machines on, nobody can know which is right: shards go on from their last entries, so that lifetimes are right, and the
//! log asks for somebody to set the wrong clock.
//!
//! They also tell each other what they go by. A node whose clock differs from that of a majority by more than [`SKEW_MAX_MS`]
//! takes theirs at once: it was held, as virtual machines are, and the steady clock with it. So a change of leader
//! moves no lifetime by more than that, once the nodes have asked each other again.
//!
//! # Where entries come from the future
//! The time of a shard never goes back by itself: it stands still where the last entry is ahead of [`now`], and a new leader
//! writes nothing before it has applied what earlier ones wrote (`proposer`). That is over
//! soon, unless an entry was written with a wrong clock before this one could know, at the start of a machine for instance.
//! If it is ahead by more than [`SKEW_MAX_MS`], and the other nodes say so too, the leader lets it go back, by an entry that first removes all
//! keys whose time had come, so that nothing returns that was gone (`proposer`). What was given a lifetime meanwhile lives
//! longer by the difference, as in Redis.

pub mod file;
#[allow(unsafe_code, reason = "reads the time-stamp counter; see the module")]
mod tick;

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

use crate::types::UnixMs;
pub use tick::Tick;

/// The most by which a jump of the time of day moves the clock at once, in milliseconds.
pub const LEAP_MAX_MS: i64 = 1_000;
/// Beyond that, the clock is pulled by one in so many of the time that passes.
pub const PULL_DIVISOR: i64 = 10;
/// Clocks that differ by no more than this agree, in milliseconds.
pub const SKEW_MAX_MS: i64 = 2_000;
/// A process goes on with the clock of the one before if that differs from the time of day by no more than this.
pub const RESUME_MAX_MS: i64 = 24 * 3_600_000;
/// Until so long after the machine's start its time of day may be wrong.
const SETTLES_WITHIN: Duration = Duration::from_secs(600);
/// Shorter periods are not worth a look.
const PULL_PERIOD_US: i64 = 10_000;

/// There is nothing yet.
const UNSET: i64 = i64::MIN;
/// The nodes of the cluster have not agreed yet.
const DISPUTED: i64 = i64::MIN + 1;

/// What is added to the steady clock, in microseconds.
static OFFSET_US: AtomicI64 = AtomicI64::new(UNSET);
/// The clock does not go back behind this, in microseconds, after it was pulled back a little: it stands still until it has
/// caught up, so that nobody finds a key that somebody has found expired.
static FLOOR_US: AtomicI64 = AtomicI64::new(i64::MIN);
/// What the nodes of the cluster agree that it should be.
static AGREED_US: AtomicI64 = AtomicI64::new(UNSET);
/// The offset is that of the process before.
static IS_RESUMED: AtomicBool = AtomicBool::new(false);
/// No other node has answered for a while.
static IS_ALONE: AtomicBool = AtomicBool::new(false);
/// When the nodes were asked that agreed last, on the steady clock.
static CONFIRMED_US: AtomicI64 = AtomicI64::new(i64::MIN);
/// For how long the machine is said to have been held, in microseconds.
static HELD_US: AtomicI64 = AtomicI64::new(0);
static PULL: Mutex<Pull> = Mutex::new(Pull { last_us: 0, credit_us: LEAP_MAX_MS * 1_000 });
/// How wrong the machine's time of day is said to be, in milliseconds.
static PRETENDED_MS: AtomicI64 = AtomicI64::new(0);
/// The machine's clocks have been set for long: tests say so when they begin to make them wrong.
static IS_SETTLED: AtomicBool = AtomicBool::new(false);

/// From now on the machine's time of day is so much ahead of what it would be, or behind: a fault for tests.
pub fn set_offset_ms(offset_ms: i64) {
    IS_SETTLED.store(true, Ordering::Relaxed);
    PRETENDED_MS.store(offset_ms, Ordering::Relaxed);
}

/// From now on it is as if the machine had been held for so long, and had not noticed: a fault for tests.
pub fn pretend_hold(ms: i64) {
    let mut pull = PULL.lock();
    pull.last_us -= ms * 1_000;
    CONFIRMED_US.store(i64::MIN, Ordering::Relaxed);
    HELD_US.fetch_add(ms * 1_000, Ordering::Relaxed);
}

/// As if the process had just started: for tests.
pub fn begin_anew() {
    IS_RESUMED.store(false, Ordering::Relaxed);
    AGREED_US.store(UNSET, Ordering::Relaxed);
    OFFSET_US.store(UNSET, Ordering::Relaxed);
    FLOOR_US.store(i64::MIN, Ordering::Relaxed);
    IS_ALONE.store(false, Ordering::Relaxed);
}

/// The time that expiry goes by, in milliseconds.
#[inline]
pub fn now() -> UnixMs {
    let offset = OFFSET_US.load(Ordering::Relaxed);
    let offset = if offset == UNSET { begin() } else { offset };
    let floor = FLOOR_US.load(Ordering::Relaxed);
    UnixMs((steady_us() + offset).max(floor).div_euclid(1_000))
}

#[cold]
fn begin() -> i64 {
    let offset = time_of_day_us() - steady_us();
    match OFFSET_US.compare_exchange(UNSET, offset, Ordering::Relaxed, Ordering::Relaxed) {
        Ok(_) => offset,
        Err(other) => other,
    }
}

/// What is added to the steady clock, in microseconds: for the next process on the same boot of the machine.
pub fn offset_us() -> Option<i64> {
    Some(OFFSET_US.load(Ordering::Relaxed)).filter(|&offset| offset != UNSET)
}

/// What should be added to it, as the nodes of the cluster agree.
pub fn agreed_us() -> Option<i64> {
    Some(AGREED_US.load(Ordering::Relaxed)).filter(|&agreed| agreed != UNSET && agreed != DISPUTED)
}

/// Goes on with the clock of the process before. To be called before anybody asks for the time.
pub fn resume(offset_us: i64) {
    let gap_us = (time_of_day_us() - steady_us()).saturating_sub(offset_us);
    if gap_us.saturating_abs() <= RESUME_MAX_MS * 1_000 {
        OFFSET_US.store(offset_us, Ordering::Relaxed);
        IS_RESUMED.store(true, Ordering::Relaxed);
    }
}

/// The time that this node of a cluster goes by, in microseconds, if that is more than what its machine says.
pub fn cluster_time_us() -> Option<i64> {
    let has_agreed = !matches!(AGREED_US.load(Ordering::Relaxed), UNSET | DISPUTED);
    let offset = offset_us().filter(|_| has_agreed || IS_RESUMED.load(Ordering::Relaxed))?;
    Some(steady_us() + offset)
}

/// How far the time that expiry goes by is ahead of the machine's time of day, in milliseconds.
pub fn ahead_ms() -> i64 {
    now().0 - time_of_day_us().div_euclid(1_000)
}

/// Pulls the clock to where it should be. To be called some times a second, by whom does not matter.
pub fn pull() {
    let Some(mut pull) = PULL.try_lock() else { return };
    let steady = steady_us();
    let offset = match OFFSET_US.load(Ordering::Relaxed) {
        UNSET => begin(),
        known => known,
    };
    let Some(target) = target_us(steady) else { return };
    let step = pull.step(steady, target - offset, is_settled());
    if step != 0 {
        let is_small = step.saturating_abs() <= LEAP_MAX_MS * 1_000;
        let floor = if is_small { FLOOR_US.load(Ordering::Relaxed).max(steady + offset) } else { i64::MIN };
        FLOOR_US.store(floor, Ordering::Relaxed);
        OFFSET_US.store(offset + step, Ordering::Relaxed);
    }
}

/// Whether the machine has run for so long that its time of day has been set.
pub fn is_settled() -> bool {
    IS_SETTLED.load(Ordering::Relaxed) || steady_us() > SETTLES_WITHIN.as_micros() as i64
}

/// What should be added to the steady clock; `None` while that is not known.
fn target_us(steady_us: i64) -> Option<i64> {
    match AGREED_US.load(Ordering::Relaxed) {
        UNSET => Some(time_of_day_us() - steady_us),
        DISPUTED => IS_ALONE.load(Ordering::Relaxed).then(|| time_of_day_us() - steady_us),
        agreed => Some(agreed),
    }
}

/// How long it takes until the clock is where it should be, if nothing else happens, in seconds. An instant at which a key
/// expires is missed by no more than a tenth of that.
pub fn settles_in_s() -> i64 {
    let gap_us = target_us(steady_us()).zip(offset_us()).map_or(0, |(target, offset)| target.saturating_sub(offset));
    (gap_us.saturating_abs() / 1_000 - LEAP_MAX_MS).max(0) * PULL_DIVISOR / 1_000
}

/// Whether the machine goes by its own time of day: there are no others to ask.
pub fn is_own() -> bool {
    AGREED_US.load(Ordering::Relaxed) == UNSET
}

/// Whose time of day this machine goes by, in a word for INFO.
pub fn source() -> &'static str {
    match AGREED_US.load(Ordering::Relaxed) {
        UNSET => "machine",
        DISPUTED => "disputed",
        _ => "cluster",
    }
}

/// What a clock may be moved by.
struct Pull {
    /// When it was last looked at, on the steady clock.
    last_us: i64,
    /// What it may be moved by at once.
    credit_us: i64,
}

impl Pull {
    fn step(&mut self, steady_us: i64, gap_us: i64, is_settled: bool) -> i64 {
        let passed = steady_us - self.last_us;
        if passed < PULL_PERIOD_US {
            return 0;
        }
        self.last_us = steady_us;
        self.credit_us = (self.credit_us + passed / PULL_DIVISOR).min(LEAP_MAX_MS * 1_000);
        if !is_settled {
            return gap_us;
        }
        let step = gap_us.clamp(-self.credit_us, self.credit_us);
        self.credit_us -= step.abs();
        step
    }
}

/// The machine is one of a cluster: from now on its own time of day counts no more than that of any other node.
pub fn ask_others() {
    let _ = AGREED_US.compare_exchange(UNSET, DISPUTED, Ordering::Relaxed, Ordering::Relaxed);
}

/// Whether the time is known: there are no others to ask, or they have answered once.
#[inline]
pub fn is_known() -> bool {
    AGREED_US.load(Ordering::Relaxed) != DISPUTED
}

/// Whether nobody answers, and has not for a while. Then this machine's clock counts after all: a shard whose time went on from its
/// last entry would leave out how long the process was down, and everything that is written meanwhile would expire by as much too
/// early.
pub fn set_alone(is_alone: bool) {
    IS_ALONE.store(is_alone, Ordering::Relaxed);
}

/// Whether new entries may have their time: it is known, or nobody will say more soon.
pub fn is_settled_on() -> bool {
    is_known() || IS_ALONE.load(Ordering::Relaxed)
}

/// The time of a shard whose last entry was applied some milliseconds ago, while `now` may be wrong. Not after `now` if that can
/// be helped, so that it does not go back when `now` turns out to be right.
pub fn go_on(applied: UnixMs, passed_ms: i64, now: UnixMs) -> UnixMs {
    let at_its_pace = UnixMs(applied.0.saturating_add(passed_ms.max(0)));
    let is_possible = (0..=RESUME_MAX_MS).contains(&(now.0 - applied.0));
    if applied.0 == 0 || (is_possible && IS_ALONE.load(Ordering::Relaxed)) {
        now
    } else if now.0 < applied.0 - SKEW_MAX_MS {
        // It is certainly not right.
        at_its_pace
    } else {
        now.min(at_its_pace).max(applied)
    }
}

/// Whether the time is still held for right after that point of the steady clock: there are no others to ask, or they were
/// asked since.
pub fn is_confirmed_since(steady_us: i64) -> bool {
    AGREED_US.load(Ordering::Relaxed) == UNSET || CONFIRMED_US.load(Ordering::Relaxed) > steady_us
}

/// Takes what the nodes of the cluster say: for each that answered, by how much its time of day is ahead of this machine's
/// steady clock, in microseconds, and the same for the time that it goes by, if it knows. `nodes` is how many were asked,
/// and `asked_us` when. Answers whether a majority agrees.
pub fn take_answers(days: &[i64], clocks: &[i64], nodes: usize, asked_us: i64) -> bool {
    // Nobody pulls meanwhile.
    let _pull = PULL.lock();
    let clock = agree(clocks, nodes);
    let Some(agreed) = agree(days, nodes).or(clock) else { return false };
    let is_first = AGREED_US.load(Ordering::Relaxed) == DISPUTED;
    let (before, clock) = (OFFSET_US.load(Ordering::Relaxed), clock.or(is_first.then_some(agreed)));
    if let Some(clock) = clock
        && (is_first || clock.saturating_sub(before).saturating_abs() > SKEW_MAX_MS * 1_000)
    {
        FLOOR_US.store(i64::MIN, Ordering::Relaxed);
        OFFSET_US.store(clock, Ordering::Relaxed);
    }
    AGREED_US.store(agreed, Ordering::Relaxed);
    CONFIRMED_US.store(asked_us, Ordering::Relaxed);
    true
}

/// The middle of the clocks of a majority that are close together.
fn agree(answers: &[i64], nodes: usize) -> Option<i64> {
    let majority = nodes / 2 + 1;
    let mut sorted = answers.to_vec();
    sorted.sort_unstable();
    let groups = sorted.windows(majority.max(1));
    let closest = groups.min_by_key(|group| group[group.len() - 1] - group[0])?;
    let spread = closest[closest.len() - 1] - closest[0];
    (spread <= SKEW_MAX_MS * 1_000).then(|| closest[closest.len() / 2])
}

/// Microseconds since the machine was started, those in which it slept included.
pub fn steady_us() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1_000_000 + time.tv_nsec / 1_000 - HELD_US.load(Ordering::Relaxed)
}

/// The machine's time of day in microseconds, as wrong as tests may have made it.
pub fn time_of_day_us() -> i64 {
    now_micros().saturating_add(PRETENDED_MS.load(Ordering::Relaxed).saturating_mul(1_000))
}

/// The machine's time of day in microseconds.
#[expect(clippy::disallowed_methods, reason = "this is the one place that reads the clock")]
pub fn now_micros() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_micros()).unwrap_or(i64::MAX)
}

/// A point of the monotonic clock, to measure durations.
pub fn instant() -> std::time::Instant {
    std::time::Instant::now()
}

/// The time for which this thread has used a processor.
pub fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// 64 random bits from the operating system.
pub fn entropy() -> u64 {
    let mut bytes = [0u8; 8];
    match std::fs::File::open("/dev/urandom").and_then(|mut file| std::io::Read::read_exact(&mut file, &mut bytes)) {
        Ok(()) => u64::from_le_bytes(bytes),
        Err(_) => now_micros().unsigned_abs() ^ (u64::from(std::process::id()) << 48),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;
    const HOUR: i64 = 3_600 * SECOND;

    /// By how much a clock is moved in some seconds, a look every 50 ms, while it should be moved by `gap`.
    fn moved(gap: i64, seconds: i64) -> i64 {
        let mut pull = Pull { last_us: 0, credit_us: LEAP_MAX_MS * 1_000 };
        let mut moved = 0;
        for look in 1..=seconds * 20 {
            moved += pull.step(look * SECOND / 20, gap - moved, true);
        }
        moved
    }

    #[test]
    fn a_jump_moves_the_clock_by_a_second_and_a_tenth_of_the_time() {
        // The credit is full when the clock jumps, so the first look adds nothing to it.
        let first_look = SECOND / 20 / PULL_DIVISOR;
        for gap in [HOUR, -HOUR] {
            assert_eq!(moved(gap, 10).abs(), 2 * SECOND - first_look);
            assert_eq!(moved(gap, 3_600).abs(), 361 * SECOND - first_look);
            assert_eq!(moved(gap, 3_600).signum(), gap.signum());
        }
        assert_eq!(moved(3 * SECOND, 3_600), 3 * SECOND, "it arrives");
        assert_eq!(moved(20_000, 1), 20_000, "at once");
    }

    #[test]
    fn a_machine_that_has_just_started_is_believed() {
        let mut pull = Pull { last_us: 0, credit_us: 0 };
        assert_eq!(pull.step(30 * SECOND, -HOUR, false), -HOUR);
    }

    #[test]
    fn while_the_time_is_not_known_a_shard_goes_on_from_its_last_entry() {
        let time = |passed, now| go_on(UnixMs(1_000_000), passed, UnixMs(now)).0;
        assert_eq!(time(50, 9_000_000), 1_000_050, "the clock may be hours ahead");
        assert_eq!(time(50, 0), 1_000_050, "or behind");
        assert_eq!(time(50, 1_000_020), 1_000_020);
        assert_eq!(time(50, 999_000), 1_000_000);
        assert_eq!(go_on(UnixMs(0), 50, UnixMs(7)), UnixMs(7), "there is no entry");
    }

    #[test]
    fn a_majority_that_agrees_is_believed() {
        assert_eq!(agree(&[5], 1), Some(5));
        assert_eq!(agree(&[0, 10, HOUR], 3), Some(10));
        assert_eq!(agree(&[HOUR, 0], 3), None, "one of them is wrong, and nobody knows which");
        assert_eq!(agree(&[7], 3), None);
        assert_eq!(agree(&[], 1), None);
        assert_eq!(agree(&[HOUR, HOUR + 5, 0, 1, 2], 5), Some(1));
        assert_eq!(agree(&[0, 3 * SECOND, 6 * SECOND], 3), None);
    }
}
