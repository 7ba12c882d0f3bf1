//! The clock by which keys expire. Apart from certificate checks, only this module reads the wall clock.
//!
//! # Why not the wall clock
//! The wall clock jumps when an operator sets it, NTP corrects it, or a virtual machine is moved. Keys would then
//! expire early, all at once, or never. Log entries carry their time, so the error would repeat on every replica and
//! after every restart.
//!
//! # The expiry clock
//! [`now`] advances with the monotonic clock, which counts from boot and includes suspension. Stored times refer to it.
//! It starts at the wall clock and follows small corrections: by at most [`LEAP_MAX_MS`] at once, and beyond that by a
//! tenth of the elapsed time.
//!
//! # Steps
//! The expiry clock never follows a larger jump of the wall clock. The jump is added to [`step`] instead, by which
//! absolute times are converted wherever they enter or leave: in requests, replies, RDB files and the replication
//! stream. Each log entry records the step, so replicas and replays convert alike. Every key thus keeps its remaining
//! time through a jump, and an absolute time is right from the jump on. Slewing the step away would undo that: a
//! converted deadline would be missed by as much as the clock slews until then, and TTLs would be off by a tenth.
//!
//! The step is a multiple of [`STEP_UNIT_MS`], so nodes that measure it independently get the same value, and
//! PEXPIRETIME returns exactly what was set. Below feature level 9 there is no step, and the clock slews all the way.
//!
//! The next process resumes the step, and on the same boot the clock too (`file`), including the time for which the
//! process was down. The clock starts from the wall clock minus the step after a reboot, or if a new process finds it
//! off by more than [`RESUME_MAX_MS`]. In the first minutes after boot (`SETTLES_WITHIN`), it follows wall clock jumps
//! at once, because a machine without a battery boots with a wrong time.
//!
//! # In a cluster
//! Nodes poll the wall clocks of the metadata group's voters (`cluster::shared::clocks`), and follow the time on which
//! a majority agrees within [`SKEW_MAX_MS`]. Until a majority first agrees, a shard's time continues from its last
//! entry at the rate of the monotonic clock, and a newly opened shard waits briefly before it writes. If too few voters
//! reply during that time, a node falls back to its own clock.
//!
//! If no majority of wall clocks agrees, the nodes keep the time that a majority has followed so far. So in a cluster
//! of two, a jump on one node is ignored. If the two have differed since boot, shards continue from their last entries,
//! which keeps TTLs accurate, and a log message asks the operator to fix the wrong clock.
//!
//! Nodes also exchange their expiry clocks. A node that differs from a majority by more than [`SKEW_MAX_MS`] adopts
//! their time at once: the likely cause is a pause of its virtual machine, which stopped its monotonic clock. So after
//! the next poll, every node is within `SKEW_MAX_MS` of that time, which bounds how far a change of leader shifts TTLs.
//! Each node derives the step from the majority's two clocks, so a node that joins or restarts learns it.
//!
//! # Entries from the future
//! A shard's time pauses while its last entry is ahead of [`now`], and a new leader writes nothing until it has applied
//! the entries of earlier leaders. The pause is short, unless an entry was written before a wrong clock could be
//! detected. If the entry is ahead by more than [`SKEW_MAX_MS`] and the other nodes confirm that, the leader rewinds
//! the time with an entry that first removes all expired keys, so that none reappears. Keys that were given a TTL in
//! the meantime live longer by the difference, as in Redis.
//!
//! # Timing commands
//! `Tick` times single commands with the processor's time-stamp counter. No lease, timeout or expiry uses it.
//!
//! See "Time" in `docs/internals/log.md`.

pub mod file;
#[allow(unsafe_code, reason = "reads the time-stamp counter; see the module")]
mod tick;

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

use crate::level::Level;
use crate::ordered::ColdSort;
use crate::types::{ClockStep, UnixMs};
pub(crate) use tick::Tick;

