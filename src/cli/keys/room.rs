//! Estimates how many bytes of replies a server can buffer without evicting keys.

use super::info::Info;

/// The reply bytes per round trip if the server has plenty of memory.
const BATCH_MAX_BYTES: u64 = 1 << 20;
/// The reply bytes per round trip if the server has very little memory.
const BATCH_MIN_BYTES: u64 = 16 << 10;
/// Memory to leave free for the smallest batch, and for the latency histogram that Redis allocates at the first use of
/// each command.
const RESERVE_BYTES: u64 = 80 << 10;

/// A server's free memory below its `maxmemory`, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Unlimited,
    Unknown,
    /// Exceeding this evicts no keys.
    Soft(u64),
    /// Exceeding this makes the server evict keys.
    Hard(u64),
}

impl Room {
    /// `general` has the default INFO sections. `memory` may be newer, and needs only the memory section.
    pub(super) fn of(general: &Info, memory: &Info) -> Self {
        let free_bytes = match (memory.number("maxmemory"), memory.number("used_memory")) {
            (Some(0), _) => return Self::Unlimited,
            (Some(limit), Some(used)) => {
                limit.saturating_add(memory.number("mem_not_counted_for_evict").unwrap_or(0)).saturating_sub(used)
            }
            _ if general.field("kvrocks_version").is_some() => return Self::Unlimited,
            _ => return Self::Unknown,
        };
        let policy = memory.field("maxmemory_policy").unwrap_or_default();
        let nothing_expires = general.keyspace().is_some_and(|all| all.iter().all(|(_, count)| count.expiring == 0));
        // Replies cause no eviction on a replica (only its primary evicts) or on kvorum (it ignores brief peaks).
        let is_exempt = general.field("role") == Some("slave") || general.field("kvorum_version").is_some();
        if is_exempt || policy == "noeviction" || (policy.starts_with("volatile") && nothing_expires) {
            Self::Soft(free_bytes)
        } else {
            Self::Hard(free_bytes)
        }
    }

    /// Returns the reply bytes to request in one round trip.
    pub(super) fn batch_bytes(self) -> u64 {
        match self {
            Self::Unlimited => BATCH_MAX_BYTES,
            Self::Unknown => 2 * BATCH_MIN_BYTES,
            Self::Soft(free) | Self::Hard(free) => {
                (free.saturating_sub(RESERVE_BYTES) / 4).clamp(BATCH_MIN_BYTES, BATCH_MAX_BYTES)
            }
        }
    }

    /// Returns how much memory the server lacks to buffer a reply without evicting. Allows for its allocator rounding
    /// up by at most a quarter.
    pub(super) fn missing_bytes(self, reply_bytes: u64) -> u64 {
        let Self::Hard(free) = self else { return 0 };
        reply_bytes.saturating_add(reply_bytes / 4 + RESERVE_BYTES).saturating_sub(free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_would_evict_has_a_hard_limit() {
        for (fields, expected) in [
            ("", Room::Unknown),
            ("kvrocks_version:2", Room::Unlimited),
            ("maxmemory:0", Room::Unlimited),
            ("maxmemory:100", Room::Hard(10)),
            ("maxmemory:80", Room::Hard(0)),
            ("maxmemory:80\nmem_not_counted_for_evict:15", Room::Hard(5)),
            ("maxmemory:100\nrole:slave", Room::Soft(10)),
            ("maxmemory:100\nkvorum_version:1", Room::Soft(10)),
            ("maxmemory:100\nmaxmemory_policy:noeviction", Room::Soft(10)),
            ("maxmemory:100\nmaxmemory_policy:volatile-lru\n# Keyspace\ndb0:keys=2,expires=0", Room::Soft(10)),
            ("maxmemory:100\nmaxmemory_policy:volatile-lru\n# Keyspace\ndb7:keys=2,expires=1", Room::Hard(10)),
        ] {
            let info = Info(format!("used_memory:90\r\n{fields}"));
            assert_eq!(Room::of(&info, &info), expected, "{fields}");
        }
    }
}
