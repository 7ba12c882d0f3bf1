//! Tracks whether this process can trust its data directory. Does no I/O.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::history::{History, Position, Record};
use crate::ordered::VecMap;
use crate::types::NodeId;

/// How long a process counts as running after its last call.
const CALLER_ALIVE_FOR: Duration = Duration::from_millis(2500);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Evidence {
    #[error("it is marked as restored")]
    Marked,
    #[error("its files are copies of those that this node wrote")]
    Copied,
    #[error("its file 'history' is damaged")]
    Damaged,
    #[error("node {:016x} has seen a later state of it", .0.0)]
    Peer(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stop {
    #[error(
        "another process is already running as this node, with its bus at {0}: this data directory is a clone. To add a \
         node, start it with an empty directory; to move this one, stop the other process first"
    )]
    Duplicate(String),
    /// A peer revealed the restore after the replicas had been opened.
    #[error("this data directory was restored from an older copy: the node restarts and rebuilds its replicas")]
    RolledBack,
    /// An empty node replaced this one at its address, and has since disappeared.
    #[error("this node was replaced while its data directory was missing: it restarts and joins again as a new node")]
    Replaced,
    #[error("this node takes the place of a lost one: it restarts with that identity")]
    Adopted,
}

impl Stop {
    /// Returns whether restarting the process resolves the condition.
    pub(crate) fn needs_restart(&self) -> bool {
        !matches!(self, Self::Duplicate(_))
    }
}

/// Determines what happens if a peer has seen a position that this directory has not reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// No replica is open yet, so the evidence is only recorded.
    Starting(Option<Evidence>),
    /// The replicas were opened unchanged, so the process must stop.
    Trusted,
    /// The directory was empty or is being recovered, so positions from before this start are ignored.
    #[default]
    Distrusted,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// This directory's history as saved on disk, and the newest known positions of its peers.
    record: Record,
    /// The era that the next save must reach.
    wanted_era: u64,
    has_unsaved_peers: bool,
    /// Whether a new peer was met since the last position. The position must then advance, so that an earlier copy does
    /// not look current to that peer.
    has_met_peer: bool,
    /// For each peer, the bus address and time of its last accepted call.
    calls: VecMap<NodeId, (String, Instant)>,
    /// For each peer, the position in this directory's history that it remembered when this process first compared
    /// histories with it.
    first_heard: VecMap<NodeId, Option<Position>>,
    /// For each peer, the process that was verified to be its only one.
    processes: VecMap<NodeId, u64>,
    stop: Option<Stop>,
}

/// Compares this directory's history with the positions that peers have seen, and records the peers' positions.
#[derive(Default)]
pub(in crate::cluster) struct Verifier {
    state: Mutex<State>,
    /// Notified when the history should be saved without delay.
    pub(super) urgent: Notify,
}

impl Verifier {
    /// Starts the startup check, with the evidence found on disk.
    pub(super) fn begin(&self, record: Record, evidence: Option<Evidence>) {
        let mut state = self.state.lock();
        (state.record, state.phase) = (record, Phase::Starting(evidence));
    }

