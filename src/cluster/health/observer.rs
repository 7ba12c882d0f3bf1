//! Polls the other nodes once a second to learn which are up and which shards they lead. This lets a node route
//! requests to the leaders of shards of which it has no replica.
//!
//! Also logs cluster events for operators: a node becomes unreachable or returns, and shards change or lose their
//! leader. Nodes are named as in `kvorum cluster status`. Leader changes are batched per round, because one failed node
//! can affect hundreds of shards.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::bus::BusError;
use crate::bus::{Body, Class, Target};
use crate::clock;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::Reader;
use crate::ordered::{IntoTree, VecMap};
use crate::raft::{Role, Screen};
use crate::runtime::join_all;
use crate::shard::outcomes::Position;
use crate::types::{LogIndex, NodeId, ShardId};

const ROUND: Duration = Duration::from_secs(1);
/// How long a node must be silent before it is logged as unreachable.
const AWAY: Duration = Duration::from_millis(1500);
/// How long a shard must be without a leader before that is logged.
const LEADERLESS: Duration = Duration::from_secs(3);
/// The most shard ranges that one log line lists.
const RANGES_MAX: usize = 8;

/// Serves presence polls.
///
/// The response is little-endian: a u8 that says whether this node is over its memory limit, then the number (u32) and
/// term (u64) of each shard that it leads. A non-empty request also gets each shard's applied index (u64). The
/// response may also be empty.
pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let (weak, screen) = (Arc::downgrade(node), Screen::of(&node.bus));
    node.bus.serve(
        services::PRESENCE,
        Arc::new(move |incoming| {
            // Send an empty response until the two nodes have compared their histories. If this node's data directory
            // was restored from an old copy, its claims to lead shards may be invalid.
            let is_verified = screen.admits(incoming.node);
            let led = weak
                .upgrade()
                .filter(|_| is_verified)
                .map(|node| led_by(&node, !incoming.payload.is_empty()))
                .unwrap_or_default();
            Box::pin(std::future::ready(Ok(Body::from(led))))
        }),
    );
}

fn led_by(node: &ClusterNode, with_indexes: bool) -> Vec<u8> {
    let mut led = vec![u8::from(node.factory.counters.budget.is_full())];
    for (id, shard) in &node.shards.by_id() {
        let now = *shard.leadership().borrow();
        if now.role == Role::Leader {
            led.extend_from_slice(&id.0.to_le_bytes());
            led.extend_from_slice(&now.term.to_le_bytes());
            if with_indexes {
                led.extend_from_slice(&shard.applied_index().0.to_le_bytes());
            }
        }
    }
    led
}

/// Decodes the response to [`poll_presence`] into each shard's ID, its log position, and whether its leader is over its
/// memory limit.
fn read_led(bytes: &[u8]) -> impl Iterator<Item = (ShardId, Position, bool)> {
    let (is_over, entries) = bytes.split_first().map_or((false, bytes), |(flag, entries)| (*flag != 0, entries));
    entries.chunks_exact(size_of::<u32>() + 2 * size_of::<u64>()).filter_map(move |entry| {
        let mut reader = Reader::new(entry, "sign of life");
        let (id, term, index) = (reader.u32().ok()?, reader.u64().ok()?, reader.u64().ok()?);
        Some((ShardId(id), Position { term, index: LogIndex(index) }, is_over))
    })
}

