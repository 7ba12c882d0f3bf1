//! Pauses raft's timers on a leader without other members, and on a quiescent replica (`quiescence`).

use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::ServerState;
use openraft::alias::AsyncRuntimeOf;
use openraft::async_runtime::watch::WatchReceiver;

use super::peers::Member;
use super::types::TypeConfig;

/// Enables and disables raft's tick as the vote, the membership and quiescence change, until the raft core stops.
pub(super) async fn tick_when_needed(member: Weak<Member>) {
    let shared = member.upgrade().map(|member| (Arc::clone(&member.gate), Arc::clone(member.raft.config())));
    let Some((gate, config)) = shared else { return };
    let election_timeout = || Duration::from_millis(config.new_rand_election_timeout::<AsyncRuntimeOf<TypeConfig>>());
    while let Some(member) = member.upgrade().filter(|_| !gate.stopped.load(Acquire)) {
        let (is_alone, vote) = {
            let server = member.raft.server_metrics();
            let metrics = server.borrow_watched();
            let mut nodes = metrics.membership_config.nodes();
            (metrics.state == ServerState::Leader && nodes.all(|(node, _)| *node == metrics.id), metrics.vote)
        };
        let is_quiescent = gate.quiescence.is_under(vote.leader_id);
        member.raft.runtime_config().tick(!is_alone && !is_quiescent);
        member.note_quiescence(is_quiescent);
        drop(member);
        tokio::select! {
            biased;
            () = gate.server_changed.notified() => {}
            () = gate.quiescence.changed.notified() => {}
            () = gate.quiescence.wake_after_silence(election_timeout), if is_quiescent => {}
        }
    }
}
