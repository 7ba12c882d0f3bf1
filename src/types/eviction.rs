//! Eviction policies, keyspace memory limits, and amounts of data.

use std::iter::Sum;
use std::ops::{Add, Sub};

use super::ids::Db;

#[derive(Clone, Copy, Debug, PartialEq, Eq, crate::codec::Encode, crate::codec::Decode)]
pub enum Order {
    Lru,
    Lfu,
    Random,
    /// Evicts the key that expires soonest.
    Ttl,
}

/// A value of `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, crate::codec::Encode, crate::codec::Decode)]
pub(crate) enum Policy {
    #[default]
    NoEviction,
    /// Only keys with a TTL can be evicted.
    Volatile(Order),
    /// Any key can be evicted.
    AllKeys(Order),
}

impl Policy {
    /// All policies, with Redis's names.
    pub(crate) const NAMED: [(&str, Self); 8] = [
        ("volatile-lru", Self::Volatile(Order::Lru)),
        ("volatile-lfu", Self::Volatile(Order::Lfu)),
        ("volatile-random", Self::Volatile(Order::Random)),
        ("volatile-ttl", Self::Volatile(Order::Ttl)),
        ("allkeys-lru", Self::AllKeys(Order::Lru)),
        ("allkeys-lfu", Self::AllKeys(Order::Lfu)),
        ("allkeys-random", Self::AllKeys(Order::Random)),
        ("noeviction", Self::NoEviction),
    ];

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::NAMED.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, policy)| policy)
    }

    /// Returns the eviction order, or `None` for `noeviction`.
    pub(crate) fn order(self) -> Option<Order> {
        match self {
            Self::NoEviction => None,
            Self::Volatile(order) | Self::AllKeys(order) => Some(order),
        }
    }

    /// Returns whether the policy may evict a key. `is_volatile` means that the key has a TTL.
    pub(crate) fn evicts(self, is_volatile: bool) -> bool {
        match self {
            Self::NoEviction => false,
            Self::Volatile(_) => is_volatile,
            Self::AllKeys(_) => true,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceLimit {
    /// Maximum size of the keyspace on one node, or 0 for no separate limit.
    pub(crate) max_bytes: u64,
    /// `None` uses the node's policy.
    pub(crate) policy: Option<Policy>,
}

/// A keyspace whose memory use is counted separately.
#[derive(Clone, Debug)]
pub(crate) struct MeteredKeyspace {
    pub(crate) name: String,
    pub(crate) db: Db,
    pub(crate) prefix: Vec<u8>,
    pub(crate) limit: KeyspaceLimit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) keys: u64,
    /// Memory of the keys and their values, including per-key overhead. The memory budget also counts search indexes.
    pub(crate) bytes: u64,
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