/// Polls the other nodes and tracks the leaders until the node shuts down.
pub(in crate::cluster) async fn watch(node: Weak<ClusterNode>) {
    let (mut peers, mut leaders) = (Peers::default(), Leaders::default());
    let mut rounds = tokio::time::interval(ROUND);
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let Some(node) = node.upgrade() else { return };
        let Some(state) = node.state() else { continue };
        let name = |number: NodeId| state.label(number);
        // Use the bus's list, which includes nodes that are not in the local metadata yet.
        let others = node.bus.known_nodes().into_iter().filter(|number| !state.removed.contains(number));
        let asked = &node;
        let asking = others.map(|number| async move { (number, poll_presence(asked, number).await) });
        let mut led: VecMap<ShardId, (u64, NodeId, bool)> = VecMap::new();
        let own_terms: Vec<_> = node.shards.all().iter().map(|it| (it.id(), it.leadership().borrow().term)).collect();
        let answers = join_all(asking).await;
        node.peers.set_away(answers.iter().filter(|(_, there)| there.is_err()).map(|(number, _)| *number).into_set());
        for (number, there) in answers {
            for (shard, position @ Position { term, .. }, is_over) in there.iter().flat_map(|it| read_led(it)) {
                let newest = led.entry(shard).or_insert((term, number, is_over));
                *newest = (*newest).max((term, number, is_over));
                if newest.0 == term && state.shards.contains_key(&shard) {
                    node.heard_of(shard).lanes.note_position(position);
                }
            }
            match peers.note(number, there.is_ok(), clock::instant()) {
                Some(Change::Away) => {
                    let why = there.err().map_or_else(String::new, |error| error.to_string());
                    tracing::warn!("node {} is unreachable: {why}", name(number));
                }
                Some(Change::Back(after)) => {
                    tracing::warn!("node {} is back after {:.1} s", name(number), after.as_secs_f64());
                }
                None => {}
            }
        }
        // A leader that cannot connect to this node stays in office while the local replica raises its term in failed
        // elections. Treat that leader's claim as at least as recent as the local term.
        for (shard, own_term) in own_terms {
            led.entry(shard).and_modify(|(term, ..)| *term = own_term.max(*term));
        }
        node.peers.note_leaders(&led);
        let seen: Vec<_> = node.shards.by_id().iter().map(|(id, shard)| (*id, *shard.leadership().borrow())).collect();
        let seen = seen.into_iter().filter(|(_, now)| now.role != Role::Stopped).map(|(id, now)| (id, now.leader));
        leaders.0.retain(|id, _| !state.is_retired(*id));
        for line in leaders.note(seen.filter(|(id, _)| !state.is_retired(*id)), clock::instant(), name) {
            tracing::warn!("{line}");
        }
    }
}

/// Polls a node, asking for the applied indexes too. A refusal counts as an empty response.
async fn poll_presence(node: &ClusterNode, number: NodeId) -> Result<Bytes, BusError> {
    let peer = Target::Node(number);
    let answer = match node.bus.call(&peer, Class::Raft, services::PRESENCE, 0, vec![1_u8], ROUND).await {
        Err(BusError::Refused(_)) => Ok(Bytes::new()),
        answered => answered,
    };
    answer.inspect(|_| node.peers.note_heard(number))
}

enum Change {
    Away,
    Back(Duration),
}

/// For each node: when it last responded, and whether it has been logged as unreachable.
#[derive(Default)]
struct Peers(VecMap<NodeId, (Instant, bool)>);

impl Peers {
    fn note(&mut self, node: NodeId, there: bool, now: Instant) -> Option<Change> {
        let (heard, away) = self.0.entry(node).or_insert((now, false));
        if there {
            let silence = now.duration_since(std::mem::replace(heard, now));
            return std::mem::take(away).then_some(Change::Back(silence));
        }
        let is_news = !*away && now.duration_since(*heard) >= AWAY;
        *away |= is_news;
        is_news.then_some(Change::Away)
    }
}

/// The last logged state of a shard.
#[derive(Clone, Copy)]
struct Known {
    leader: Option<NodeId>,
    leaderless_since: Option<Instant>,
}

/// The leaders of the shards that this node has replicas of.
#[derive(Default)]
struct Leaders(VecMap<ShardId, Known>);

