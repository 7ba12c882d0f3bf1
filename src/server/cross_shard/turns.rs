//! Keeps slow requests from delaying the others in their group.
//!
//! A member's cost is known only once it runs. So a trial stops a member that outlasts its *turn*, and the member then
//! runs again in a group of its own. A job whose members together have used up a turn continues behind the requests
//! that have arrived meanwhile. The shards cannot be stopped, so their work limits the connection's next job instead.

use std::collections::VecDeque;
use std::time::Duration;

use super::member::{Answered, Member};
use crate::limits::BATCH_WORK_MAX_NS;
use crate::shard::locks::LockName;

/// How long a member may run while it delays others.
pub(super) const TURN: Duration = Duration::from_millis(250);
/// How much of a call to the shards counts towards a turn. The rest is due to the network or to overload, which would
/// delay any member, so that stopping this one would only repeat the group's work.
pub(super) const CALL_COUNTED_MAX: Duration = Duration::from_millis(10);
/// How long a member may wait for a script's thread while it delays others.
pub(super) const THREAD_WAIT_MAX: Duration = Duration::from_secs(1);
/// The target for the time that shards spend on a job. A transaction costs too much to be as short as a shard's batch.
const JOB_WORK_MAX: Duration = Duration::from_millis(100);

/// Returns whether stopping the first of a group's members could help anybody. It cannot if the group holds only that
/// member's lock names, and the other members need some of these too.
pub(super) fn first_delays_others<'m>(names: &[LockName], mut members: impl Iterator<Item = &'m Member>) -> bool {
    members.next().is_some_and(|first| {
        let is_own = |name| first.names.binary_search(name).is_ok();
        !first.is_slow && (!names.iter().all(is_own) || members.any(|other| other.names.is_empty()))
    })
}

/// Returns whether the job of the `next` member has had its turn in the transaction that answered these members.
pub(super) fn has_had_turn(answered: &[Member], answers: &[Answered], next: &Member) -> bool {
    let own = answered.iter().zip(answers).filter(|(member, _)| member.is_of_client(next));
    // A trial ends after about one turn, of which other jobs may have used a part.
    own.map(|(_, answer)| answer.took).sum::<Duration>() >= TURN / 2
}

/// Tells the members' connections how long the shards took to execute their transaction, on the scale of a batch.
pub(super) fn note_work(members: &[Member], work: Duration) {
    let work = work / (JOB_WORK_MAX.as_nanos() / u128::from(BATCH_WORK_MAX_NS)) as u32;
    members.chunk_by(Member::is_of_client).for_each(|own| own[0].note_work(work));
}

/// Removes all members of the same job as the one at `position`, and returns them in order.
pub(super) fn take_job(members: &mut VecDeque<Member>, position: usize) -> VecDeque<Member> {
    let is_own = |at: &usize| members[*at].is_of_client(&members[position]);
    let start = position - (0..position).rev().take_while(is_own).count();
    let end = position + (position..members.len()).take_while(is_own).count();
    members.drain(start..end).collect()
}
