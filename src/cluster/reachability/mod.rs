//! This node's view of which nodes can connect to which, and which replicas reject writes. Fed by `probes`.
//!
//! A link is *broken* if one node cannot connect to another although both are running. A node that is down breaks no
//! link, because elections handle that case. Nothing here reads a clock or is persisted, and no safety property depends
//! on it.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use crate::codec::{Decode, Encode};
use crate::ordered::{IntoTree, VecMap};
use crate::types::{NodeId, ShardId};

/// The probe interval of a small cluster.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// In a large cluster, the interval is this much per node, up to [`INTERVAL_MAX`].
const INTERVAL_PER_NODE: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A link must stay broken this long before a leader steps down. A node that has just started is briefly unreachable.
const CONFIRMATION: Duration = Duration::from_millis(500);
/// In choosing a new leader, a repaired link counts as broken for this long, as nodes notice repairs at varying times.
const LINGER: Duration = Duration::from_millis(1500);
/// The shortest time for which leadership stays away from a node after its problem has ended.
const HOLD_MIN: Duration = Duration::from_secs(5);
/// A peer's process is dropped from `Reachability::processes` if it has not called for this long.
const PROCESS_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Two processes of one node count as duplicates if their calls overlap for this long. An unknown peer is reported once
/// it has been calling for as long.
const OVERLAP_MIN: Duration = Duration::from_secs(1);

/// With longer round trips, a lease expires before the response to the next heartbeat renews it.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(270);
/// A link is slow after this many consecutive slow probes.
const SLOW_PROBES_MIN: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) interval: Duration,
    /// A peer is unreachable if its last probe failed and none has succeeded for this long.
    unreachable_after: Duration,
    /// Leadership returns to a node once it has been free of problems for this long.
    hold: Duration,
}

impl Timing {
    pub(super) fn new(node_timeout: Duration, nodes: usize) -> Self {
        let interval = (INTERVAL_PER_NODE * nodes as u32).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let unreachable_after = (node_timeout / 3).max(interval * 4);
        Self { interval, unreachable_after, hold: node_timeout.max(HOLD_MIN) }
    }

    /// Returns how long a received condition counts as proof that its node is running. This is shorter than
    /// `unreachable_after`, so a dead node counts as down before any node reports it as unreachable.
    fn lifetime(&self) -> Duration {
        self.interval * 3
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::new(Duration::ZERO, 0)
    }
}

/// A node's report on itself, sent in each probe and each response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Condition {
    /// The nodes that it cannot connect to.
    pub(super) unreachable: BTreeSet<NodeId>,
    /// The groups whose replica on the node rejects writes, because the disk is full or stalled.
    pub(super) refusing: BTreeSet<ShardId>,
    /// Whether the disk is so full or slow that a replica may soon reject writes.
    pub(super) is_low_on_disk: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Gossip {
    pub(super) own: Condition,
    /// The conditions of nodes that cannot connect to the receiver, and so may be unable to report to it directly.
    pub(super) relayed: Vec<(NodeId, Condition)>,
}

/// How badly a node would serve as a group's leader. Lower is better, and the default means no problem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Impairment {
    pub(super) refuses_writes: bool,
    /// The number of nodes that cannot forward their clients' commands to it.
    pub(super) unserved_nodes: usize,
    /// The number of group members to which it cannot replicate.
    pub(super) unreached_members: usize,
}

/// Which observations count towards an [`Impairment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// Only current, confirmed problems. Used for a leader that considers stepping down.
    Confirmed,
    /// Also links that have just broken or been repaired. Used for a potential successor.
    Suspected,
    /// Also problems within the hold time, and a slow or nearly full disk. Used to balance leaders and rank successors.
    Recent,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Findings {
    /// The `(from, to)` pairs of running nodes where `from` cannot connect to `to`.
    pub(super) broken_links: BTreeSet<(NodeId, NodeId)>,
    /// The nodes that run in more than one process, with the client address of each process.
    pub(super) duplicates: VecMap<NodeId, Vec<String>>,
    /// The addresses of nodes that treat this node as a peer, but are not in its metadata.
    pub(super) unknown_peers: Vec<String>,
}

/// When something was first and last observed.
#[derive(Clone, Copy)]
struct Span {
    first: Instant,
    last: Instant,
}

impl Span {
    fn at(now: Instant) -> Self {
        Self { first: now, last: now }
    }
}

