//! Read consistency policies.

/// Which replica may serve a read, and what it must wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum ReadPolicy {
    /// The leader serves reads while it holds its lease, and otherwise confirms its leadership with a quorum.
    Lease = 0,
    /// The leader confirms its leadership with a quorum for each batch of reads.
    #[default]
    ReadIndex = 1,
    /// Any replica serves the read once it has applied a read index that the leader has confirmed with a quorum.
    Follower = 2,
    /// Any replica serves the read from its current state, which may be stale.
    Stale = 3,
}

impl ReadPolicy {
    /// All policies, indexed by their number.
    pub const ALL: [Self; 4] = [Self::Lease, Self::ReadIndex, Self::Follower, Self::Stale];

    /// Returns the name used in settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lease => "lease",
            Self::ReadIndex => "read-index",
            Self::Follower => "follower",
            Self::Stale => "stale",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| policy.name().eq_ignore_ascii_case(name))
    }

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// Returns whether a follower may serve the read.
    pub(crate) fn any_replica(self) -> bool {
        matches!(self, Self::Follower | Self::Stale)
    }

    /// Returns whether each read is confirmed with a quorum, so that it trusts no clock.
    pub(crate) fn asks_majority(self) -> bool {
        matches!(self, Self::ReadIndex | Self::Follower)
    }

    /// Returns the weakest policy that satisfies both. `Lease` needs the leader and `Follower` trusts no clock, so
    /// together they need `ReadIndex`.
    #[must_use]
    pub(crate) fn stricter(self, other: Self) -> Self {
        match (self, other) {
            (Self::Stale, policy) | (policy, Self::Stale) => policy,
            _ if self == other => self,
            _ => Self::ReadIndex,
        }
    }

    /// Returns this policy, or `Follower` in place of `Stale`.
    #[must_use]
    pub fn linearizable(self) -> Self {
        if self == Self::Stale { Self::Follower } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_round_trip() {
        for policy in ReadPolicy::ALL {
            assert_eq!(ReadPolicy::from_name(policy.name()), Some(policy));
            assert_eq!(ReadPolicy::from_number(policy as u8), Some(policy));
        }
        assert_eq!(ReadPolicy::from_name("READ-INDEX"), Some(ReadPolicy::ReadIndex));
        assert_eq!((ReadPolicy::from_name("any"), ReadPolicy::from_number(4)), (None, None));
    }

    #[test]
    fn the_stricter_of_two_does_not_depend_on_their_order() {
        for one in ReadPolicy::ALL {
            assert_eq!(one.stricter(one), one);
            for other in ReadPolicy::ALL {
                assert_eq!(one.stricter(other), other.stricter(one));
                assert!(!one.stricter(other).any_replica() || (one.any_replica() && other.any_replica()));
            }
            assert_eq!(one.stricter(ReadPolicy::Stale), one);
        }
        assert_eq!(ReadPolicy::Follower.stricter(ReadPolicy::Lease), ReadPolicy::ReadIndex);
    }
}