    pub(super) fn has_evidence(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Starting(Some(_)))
    }

    /// Discards and returns the evidence if it only shows that `history` is a copy or corrupt. A peer can still detect
    /// a restore, now or later.
    pub(super) fn tolerate_copy(&self) -> Option<Evidence> {
        let Phase::Starting(evidence) = &mut self.state.lock().phase else { return None };
        evidence.take_if(|evidence| matches!(evidence, Evidence::Copied | Evidence::Damaged))
    }

    /// Ends the startup check, and returns the evidence of a restore, if any.
    pub(super) fn conclude(&self, now_ms: u64, has_replicas: bool) -> Option<Evidence> {
        let mut state = self.state.lock();
        let Phase::Starting(evidence) = state.phase.clone() else { return None };
        if evidence.is_some() {
            // Use the clock, so that the new era also exceeds any that only absent peers have seen.
            state.wanted_era = state.wanted_era.max(now_ms).max(state.record.own.era() + 1);
        }
        state.phase = if evidence.is_some() || !has_replicas { Phase::Distrusted } else { Phase::Trusted };
        evidence
    }

    pub(super) fn is_trusted(&self) -> bool {
        self.state.lock().phase == Phase::Trusted
    }

    /// Returns whether this node or a peer keeps a history.
    pub(super) fn has_histories(&self) -> bool {
        let state = self.state.lock();
        state.record.own.position().is_some() || !state.record.peers.is_empty()
    }

    /// Returns this directory's history, and the last position that this node has seen of the peer's history.
    pub(super) fn tell(&self, peer: NodeId) -> (History, Option<Position>) {
        let state = self.state.lock();
        (state.record.own.clone(), state.record.peers.get(&peer).copied())
    }

    pub(super) fn knows(&self, peer: NodeId, process: u64) -> bool {
        self.state.lock().processes.get(&peer) == Some(&process)
    }

    pub(super) fn note_call(&self, peer: NodeId, address: &str, now: Instant) {
        self.state.lock().calls.insert(peer, (address.to_owned(), now));
    }

    /// Returns whether a process of this peer has recently called from a different address.
    pub(super) fn is_calling_from_elsewhere(&self, peer: NodeId, address: &str, now: Instant) -> bool {
        let state = self.state.lock();
        state.calls.get(&peer).is_some_and(|(from, at)| from != address && now.duration_since(*at) < CALLER_ALIVE_FOR)
    }

    /// Records a peer's position. Keeps the old one if the peer's history does not cover it, because the peer has yet
    /// to learn that it was restored.
    pub(super) fn note_peer(&self, peer: NodeId, process: u64, history: &History) {
        let mut state = self.state.lock();
        if state.processes.insert(peer, process).is_none() {
            state.has_met_peer = true;
            self.urgent.notify_one();
        }
        let known = state.record.peers.get(&peer).copied();
        let Some(position) = history.position().filter(|position| known != Some(*position)) else { return };
        if known.is_none_or(|known| history.covers(known)) {
            state.record.peers.insert(peer, position);
            state.has_unsaved_peers = true;
            if known.is_none_or(|known| known.token != position.token) {
                self.urgent.notify_one();
            }
        }
    }

    /// Checks the position that a peer has seen of this directory, and calls `admit` if raft may communicate with that
    /// peer. Returns `false` if the process must stop.
    pub(super) fn judge(&self, peer: NodeId, remembered: Option<Position>, admit: impl FnOnce()) -> bool {
        let mut state = self.state.lock();
        let is_from_before = *state.first_heard.entry(peer).or_insert(remembered) == remembered;
        if let Some(position) = remembered.filter(|position| !state.record.own.covers(*position)) {
            match &mut state.phase {
                Phase::Starting(evidence) => drop(evidence.get_or_insert(Evidence::Peer(peer))),
                Phase::Distrusted if is_from_before => {}
                Phase::Distrusted | Phase::Trusted => return false,
            }
            state.wanted_era = state.wanted_era.max(position.era.saturating_add(1));
            self.urgent.notify_one();
        }
        if state.stop.is_none() {
            admit();
        }
        true
    }

    /// Returns the record to save next, or `None` if nothing has changed. `advances` requests a new position.
    pub(super) fn next_record(&self, process: u64, advances: bool) -> Option<Record> {
        let mut state = self.state.lock();
        let advances = std::mem::take(&mut state.has_met_peer) || advances;
        let own = &state.record.own;
        let advances = advances || state.wanted_era > own.era() || own.position().is_none_or(|at| at.token != process);
        let own = if advances { own.advanced(process, state.wanted_era) } else { own.clone() };
        let is_due = std::mem::take(&mut state.has_unsaved_peers) || advances;
        (is_due && state.stop.is_none()).then(|| Record { own, peers: state.record.peers.clone() })
    }

    /// Records the outcome of a save, where `None` means failure. Peers are sent only saved positions, so a crash never
    /// looks like a restore.
    pub(super) fn note_saved(&self, saved: Option<History>) {
        let mut state = self.state.lock();
        match saved {
            Some(history) => state.record.own = history,
            None => state.has_unsaved_peers = true,
        }
    }

    /// Records why the process must stop, and calls `fence` under the lock, so that no peer is admitted after it.
    pub(super) fn stop(&self, why: Stop, fence: impl FnOnce()) {
        let mut state = self.state.lock();
        state.stop.get_or_insert(why);
        fence();
    }

    pub(super) fn stop_reason(&self) -> Option<Stop> {
        self.state.lock().stop.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);
    const PROCESS: u64 = 9;

    /// Returns the verifier of an old copy, and a position that the original reached later.
    fn of_old_copy() -> (Verifier, Option<Position>) {
        let own = History::default().advanced(1, 0);
        let later = own.advanced(2, 0).position();
        let verifier = Verifier::default();
        verifier.begin(Record { own, ..Record::default() }, None);
        (verifier, later)
    }

    fn save(verifier: &Verifier) -> History {
        verifier.note_saved(verifier.next_record(PROCESS, false).map(|record| record.own));
        verifier.tell(PEER).0
    }

    #[test]
    fn a_restore_found_at_startup_begins_a_new_era() {
        let (verifier, later) = of_old_copy();
        assert!(verifier.judge(PEER, later, || {}));
        assert_eq!(verifier.conclude(0, true), Some(Evidence::Peer(PEER)));
        assert!(verifier.judge(PEER, later, || {}), "the same finding again, while the disk is full");
        assert!(save(&verifier).covers(later.unwrap()));
    }

    #[test]
    fn a_restore_found_later_stops_the_process() {
        let (verifier, later) = of_old_copy();
        assert_eq!(verifier.conclude(0, true), None);
        save(&verifier);
        assert!(!verifier.judge(PEER, later, || panic!("admitted")));
    }

    #[test]
    fn a_recovering_node_stops_when_another_process_has_taken_its_place() {
        let (verifier, later) = of_old_copy();
        assert!(verifier.judge(PEER, later, || {}));
        verifier.conclude(0, true);
        let other = save(&verifier).advanced(77, 1000).position();
        assert!(!verifier.judge(PEER, other, || panic!("admitted")));
    }

    #[test]
    fn a_fork_does_not_replace_what_is_remembered_of_a_peer() {
        let verifier = Verifier::default();
        let copy = History::default().advanced(1, 0);
        let original = copy.advanced(2, 0);
        verifier.note_peer(PEER, 2, &original);
        let fork = copy.advanced(3, 0).advanced(3, 0);
        verifier.note_peer(PEER, 3, &fork);
        assert_eq!(verifier.tell(PEER).1, original.position());
        let recovered = fork.advanced(3, 1);
        verifier.note_peer(PEER, 3, &recovered);
        assert_eq!(verifier.tell(PEER).1, recovered.position());
    }

    #[test]
    fn an_idle_node_saves_nothing() {
        let (verifier, _) = of_old_copy();
        save(&verifier);
        assert_eq!(verifier.next_record(PROCESS, false), None);
        assert!(verifier.next_record(PROCESS, true).is_some());
    }
}