/// The largest step by which the clock follows a wall clock jump, in milliseconds.
pub(crate) const LEAP_MAX_MS: i64 = 1_000;
/// A step is rounded to a multiple of this, which leaves at most `LEAP_MAX_MS` for the clock to follow.
pub(crate) const STEP_UNIT_MS: i64 = 2 * LEAP_MAX_MS;
/// Beyond `LEAP_MAX_MS`, the clock slews by the elapsed time divided by this.
pub(crate) const PULL_DIVISOR: i64 = 10;
/// Two clocks agree if they differ by at most this.
pub(crate) const SKEW_MAX_MS: i64 = 2_000;
/// A process resumes its predecessor's clock if that is within this distance of the wall clock.
pub(crate) const RESUME_MAX_MS: i64 = 24 * 3_600_000;
/// The wall clock may be wrong for this long after boot.
const SETTLES_WITHIN: Duration = Duration::from_secs(600);
/// The minimum interval between two slewing steps.
const PULL_PERIOD_US: i64 = 10_000;

const UNSET: i64 = i64::MIN;
/// A sentinel for `AGREED_US`: the cluster's nodes have not agreed on a time yet.
const DISPUTED: i64 = i64::MIN + 1;

/// The expiry clock's offset from the monotonic clock.
static OFFSET_US: AtomicI64 = AtomicI64::new(UNSET);
/// The lowest time to report, in microseconds. After a small backward correction the clock pauses until it has
/// caught up, so that a key that was seen as expired never reappears.
static FLOOR_US: AtomicI64 = AtomicI64::new(i64::MIN);
/// The value of [`step`].
static STEP_MS: AtomicI64 = AtomicI64::new(0);
/// The wall clock's offset from the monotonic clock, as agreed by the cluster. `UNSET` on a standalone server.
static AGREED_US: AtomicI64 = AtomicI64::new(UNSET);
/// The offset was inherited from the previous process.
static IS_RESUMED: AtomicBool = AtomicBool::new(false);
/// No majority of the nodes has responded recently.
static IS_ALONE: AtomicBool = AtomicBool::new(false);
/// When the last poll that reached agreement was sent, on the monotonic clock.
static CONFIRMED_US: AtomicI64 = AtomicI64::new(i64::MIN);
/// The total simulated pause of the machine (see `pretend_hold`).
static HELD_US: AtomicI64 = AtomicI64::new(0);
static PULL: Mutex<Pull> = Mutex::new(Pull { last_us: 0, credit_us: LEAP_MAX_MS * 1_000 });
/// The injected error of the wall clock, in milliseconds.
static PRETENDED_MS: AtomicI64 = AtomicI64::new(0);
/// Makes `is_settled` true however recently the machine booted. Set when a test injects a wall clock error.
static IS_SETTLED: AtomicBool = AtomicBool::new(false);

/// Shifts the wall clock forward or backward. For fault injection in tests.
pub fn set_offset_ms(offset_ms: i64) {
    IS_SETTLED.store(true, Ordering::Relaxed);
    PRETENDED_MS.store(offset_ms, Ordering::Relaxed);
    notice_step();
}

/// Simulates a pause of the machine that stopped its monotonic clock. For fault injection in tests.
pub(crate) fn pretend_hold(ms: i64) {
    let mut pull = PULL.lock();
    pull.last_us -= ms * 1_000;
    CONFIRMED_US.store(i64::MIN, Ordering::Relaxed);
    HELD_US.fetch_add(ms * 1_000, Ordering::Relaxed);
}

/// Resets the clock as if the process had just started. For tests.
pub fn begin_anew() {
    IS_RESUMED.store(false, Ordering::Relaxed);
    AGREED_US.store(UNSET, Ordering::Relaxed);
    OFFSET_US.store(UNSET, Ordering::Relaxed);
    STEP_MS.store(0, Ordering::Relaxed);
    FLOOR_US.store(i64::MIN, Ordering::Relaxed);
    IS_ALONE.store(false, Ordering::Relaxed);
}

/// Returns the time of the expiry clock.
#[inline]
pub fn now() -> UnixMs {
    let offset = OFFSET_US.load(Ordering::Relaxed);
    let offset = if offset == UNSET { begin() } else { offset };
    let floor = FLOOR_US.load(Ordering::Relaxed);
    UnixMs((steady_us() + offset).max(floor).div_euclid(1_000))
}

#[cold]
fn begin() -> i64 {
    let offset = time_of_day_us() - steady_us() - step_us();
    match OFFSET_US.compare_exchange(UNSET, offset, Ordering::Relaxed, Ordering::Relaxed) {
        Ok(_) => offset,
        Err(other) => other,
    }
}

