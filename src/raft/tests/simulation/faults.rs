//! Injects random faults into a simulation, and ends them.

mod deposal;

use std::collections::BTreeSet;
use std::time::Duration;

use turmoil::Sim;

use super::world::{Order, World, name};
use super::{Members, chance, frozen};
use crate::types::NodeId;
use deposal::Deposal;

/// The maximum extra latency, on top of `Faults::distance`, while the network is healthy.
pub(super) const USUAL_LATENCY: Duration = Duration::from_millis(4);

#[derive(Clone, Copy)]
enum End {
    Start(u64),
    Repair(u64, u64),
    Release(u64, u64),
    Thaw(tokio::runtime::Id),
    Latency,
    Loss,
}

/// The scripted first membership changes: node 1 leaves, and returns to a snapshot in which it is the only voter.
/// Random faults alone rarely reach this state.
#[derive(Clone, Copy)]
enum Founder {
    Alone,
    Leaving,
    Back,
}

pub(super) struct Faults {
    nodes: u64,
    /// The minimum latency of every message.
    distance: Duration,
    next: Duration,
    next_change: Duration,
    founder: Founder,
    deposal: Deposal,
    /// Nodes whose replica has applied nothing yet.
    empty: BTreeSet<u64>,
    ends: Vec<(Duration, End)>,
    down: BTreeSet<u64>,
    /// Pairs of nodes whose link has a fault.
    cut: BTreeSet<(u64, u64)>,
    pub(super) crashes: u64,
    /// The number of faults that started while the leader was quiescent.
    pub(super) quiescent_faults: u64,
}

impl Faults {
    pub(super) fn new(nodes: u64, distance: Duration, has_deposals: bool) -> Self {
        // Give the nodes time to form a group first.
        let next = Duration::from_millis(1500);
        Self {
            nodes,
            distance,
            next,
            next_change: Duration::from_millis(200),
            founder: Founder::Alone,
            deposal: if has_deposals { Deposal::FIRST } else { Deposal::Never },
            empty: BTreeSet::new(),
            ends: Vec::new(),
            down: BTreeSet::new(),
            cut: BTreeSet::new(),
            crashes: 0,
            quiescent_faults: 0,
        }
    }

    /// Ends the faults that have expired, and starts a new one if it is due.
    pub(super) fn step_faults(&mut self, sim: &mut Sim<'_>, world: &World) {
        let now = sim.elapsed();
        let due: Vec<End> = self.ends.iter().filter(|(at, _)| *at <= now).map(|(_, end)| *end).collect();
        self.ends.retain(|(at, _)| *at > now);
        due.into_iter().for_each(|end| self.finish(sim, end));
        // While writes pause, faults are rarer so that the group can quiesce. Once it has, a fault follows soon.
        let slowness = if world.is_lull() { 4 } else { 1 };
        if now >= self.next || (world.is_quiescent() && chance::one_in(800)) {
            self.next = now + slowness * Duration::from_millis(chance::between(50, 1500));
            self.quiescent_faults += u64::from(world.is_quiescent());
            self.begin(sim, world);
        }
        if world.members == Members::Changing {
            self.interrupt_newcomers(sim, world);
            if now >= self.next_change {
                self.next_change = now + slowness * Duration::from_millis(chance::between(100, 1200));
                self.change_members(world);
            }
        }
        self.step_deposal(sim, world);
    }

    /// Partitions a new replica from its leader when it has started to catch up and sees itself as a voter.
    fn interrupt_newcomers(&mut self, sim: &mut Sim<'_>, world: &World) {
        for node in 1..=self.nodes {
            let Some(group) = world.group(node) else { continue };
            if group.applied().is_none() {
                self.empty.insert(node);
            } else if self.empty.remove(&node)
                && group.status().voters.contains(&NodeId(node))
                && let Some(leader) = world.leader().filter(|leader| *leader != node)
            {
                let until = sim.elapsed() + Duration::from_millis(chance::between(100, 2000));
                self.cut_between(node, leader, until, End::Repair, || sim.partition(name(node), name(leader)));
            }
        }
    }

    fn change_members(&mut self, world: &World) {
        match self.founder {
            Founder::Alone => {
                world.tell(1, Order::Snapshot);
                *world.wanted.lock() = (2..=chance::between(2, self.nodes)).collect();
                self.founder = Founder::Leaving;
            }
            Founder::Leaving if world.replicas.lock().contains(&1) => {}
            Founder::Leaving => {
                world.wanted.lock().insert(1);
                self.founder = Founder::Back;
            }
            Founder::Back => self.change_members_by_chance(world),
        }
    }

