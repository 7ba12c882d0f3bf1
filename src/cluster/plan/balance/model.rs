//! The balancer's types: loads, the policy and decisions. Loads are in cores: 0.5 is half of one core's time.

use std::collections::BTreeMap;
use std::ops::{Add, Mul, RangeInclusive};

use crate::cluster::metadata::records::Move;
use crate::types::{NodeId, ShardId};

/// A node is overloaded above this multiple of the mean load, or of its busiest slot's load if that is higher.
pub(crate) const OVERLOAD: f64 = 1.10;
/// A plan relieves nodes down to this multiple of the mean load. The gap to [`OVERLOAD`] is the hysteresis.
pub(crate) const AIM: f64 = 1.05;
/// A key or slot is hot if it causes at least this fraction of the mean node load. For a key, that mean counts as at
/// least [`Policy::load_min`].
pub const HOT: f64 = 0.25;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SlotLoad {
    /// Commands per second.
    pub operations: f64,
    /// The load on the shard's leader.
    pub leader: f64,
    /// The load on each follower.
    pub follower: f64,
}

impl Add for SlotLoad {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            operations: self.operations + other.operations,
            leader: self.leader + other.leader,
            follower: self.follower + other.follower,
        }
    }
}

impl Mul<f64> for SlotLoad {
    type Output = Self;

    fn mul(self, factor: f64) -> Self {
        Self { operations: self.operations * factor, leader: self.leader * factor, follower: self.follower * factor }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotSize {
    pub keys: u64,
    /// An estimate of the data size.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The half-life of the averages, and the unit of all waiting times. Must not be 0.
    pub half_life_ms: u64,
    /// A node with less load is never overloaded.
    pub load_min: f64,
    /// The most bytes that one plan sends to a node.
    pub budget_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Makes another replica the shard's preferred leader.
    Lead {
        shard: ShardId,
        to: NodeId,
    },
    Move(Move),
    /// Migrates slots, which become virtual nodes of the target.
    Migrate {
        source: ShardId,
        target: ShardId,
        /// In ascending order.
        slots: Vec<RangeInclusive<u16>>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Why {
    /// This node has too much load.
    Load(NodeId),
    /// The source shard has too much data.
    Size,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    pub action: Action,
    pub(crate) why: Why,
    /// The total bytes that the action copies to all replicas.
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The decisions, in the order in which they are applied to the layout.
    pub decisions: Vec<Decision>,
    /// Each node's load before and after the decisions.
    pub loads: BTreeMap<NodeId, [f64; 2]>,
    /// The mean load of the nodes that have replicas and may lead.
    pub mean: f64,
}

impl Plan {
    /// Returns the highest node load before and after the plan, as multiples of the mean.
    pub fn busiest(&self) -> [f64; 2] {
        let most = |when: usize| self.loads.values().map(|loads| loads[when]).fold(0.0, f64::max);
        [0, 1].map(|when| if self.mean > 0.0 { most(when) / self.mean } else { 1.0 })
    }
}
