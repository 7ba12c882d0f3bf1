//! Deposes a leader whose lease clock is frozen. If members change, this happens during a change or soon after one.
//!
//! Random faults rarely do this: the group often has too few voters, or too many other faults, to elect a successor.
//! The old leader keeps its links to a random minority, which may include learners and removed voters.

use std::collections::BTreeSet;
use std::time::Duration;

use turmoil::Sim;

use super::super::world::{World, name, sides};
use super::super::{Members, chance};
use super::{End, Faults, Founder};

/// How long other faults pause while the group gets enough voters.
const PREPARATION_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy)]
pub(super) enum Deposal {
    Never,
    DueAt(Duration),
    PreparingUntil(Duration),
}

impl Deposal {
    pub(super) const FIRST: Self = Self::DueAt(Duration::from_secs(4));
}

fn between_ms(least: u64, most: u64) -> Duration {
    Duration::from_millis(chance::between(least, most))
}

impl Faults {
    pub(super) fn step_deposal(&mut self, sim: &mut Sim<'_>, world: &World) {
        let now = sim.elapsed();
        let is_changing = world.members == Members::Changing;
        match self.deposal {
            Deposal::DueAt(at) if now >= at && (!is_changing || matches!(self.founder, Founder::Back)) => {
                self.end(sim);
                if is_changing {
                    self.want_voters(world, chance::between(3, self.nodes + 1));
                }
                (self.next, self.next_change) = (now + PREPARATION_MAX, now + PREPARATION_MAX);
                self.deposal = Deposal::PreparingUntil(now + PREPARATION_MAX);
            }
            Deposal::PreparingUntil(limit) if now >= limit => self.deposal = Deposal::DueAt(now + PREPARATION_MAX),
            Deposal::PreparingUntil(_) => {
                if let Some((leader, majority)) = self.choose_majority(world) {
                    self.depose(sim, world, leader, &majority);
                }
            }
            Deposal::DueAt(_) | Deposal::Never => {}
        }
    }

    /// At a random moment, returns the leader and some other nodes that can elect a successor.
    fn choose_majority(&self, world: &World) -> Option<(u64, BTreeSet<u64>)> {
        let leader = world.leader().filter(|_| self.cut.is_empty())?;
        let group = world.group(leader)?;
        // A joint configuration is brief, so it needs higher odds.
        if !chance::one_in(if group.is_changing() { 50 } else { 400 }) {
            return None;
        }
        let sides = sides(&group);
        let is_trusted = |node: &&u64| world.group(**node).is_some_and(|group| !group.status().untrusted);
        let can_elect = |nodes: &BTreeSet<u64>| {
            sides.iter().all(|side| side.intersection(nodes).filter(is_trusted).count() * 2 > side.len())
        };
        let mut majority: BTreeSet<u64> = (1..=self.nodes).filter(|node| *node != leader).collect();
        for node in 1..=self.nodes {
            if chance::one_in(2) && majority.remove(&node) && !can_elect(&majority) {
                majority.insert(node);
            }
        }
        can_elect(&majority).then_some((leader, majority))
    }

    fn depose(&mut self, sim: &mut Sim<'_>, world: &World, leader: u64, majority: &BTreeSet<u64>) {
        let now = sim.elapsed();
        let until = now + between_ms(2000, 3000);
        self.freeze(world, leader, until + between_ms(0, 500));
        // A leader that proposes a change cannot commit it, and then leaves all reads to the core.
        if !chance::one_in(4) {
            *world.stalled_controller.lock() = Some((leader, until));
        }
        for a in (1..=self.nodes).filter(|node| !majority.contains(node)) {
            for &b in majority {
                self.cut_between(a, b, until, End::Repair, || sim.partition(name(a), name(b)));
            }
        }
        // The successor goes on to change the members.
        (self.next, self.next_change) = (now + between_ms(1500, 2500), now + between_ms(100, 1200));
        self.deposal = Deposal::DueAt(until + between_ms(500, 2500));
    }
}