    fn change_members_by_chance(&self, world: &World) {
        let any = || chance::between(1, self.nodes + 1);
        match chance::between(0, 5) {
            0 => world.tell(any(), Order::Empty),
            // A new replica may receive this snapshot after the membership in it has become obsolete.
            1 => (1..=self.nodes).for_each(|node| world.tell(node, Order::Snapshot)),
            _ => self.want_voters(world, any()),
        }
    }

    fn want_voters(&self, world: &World, count: u64) {
        let mut wanted = BTreeSet::new();
        while wanted.len() < count as usize {
            wanted.insert(chance::between(1, self.nodes + 1));
        }
        *world.wanted.lock() = wanted;
    }

    pub(super) fn end(&mut self, sim: &mut Sim<'_>) {
        for (_, end) in std::mem::take(&mut self.ends) {
            self.finish(sim, end);
        }
    }

    fn begin(&mut self, sim: &mut Sim<'_>, world: &World) {
        let lasts = Duration::from_millis(chance::between(100, 3000));
        let until = sim.elapsed() + lasts;
        let any = chance::between(1, self.nodes + 1);
        // Aim half of the faults at the leader, where they have more effect.
        let node = if chance::one_in(2) { world.leader().unwrap_or(any) } else { any };
        let other = 1 + (node - 1 + chance::between(1, self.nodes)) % self.nodes;
        let kind = chance::between(0, 11);
        if matches!(kind, 3..=7) && chance::one_in(2) {
            // Outlast the fault, so that the node is still sure of its lease when messages arrive again.
            self.freeze(world, node, until + Duration::from_millis(chance::between(0, 1000)));
        }
        match kind {
            0..=2 => self.crash(sim, world, node, until),
            3 => {
                for other in (1..=self.nodes).filter(|other| *other != node) {
                    self.cut_between(node, other, until, End::Repair, || sim.partition(name(node), name(other)));
                }
            }
            4 => {
                // Partition the nodes into two sets.
                for a in 1..=self.nodes / 2 {
                    for b in self.nodes / 2 + 1..=self.nodes {
                        let (a, b) = (1 + (a + node) % self.nodes, 1 + (b + node) % self.nodes);
                        self.cut_between(a, b, until, End::Repair, || sim.partition(name(a), name(b)));
                    }
                }
            }
            5 => self.cut_between(node, other, until, End::Repair, || sim.partition(name(node), name(other))),
            6 => self.cut_between(node, other, until, End::Repair, || sim.partition_oneway(name(node), name(other))),
            7 => self.cut_between(node, other, until, End::Release, || sim.hold(name(node), name(other))),
            8 => {
                sim.set_max_message_latency(self.distance + Duration::from_millis(chance::between(20, 200)));
                self.ends.push((until, End::Latency));
            }
            9 => {
                sim.set_fail_rate(0.02);
                self.ends.push((until, End::Loss));
            }
            _ if chance::one_in(2) => world.tell(node, Order::Snapshot),
            _ => world.tell(node, Order::HandOver(other)),
        }
    }

    fn freeze(&mut self, world: &World, node: u64, until: Duration) {
        if let Some(runtime) = world.live.lock().get(&node).map(|node| node.runtime) {
            frozen::freeze(runtime);
            self.ends.push((until, End::Thaw(runtime)));
        }
    }

    fn crash(&mut self, sim: &mut Sim<'_>, world: &World, node: u64, until: Duration) {
        if self.down.contains(&node) {
            return;
        }
        let loses_power = chance::one_in(2) && world.can_lose_power();
        world.forget(node);
        sim.crash(name(node));
        if loses_power {
            world.lose_power(node);
        }
        self.crashes += 1;
        self.down.insert(node);
        self.ends.push((until, End::Start(node)));
    }

    fn cut_between(&mut self, a: u64, b: u64, until: Duration, end: fn(u64, u64) -> End, cut: impl FnOnce()) {
        if self.cut.insert((a.min(b), a.max(b))) {
            cut();
            self.ends.push((until, end(a, b)));
        }
    }

    fn finish(&mut self, sim: &mut Sim<'_>, end: End) {
        match end {
            End::Start(node) => {
                self.down.remove(&node);
                sim.bounce(name(node));
            }
            End::Repair(a, b) => {
                self.cut.remove(&(a.min(b), a.max(b)));
                sim.repair(name(a), name(b));
            }
            End::Release(a, b) => {
                self.cut.remove(&(a.min(b), a.max(b)));
                sim.release(name(a), name(b));
            }
            End::Thaw(runtime) => frozen::thaw(runtime),
            End::Latency => sim.set_max_message_latency(self.distance + USUAL_LATENCY),
            End::Loss => sim.set_fail_rate(0.0),
        }
    }
}