/// Returns the sum of the wall clock's jumps, which the expiry clock has not followed.
#[inline]
pub(crate) fn step() -> ClockStep {
    ClockStep(STEP_MS.load(Ordering::Relaxed))
}

fn step_us() -> i64 {
    step().0.saturating_mul(1_000)
}

/// Returns the step for a wall clock that is `gap_us` ahead of the expiry clock.
fn step_for(gap_us: i64) -> ClockStep {
    const UNIT_US: i64 = STEP_UNIT_MS * 1_000;
    ClockStep(gap_us.saturating_add(UNIT_US / 2).div_euclid(UNIT_US) * STEP_UNIT_MS)
}

/// Updates the step from this machine's wall clock. Does nothing in a cluster, where `take_answers` updates it.
pub(crate) fn notice_step() {
    let Some(offset) = offset_us().filter(|_| is_own() && Level::CLOCK_STEPS.is_in_force()) else { return };
    let measure = |offset| step_for(time_of_day_us() - steady_us() - offset);
    if measure(offset) != step() && is_settled() {
        let _pull = PULL.lock();
        // Measure again, because the thread may have been preempted between its reads of the two clocks.
        if let Some(offset) = offset_us().filter(|_| is_own()) {
            STEP_MS.store(measure(offset).0, Ordering::Relaxed);
        }
    }
}

/// Returns the expiry clock's offset from the monotonic clock, which the next process on the same boot can resume.
pub(crate) fn offset_us() -> Option<i64> {
    Some(OFFSET_US.load(Ordering::Relaxed)).filter(|&offset| offset != UNSET)
}

/// Returns the offset of the wall clock that the cluster has agreed on, if any.
pub(crate) fn agreed_us() -> Option<i64> {
    Some(AGREED_US.load(Ordering::Relaxed)).filter(|&agreed| agreed != UNSET && agreed != DISPUTED)
}

/// Resumes the previous process's clock, if within [`RESUME_MAX_MS`] of the wall clock. Call it before any [`now`].
/// `offset_us` is `None` after a reboot.
pub fn resume(step: ClockStep, offset_us: Option<i64>) {
    STEP_MS.store(step.0, Ordering::Relaxed);
    let Some(offset_us) = offset_us else {
        if step != ClockStep::NONE {
            OFFSET_US.store(UNSET, Ordering::Relaxed);
        }
        return;
    };
    // An offset is saved only once the wall clock has settled.
    IS_SETTLED.store(true, Ordering::Relaxed);
    let gap_us = (time_of_day_us() - steady_us()).saturating_sub(step_us()).saturating_sub(offset_us);
    if gap_us.saturating_abs() <= RESUME_MAX_MS * 1_000 {
        OFFSET_US.store(offset_us, Ordering::Relaxed);
        IS_RESUMED.store(true, Ordering::Relaxed);
    } else if step != ClockStep::NONE {
        OFFSET_US.store(UNSET, Ordering::Relaxed);
    }
}

/// Returns this node's expiry clock, if it was agreed with the cluster or resumed from the previous process.
pub(crate) fn cluster_time_us() -> Option<i64> {
    let has_agreed = !matches!(AGREED_US.load(Ordering::Relaxed), UNSET | DISPUTED);
    let offset = offset_us().filter(|_| has_agreed || IS_RESUMED.load(Ordering::Relaxed))?;
    Some(steady_us() + offset)
}

/// Returns the machine's wall clock, or that of the cluster's majority. Unlike [`now`], it follows a jump at once.
pub(crate) fn wall() -> UnixMs {
    UnixMs(now().0.saturating_add(pending_step_ms()))
}

/// Returns how far [`wall`] is ahead of [`now`]. Omits a small difference that the next [`pull`] removes.
pub(crate) fn pending_step_ms() -> i64 {
    let gap_us = target_us(steady_us()).zip(offset_us()).map_or(0, |(target, offset)| target.saturating_sub(offset));
    step().0 + if gap_us.saturating_abs() > PULL_PERIOD_US { gap_us / 1_000 } else { 0 }
}

