//! Policies of eviction, limits of keyspaces, and amounts of data.

use std::iter::Sum;
use std::ops::{Add, Sub};

use super::ids::Db;

/// The order in which keys are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, crate::codec::Encode, crate::codec::Decode)]
pub enum Order {
    /// The least recently used key first.
    Lru,
    /// The least frequently used key first.
    Lfu,
    /// Any key.
    Random,
    /// The key that expires soonest first.
    Ttl,
}

/// A value of `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, crate::codec::Encode, crate::codec::Decode)]
pub enum Policy {
    /// No key is evicted.
    #[default]
    NoEviction,
    /// Keys with a time to live are evicted.
    Volatile(Order),
    /// All keys are evicted.
    AllKeys(Order),
}

impl Policy {
    /// All policies, with Redis's names.
    pub const NAMED: [(&str, Self); 8] = [
        ("volatile-lru", Self::Volatile(Order::Lru)),
        ("volatile-lfu", Self::Volatile(Order::Lfu)),
        ("volatile-random", Self::Volatile(Order::Random)),
        ("volatile-ttl", Self::Volatile(Order::Ttl)),
        ("allkeys-lru", Self::AllKeys(Order::Lru)),
        ("allkeys-lfu", Self::AllKeys(Order::Lfu)),
        ("allkeys-random", Self::AllKeys(Order::Random)),
        ("noeviction", Self::NoEviction),
    ];

    /// Looks up a policy by its name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMED.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, policy)| policy)
    }

    /// Its order, if it evicts.
    pub fn order(self) -> Option<Order> {
        match self {
            Self::NoEviction => None,
            Self::Volatile(order) | Self::AllKeys(order) => Some(order),
        }
    }

    /// Is true if it may evict a key that has, or has not, a time to live.
    pub fn evicts(self, is_volatile: bool) -> bool {
        match self {
            Self::NoEviction => false,
            Self::Volatile(_) => is_volatile,
            Self::AllKeys(_) => true,
        }
    }
}

/// The settings of a keyspace about memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceLimit {
    /// Most bytes of its keys on one node; 0 for no limit of its own.
    pub max_bytes: u64,
    /// Its policy, if that is not left to the node.
    pub policy: Option<Policy>,
}

/// A keyspace whose bytes are counted apart.
#[derive(Clone, Debug)]
pub struct MeteredKeyspace {
    /// Its name.
    pub name: String,
    /// Its database.
    pub db: Db,
    /// Its keys start with this.
    pub prefix: Vec<u8>,
    /// Its settings.
    pub limit: KeyspaceLimit,
}

/// A number of keys, and the memory that they take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// The keys.
    pub keys: u64,
    /// Their bytes, with values and indexes.
    pub bytes: u64,
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Amount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { keys: self.keys - other.keys, bytes: self.bytes - other.bytes }
    }
}

impl Sum for Amount {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::default(), Self::add)
    }
}