#[derive(Default)]
struct Peer {
    /// The time of the last successful probe, or else of the first failed one.
    reached_at: Option<Instant>,
    has_failed: bool,
    /// The number of consecutive slow probes, and the latest round-trip time.
    slow: (u32, Duration),
    direct: Option<(Instant, Condition)>,
    relayed: Option<(Instant, Condition)>,
}

struct BrokenLink {
    span: Span,
    is_confirmed: bool,
    /// The last update at which the link was confirmed broken.
    confirmed_at: Option<Instant>,
}

/// The `note_*` methods record the observations from probes, and [`Self::update`] derives the conclusions.
#[derive(Default)]
pub(super) struct Reachability {
    timing: Timing,
    peers: VecMap<NodeId, Peer>,
    /// The processes that call this node, by node and client address. The address stays the same across restarts.
    processes: VecMap<(NodeId, SocketAddr), Span>,
    own: Condition,
    updated_at: Option<Instant>,
    /// The members that were running at the last update, including this node.
    running: VecMap<NodeId, Condition>,
    /// The links that are broken, or were within the hold time.
    links: VecMap<(NodeId, NodeId), BrokenLink>,
    /// The nodes that were short of disk space or had a slow disk within the hold time, and when they last were.
    short_of_space: VecMap<NodeId, Instant>,
}

impl Reachability {
    pub(super) fn note_probe(&mut self, peer: NodeId, has_succeeded: bool, now: Instant) {
        let peer = self.peers.entry(peer).or_default();
        peer.has_failed = !has_succeeded;
        if has_succeeded || peer.reached_at.is_none() {
            peer.reached_at = Some(now);
        }
    }

    pub(super) fn note_round_trip(&mut self, peer: NodeId, round_trip: Duration) {
        let slow = &mut self.peers.entry(peer).or_default().slow;
        *slow = (if round_trip > ROUND_TRIP_MAX { slow.0.saturating_add(1) } else { 0 }, round_trip);
    }

    /// Returns the peers that respond too slowly for leases, with their round-trip times.
    pub(super) fn slow_links(&self) -> Vec<(NodeId, Duration)> {
        let slow = self.peers.iter().filter(|(_, peer)| peer.slow.0 >= SLOW_PROBES_MIN && !peer.has_failed);
        slow.map(|(node, peer)| (*node, peer.slow.1)).collect()
    }

    /// Returns whether a probe or response has recently arrived directly from a peer.
    pub(super) fn is_heard(&self, peer: NodeId, now: Instant) -> bool {
        self.peers.get(&peer).is_some_and(|peer| self.fresh(&peer.direct, now).is_some())
    }

    pub(super) fn note_gossip(&mut self, from: NodeId, gossip: Gossip, now: Instant) {
        self.peers.entry(from).or_default().direct = Some((now, gossip.own));
        for (node, condition) in gossip.relayed {
            self.peers.entry(node).or_default().relayed = Some((now, condition));
        }
    }

    /// Records a call from a peer's process at `ip`, whose client port is `port`.
    pub(super) fn note_process(&mut self, peer: NodeId, ip: IpAddr, port: u16, now: Instant) {
        self.processes.entry((peer, SocketAddr::new(ip.to_canonical(), port))).or_insert(Span::at(now)).last = now;
    }

    pub(super) fn gossip_for(&self, receiver: NodeId, now: Instant) -> Gossip {
        // Only first-hand conditions are relayed, so none can circulate after its node has died.
        let direct = self.peers.iter().filter_map(|(node, peer)| Some((*node, self.fresh(&peer.direct, now)?)));
        let relayed = direct.filter(|(_, condition)| condition.unreachable.contains(&receiver));
        Gossip { own: self.own.clone(), relayed: relayed.map(|(node, condition)| (node, condition.clone())).collect() }
    }