/// Returns how far the expiry clock is ahead of the local wall clock.
pub fn ahead_ms() -> i64 {
    now().0 - time_of_day_us().div_euclid(1_000)
}

/// Returns how far the local wall clock is ahead of the time that this node uses for absolute expiry.
pub fn own_error_ms() -> i64 {
    -ahead_ms() - step().0
}

/// Slews the clock towards its target. Call it several times a second, from any thread.
pub(crate) fn pull() {
    notice_step();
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

/// Returns whether the machine has been up long enough for its wall clock to have been set.
pub(crate) fn is_settled() -> bool {
    IS_SETTLED.load(Ordering::Relaxed) || steady_us() > SETTLES_WITHIN.as_micros() as i64
}

/// Returns the target offset from the monotonic clock, or `None` while it is unknown.
fn target_us(steady_us: i64) -> Option<i64> {
    let wall = match AGREED_US.load(Ordering::Relaxed) {
        UNSET => Some(time_of_day_us() - steady_us),
        DISPUTED => IS_ALONE.load(Ordering::Relaxed).then(|| time_of_day_us() - steady_us),
        agreed => Some(agreed),
    };
    wall.map(|wall| wall - step_us())
}

/// Returns how long slewing will take to reach the current target. Until then, absolute expiry times are off by about a
/// tenth of that.
pub(crate) fn settles_in_s() -> i64 {
    let gap_us = target_us(steady_us()).zip(offset_us()).map_or(0, |(target, offset)| target.saturating_sub(offset));
    (gap_us.saturating_abs() / 1_000 - LEAP_MAX_MS).max(0) * PULL_DIVISOR / 1_000
}

/// Returns whether the clock follows the local wall clock rather than a cluster.
pub(crate) fn is_own() -> bool {
    AGREED_US.load(Ordering::Relaxed) == UNSET
}

/// Returns the name of the time source, for INFO.
pub(crate) fn source() -> &'static str {
    match AGREED_US.load(Ordering::Relaxed) {
        UNSET => "machine",
        DISPUTED => "disputed",
        _ => "cluster",
    }
}