impl Leaders {
    /// Records the current leaders, and returns the lines to log.
    fn note(
        &mut self,
        seen: impl Iterator<Item = (ShardId, Option<NodeId>)>,
        now: Instant,
        name: impl Fn(NodeId) -> String,
    ) -> Vec<String> {
        let mut changes: VecMap<(NodeId, Option<NodeId>), Vec<ShardId>> = VecMap::new();
        let mut leaderless = Vec::new();
        for (shard, leader) in seen {
            let known = self.0.entry(shard).or_insert(Known { leader: None, leaderless_since: None });
            match leader {
                Some(leader) if known.leader == Some(leader) => known.leaderless_since = None,
                Some(leader) => {
                    changes.entry((leader, known.leader)).or_default().push(shard);
                    *known = Known { leader: Some(leader), leaderless_since: None };
                }
                None => {
                    let since = *known.leaderless_since.get_or_insert(now);
                    if known.leader.is_some() && now.duration_since(since) >= LEADERLESS {
                        known.leader = None;
                        leaderless.push(shard);
                    }
                }
            }
        }
        let changes = changes.into_iter().map(|((leader, before), shards)| match before {
            Some(before) => {
                format!("node {} leads {} now (previous leader: {})", name(leader), list(&shards), name(before))
            }
            None => format!("node {} leads {}", name(leader), list(&shards)),
        });
        let leaderless = (!leaderless.is_empty()).then(|| format!("no known leader for {}", list(&leaderless)));
        changes.chain(leaderless).collect()
    }
}

/// Formats sorted shard numbers as "shard 3" or "shards 1-4, 7", with at most `RANGES_MAX` ranges.
fn list(shards: &[ShardId]) -> String {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for shard in shards {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == shard.0 => *last = shard.0,
            _ => ranges.push((shard.0, shard.0)),
        }
    }
    let text = |&(first, last): &(u32, u32)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    let named: Vec<String> = ranges.iter().take(RANGES_MAX).map(text).collect();
    let plural = if shards.len() == 1 { "" } else { "s" };
    let left: u32 = ranges.iter().skip(RANGES_MAX).map(|(first, last)| last - first + 1).sum();
    let more = if left == 0 { String::new() } else { format!(" and {left} more") };
    format!("shard{plural} {}{more}", named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(ms: u64) -> Instant {
        use std::sync::OnceLock;
        static START: OnceLock<Instant> = OnceLock::new();
        *START.get_or_init(clock::instant) + Duration::from_millis(ms)
    }

    #[test]
    fn a_node_is_away_once_and_back_once() {
        let mut peers = Peers::default();
        let node = NodeId(1);
        assert!(peers.note(node, true, after(0)).is_none());
        assert!(peers.note(node, false, after(1000)).is_none(), "one lost question");
        assert!(matches!(peers.note(node, false, after(2000)), Some(Change::Away)));
        assert!(peers.note(node, false, after(3000)).is_none());
        assert!(matches!(peers.note(node, true, after(4000)), Some(Change::Back(after)) if after.as_secs() == 4));
        assert!(peers.note(node, true, after(5000)).is_none());
    }

    #[test]
    fn a_thousand_changes_are_a_line() {
        let mut leaders = Leaders::default();
        let name = |node: NodeId| format!("n{}", node.0);
        let all = |leader: Option<u64>| (1..=1000).map(move |id| (ShardId(id), leader.map(NodeId)));
        assert_eq!(leaders.note(all(Some(1)), after(0), name), ["node n1 leads shards 1-1000"]);
        assert!(leaders.note(all(Some(1)), after(1000), name).is_empty());
        assert!(leaders.note(all(None), after(2000), name).is_empty(), "an election");
        assert_eq!(
            leaders.note(all(Some(2)), after(3000), name),
            ["node n2 leads shards 1-1000 now (previous leader: n1)"]
        );
        assert!(leaders.note(all(None), after(4000), name).is_empty());
        assert_eq!(leaders.note(all(None), after(7000), name), ["no known leader for shards 1-1000"]);
        assert!(leaders.note(all(None), after(8000), name).is_empty());
        assert_eq!(leaders.note(all(Some(2)), after(9000), name), ["node n2 leads shards 1-1000"]);
    }

    #[test]
    fn lists_of_shards_are_short() {
        let list = |numbers: &[u32]| list(&numbers.iter().copied().map(ShardId).collect::<Vec<_>>());
        assert_eq!(list(&[3]), "shard 3");
        assert_eq!(list(&[1, 2, 3, 7]), "shards 1-3, 7");
        let odd: Vec<u32> = (0..50).map(|number| number * 2 + 1).collect();
        assert_eq!(list(&odd), "shards 1, 3, 5, 7, 9, 11, 13, 15 and 42 more");
    }
}