    fn fresh<'a>(&self, heard: &'a Option<(Instant, Condition)>, now: Instant) -> Option<&'a Condition> {
        let heard = heard.as_ref().filter(|(at, _)| now.duration_since(*at) <= self.timing.lifetime());
        heard.map(|(_, condition)| condition)
    }

    /// Recomputes which links are broken, and fills in `unreachable` in this node's own condition.
    pub(super) fn update(
        &mut self,
        (own_id, mut own): (NodeId, Condition),
        members: &BTreeSet<NodeId>,
        timing: Timing,
        now: Instant,
    ) {
        self.timing = timing;
        self.peers.retain(|node, _| members.contains(node));
        self.processes.retain(|_, span| now.duration_since(span.last) <= PROCESS_SILENCE_MAX);
        let is_overdue = |at: Instant| now.duration_since(at) >= timing.unreachable_after;
        let unreachable = self.peers.iter().filter(|(_, it)| it.has_failed && it.reached_at.is_some_and(is_overdue));
        own.unreachable = unreachable.map(|(node, _)| *node).into_set();
        let running = self.peers.iter().filter_map(|(node, peer)| {
            Some((*node, self.fresh(&peer.direct, now).or_else(|| self.fresh(&peer.relayed, now))?.clone()))
        });
        self.running = running.chain([(own_id, own.clone())]).collect();
        self.own = own;
        let previous = self.updated_at.replace(now);
        for (from, condition) in &self.running {
            for to in condition.unreachable.iter().filter(|to| self.running.contains_key(*to)) {
                let new = BrokenLink { span: Span::at(now), is_confirmed: false, confirmed_at: None };
                let link = self.links.entry((*from, *to)).or_insert(new);
                let first = if Some(link.span.last) == previous { link.span.first } else { now };
                link.span = Span { first, last: now };
                link.is_confirmed = now.duration_since(first) >= CONFIRMATION;
                link.confirmed_at = link.is_confirmed.then_some(now).or(link.confirmed_at);
            }
            if condition.is_low_on_disk || !condition.refusing.is_empty() {
                self.short_of_space.insert(*from, now);
            }
        }
        self.links.retain(|_, link| now.duration_since(link.span.last) <= timing.hold);
        self.short_of_space.retain(|_, at| now.duration_since(*at) <= timing.hold);
    }

    fn broken_links(&self, evidence: Evidence) -> impl Iterator<Item = (NodeId, NodeId)> {
        let age = |at: Instant| self.updated_at.map_or(Duration::ZERO, |now| now.duration_since(at));
        let counts = move |link: &BrokenLink| {
            let is_current = age(link.span.last).is_zero();
            let was_confirmed_within = |limit: Duration| link.confirmed_at.is_some_and(|at| age(at) <= limit);
            match evidence {
                Evidence::Confirmed => is_current && link.is_confirmed,
                Evidence::Suspected => is_current || was_confirmed_within(LINGER),
                Evidence::Recent => is_current || was_confirmed_within(self.timing.hold),
            }
        };
        self.links.iter().filter(move |(_, link)| counts(link)).map(|(pair, _)| *pair)
    }

    /// Returns how badly a node would serve as the leader of a group with these members.
    pub(super) fn impairment(
        &self,
        node: NodeId,
        group: ShardId,
        members: &[NodeId],
        evidence: Evidence,
    ) -> Impairment {
        let refuses = self.running.get(&node).is_some_and(|condition| condition.refusing.contains(&group));
        let broken = || self.broken_links(evidence);
        Impairment {
            refuses_writes: refuses || (evidence == Evidence::Recent && self.short_of_space.contains_key(&node)),
            unserved_nodes: broken().filter(|(_, to)| *to == node).count(),
            unreached_members: broken().filter(|(from, to)| *from == node && members.contains(to)).count(),
        }
    }

    /// Returns whether a node has a confirmed problem that may impair some group.
    pub(super) fn is_impaired(&self, node: NodeId) -> bool {
        self.running.get(&node).is_some_and(|condition| !condition.refusing.is_empty())
            || self.broken_links(Evidence::Confirmed).any(|(from, to)| from == node || to == node)
    }

    /// Returns whether this node had a fresh condition for `node` at the last update.
    pub(super) fn is_running(&self, node: NodeId) -> bool {
        self.running.contains_key(&node)
    }

    /// Returns the results for the status. `is_known` returns whether a node is a current or former member.
    pub(super) fn findings(&self, is_known: impl Fn(NodeId) -> bool) -> Findings {
        let current = self.links.iter().filter(|(_, link)| Some(link.span.last) == self.updated_at);
        let mut findings = Findings { broken_links: current.map(|(pair, _)| *pair).into_set(), ..Findings::default() };
        for (&(node, address), span) in &self.processes {
            let overlap = |other: &Span| span.last.min(other.last).duration_since(span.first.max(other.first));
            let mut same_node = self.processes.iter().filter(|((other, _), _)| *other == node);
            if same_node.any(|((_, at), other)| *at != address && overlap(other) >= OVERLAP_MIN) {
                findings.duplicates.entry(node).or_default().push(address.to_string());
            }
            if !is_known(node) && overlap(span) >= OVERLAP_MIN {
                findings.unknown_peers.push(address.to_string());
            }
        }
        findings
    }
}