/// A token bucket that limits the slewing rate.
struct Pull {
    /// When the credit was last updated, on the monotonic clock.
    last_us: i64,
    /// The largest step that is currently allowed.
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

/// Switches to cluster mode, in which the local wall clock has no more weight than any other node's.
pub(crate) fn ask_others() {
    let _ = AGREED_US.compare_exchange(UNSET, DISPUTED, Ordering::Relaxed, Ordering::Relaxed);
}

/// Returns whether the time is known: the server is standalone, or the cluster has agreed at least once.
#[inline]
pub(crate) fn is_known() -> bool {
    AGREED_US.load(Ordering::Relaxed) != DISPUTED
}

/// Records whether a majority of the nodes has been silent for a while. If so, and no time was agreed yet, shards use
/// the local clock. Continuing from a shard's last entry would omit the downtime, so keys written in the meantime would
/// expire too early by that amount.
pub(crate) fn set_alone(is_alone: bool) {
    IS_ALONE.store(is_alone, Ordering::Relaxed);
}

/// Returns whether writes need not wait for a poll: the time is known, or no majority is expected to respond soon.
pub(crate) fn is_settled_on() -> bool {
    is_known() || IS_ALONE.load(Ordering::Relaxed)
}

/// Returns a shard's time while `now` may be wrong. `applied` is the time of the shard's last entry, which was applied
/// `passed_ms` ago. Stays at or before `now` where possible, so that the time need not go back if `now` proves right.
pub(crate) fn go_on(applied: UnixMs, passed_ms: i64, now: UnixMs) -> UnixMs {
    let at_its_pace = UnixMs(applied.0.saturating_add(passed_ms.max(0)));
    let is_possible = (0..=RESUME_MAX_MS).contains(&(now.0 - applied.0));
    if applied.0 == 0 || (is_possible && IS_ALONE.load(Ordering::Relaxed)) {
        now
    } else if now.0 < applied.0 - SKEW_MAX_MS {
        // `now` is far behind the last entry, so ignore it.
        at_its_pace
    } else {
        now.min(at_its_pace).max(applied)
    }
}

/// Returns whether the time was confirmed after the monotonic time `steady_us`, by a poll that reached agreement.
/// Always true for a standalone server.
pub(crate) fn is_confirmed_since(steady_us: i64) -> bool {
    AGREED_US.load(Ordering::Relaxed) == UNSET || CONFIRMED_US.load(Ordering::Relaxed) > steady_us
}

/// Records the result of polling `nodes` nodes at `asked_us`, and returns whether a majority agrees.
///
/// `days` has the wall clock of each node that responded, and `clocks` their expiry clocks where known. Both are
/// offsets from this machine's monotonic clock, in microseconds.
pub(crate) fn take_answers(days: &[i64], clocks: &[i64], nodes: usize, asked_us: i64) -> bool {
    // Holding the lock keeps `pull` from changing the offset concurrently.
    let _pull = PULL.lock();
    let clock = agree(clocks, nodes);
    let Some(agreed) = agree(days, nodes).or(clock.map(|clock| clock + step_us())) else { return false };
    let is_first = AGREED_US.load(Ordering::Relaxed) == DISPUTED;
    let has_jumped = agreed_us().is_some_and(|before| (agreed - before).abs() > SKEW_MAX_MS * 1_000);
    if Level::CLOCK_STEPS.is_in_force() && (is_settled() || !has_jumped) {
        // Two nodes that have rounded a step differently are a unit apart, and must still find the same value.
        let common = agree_within(clocks, nodes, SKEW_MAX_MS + STEP_UNIT_MS);
        // New nodes have no expiry clock yet, and may outnumber the nodes that know the step.
        let is_new = is_first && step() == ClockStep::NONE;
        if let Some(common) = common.or_else(|| agree(clocks, clocks.len()).filter(|_| is_new)) {
            STEP_MS.store(step_for(agreed - common).0, Ordering::Relaxed);
        }
    }
    let (before, clock) = (OFFSET_US.load(Ordering::Relaxed), clock.or(is_first.then(|| agreed - step_us())));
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

/// Returns the median of the closest majority of clocks, if they agree within `SKEW_MAX_MS`.
fn agree(answers: &[i64], nodes: usize) -> Option<i64> {
    agree_within(answers, nodes, SKEW_MAX_MS)
}

fn agree_within(answers: &[i64], nodes: usize, spread_max_ms: i64) -> Option<i64> {
    let majority = nodes / 2 + 1;
    let mut sorted = answers.to_vec();
    sorted.cold_sort();
    let groups = sorted.windows(majority.max(1));
    let closest = groups.min_by_key(|group| group[group.len() - 1] - group[0])?;
    let spread = closest[closest.len() - 1] - closest[0];
    (spread <= spread_max_ms * 1_000).then(|| closest[closest.len() / 2])
}

/// Returns the microseconds since boot, including time spent suspended.
pub(crate) fn steady_us() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1_000_000 + time.tv_nsec / 1_000 - HELD_US.load(Ordering::Relaxed)
}

/// Returns the wall clock, including any error injected by tests.
pub(crate) fn time_of_day_us() -> i64 {
    now_micros().saturating_add(PRETENDED_MS.load(Ordering::Relaxed).saturating_mul(1_000))
}

/// Returns the real wall clock, in microseconds since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "this is the one place that reads the clock")]
pub(crate) fn now_micros() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_micros()).unwrap_or(i64::MAX)
}

/// Returns an instant for measuring durations. Unlike [`steady_us`], it excludes time spent suspended.
pub(crate) fn instant() -> std::time::Instant {
    std::time::Instant::now()
}

/// Returns this thread's CPU time.
pub(crate) fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Returns 64 random bits from the operating system. Falls back to the time and the process ID.
pub(crate) fn entropy() -> u64 {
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

    /// Returns how far a clock that is off by `gap` moves in `seconds`, with an update every 50 ms.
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
        // The credit is full when the clock jumps, so the first update adds nothing to it.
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
    fn a_step_leaves_at_most_one_leap() {
        let steps = [0, 900_000, -900_000, 1_100_000, HOUR + 3_000, -HOUR - 3_000].map(|gap_us| step_for(gap_us).0);
        assert_eq!(steps, [0, 0, 0, 2_000, 3_600_000, -3_600_000]);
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
