use super::*;

const SHARD: ShardId = ShardId(1);
const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Three nodes that probe each other in lockstep.
struct World {
    nodes: [Reachability; 3],
    now: Instant,
    /// The `(from, to)` pairs where `from` cannot connect to `to`.
    cut: Vec<(usize, usize)>,
    down: Option<usize>,
    full: Option<usize>,
}

impl World {
    fn new() -> Self {
        let mut world =
            Self { nodes: Default::default(), now: crate::clock::instant(), cut: Vec::new(), down: None, full: None };
        world.run_ms(1000);
        world
    }

    fn run_ms(&mut self, duration_ms: u64) {
        let timing = Timing::new(Duration::from_secs(1), ALL.len());
        for _ in 0..duration_ms / 250 {
            self.now += timing.interval;
            let (now, down) = (self.now, self.down);
            for from in (0..3).filter(|from| Some(*from) != down) {
                let refusing = (self.full == Some(from)).then_some(SHARD).into_iter().collect();
                let own = Condition { refusing, ..Condition::default() };
                self.nodes[from].update((ALL[from], own), &BTreeSet::from(ALL), timing, now);
                for to in (0..3).filter(|to| *to != from) {
                    let arrives = Some(to) != down && !self.cut.contains(&(from, to));
                    self.nodes[from].note_probe(ALL[to], arrives, now);
                    for (sender, receiver) in [(from, to), (to, from)].into_iter().filter(|_| arrives) {
                        let gossip = self.nodes[sender].gossip_for(ALL[receiver], now);
                        self.nodes[receiver].note_gossip(ALL[sender], gossip, now);
                    }
                }
            }
        }
    }

    /// Returns the nodes to which a leader would transfer leadership.
    fn better_than(&self, leader: usize) -> Vec<usize> {
        let of = |node: usize, evidence| self.nodes[leader].impairment(ALL[node], SHARD, &ALL, evidence);
        (0..3).filter(|other| of(*other, Evidence::Suspected) < of(leader, Evidence::Confirmed)).collect()
    }

    fn may_return(&self, leader: usize, to: usize) -> bool {
        let of = |node: usize| self.nodes[leader].impairment(ALL[node], SHARD, &ALL, Evidence::Recent);
        of(to) <= of(leader)
    }
}

#[test]
fn both_ends_of_a_cut_link_prefer_the_third_node() {
    let mut world = World::new();
    world.cut = vec![(0, 1), (1, 0)];
    world.run_ms(2250);
    assert_eq!([0, 1, 2].map(|leader| world.better_than(leader)), [vec![2], vec![2], vec![]]);
}

#[test]
fn only_the_node_that_accepts_no_connections_steps_down() {
    let mut world = World::new();
    for (cut, duration_ms) in [(vec![(1, 0), (2, 0)], 3000), (vec![(1, 0)], 750), (vec![], 3000)] {
        world.cut = cut;
        for _ in 0..duration_ms / 250 {
            world.run_ms(250);
            assert!(world.better_than(1).is_empty() && world.better_than(2).is_empty());
        }
        if world.cut.len() == 2 {
            assert_eq!(world.better_than(0), [1, 2]);
        }
    }
}

#[test]
fn a_node_that_dies_and_returns_impairs_no_leader() {
    let mut world = World::new();
    for down in [Some(2), None] {
        world.down = down;
        for _ in 0..20 {
            world.run_ms(250);
            assert!(!world.nodes[0].is_impaired(ALL[0]) && !world.nodes[1].is_impaired(ALL[1]));
        }
    }
    assert!(world.may_return(0, 2));
}

#[test]
fn leadership_returns_only_after_the_hold_time() {
    let faults: [fn(&mut World); 2] = [|world| world.full = Some(0), |world| world.cut = vec![(0, 1), (1, 0)]];
    for fault in faults {
        let mut world = World::new();
        fault(&mut world);
        world.run_ms(60_000);
        assert!(world.better_than(0).contains(&2) && !world.may_return(2, 0));
        (world.full, world.cut) = (None, Vec::new());
        world.run_ms(4000);
        assert!(!world.may_return(2, 0));
        world.run_ms(3000);
        assert!(world.may_return(2, 0));
    }
}

#[test]
fn overlapping_processes_are_duplicates_and_a_restart_is_not() {
    let (mut table, start) = (Reachability::default(), crate::clock::instant());
    let mut probe = |port: u16, at_ms: u64| {
        table.note_process(ALL[1], IpAddr::from([127, 0, 0, 1]), port, start + Duration::from_millis(at_ms));
        table.findings(|_| true).duplicates
    };
    for (port, at_ms) in [(1, 0), (1, 2000), (2, 2100), (1, 2200), (2, 4000)] {
        assert!(probe(port, at_ms).is_empty());
    }
    assert_eq!(probe(1, 4000)[&ALL[1]], ["127.0.0.1:1", "127.0.0.1:2"]);
    assert_eq!(table.findings(|_| false).unknown_peers.len(), 2);
}

#[test]
fn a_link_is_slow_only_while_all_recent_probes_are() {
    let (mut own, slow) = (Reachability::default(), Duration::from_millis(400));
    let mut probe = |round_trip| {
        own.note_round_trip(ALL[1], round_trip);
        own.slow_links()
    };
    assert!(
        [slow, slow, slow, Duration::from_millis(250), slow, slow, slow].into_iter().all(|it| probe(it).is_empty())
    );
    assert_eq!(probe(slow), [(ALL[1], slow)]);
    own.note_probe(ALL[1], false, crate::clock::instant());
    assert!(own.slow_links().is_empty(), "a node that is down has another problem");
}
