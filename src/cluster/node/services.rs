//! The numbers of this layer's services on the bus. A number keeps its meaning for ever: nodes of two builds talk during an upgrade.

use crate::bus::SERVICE_FIRST_FREE;

/// Commands of a client for one shard.
pub(in crate::cluster) const FORWARD: u8 = SERVICE_FIRST_FREE;
/// A question, see `ask`.
pub(super) const ASK: u8 = SERVICE_FIRST_FREE + 1;
/// Come into this cluster.
pub(in crate::cluster) const JOIN: u8 = SERVICE_FIRST_FREE + 2;
/// A client's request that waits.
pub(in crate::cluster) const REMOTE_WAIT: u8 = SERVICE_FIRST_FREE + 3;
/// Such a client waits no more.
pub(in crate::cluster) const CALL_OFF: u8 = SERVICE_FIRST_FREE + 4;
/// Are you there?
pub(in crate::cluster) const PRESENCE: u8 = SERVICE_FIRST_FREE + 5;
/// How are you? See `reports`.
pub(in crate::cluster) const REPORT: u8 = SERVICE_FIRST_FREE + 6;
/// Here I am; see `addresses`.
pub(super) const ANNOUNCE: u8 = SERVICE_FIRST_FREE + 7;
/// Am I a member of this shard? See `membership`.
pub(in crate::cluster) const MEMBERSHIP: u8 = SERVICE_FIRST_FREE + 8;
/// Are you an empty node, and which? See `join`.
pub(in crate::cluster) const IDENTIFY: u8 = SERVICE_FIRST_FREE + 9;
/// Messages for subscribers; see `publishing`.
pub(in crate::cluster) const PUBLISH: u8 = SERVICE_FIRST_FREE + 10;
/// How many subscribers have you? See `subscriptions`.
pub(in crate::cluster) const COUNT_SUBSCRIBERS: u8 = SERVICE_FIRST_FREE + 20;
/// In which slots have you subscribers? See `subscriptions`.
pub(in crate::cluster) const GRANT_SLOT_LEASE: u8 = SERVICE_FIRST_FREE + 21;
/// I have subscribers in more slots now.
pub(in crate::cluster) const REVOKE_SLOT_LEASE: u8 = SERVICE_FIRST_FREE + 22;
/// Which keys have changed? See `invalidations`.
pub(in crate::cluster) const INVALIDATIONS: u8 = SERVICE_FIRST_FREE + 11;
/// End a script that runs long; see `scripts`.
pub(in crate::cluster) const KILL_SCRIPT: u8 = SERVICE_FIRST_FREE + 12;
/// Apply the newest users; see `users`.
pub(in crate::cluster) const USERS: u8 = SERVICE_FIRST_FREE + 13;
/// Offer keys, or evict them; see `evictor`.
pub(in crate::cluster) const EVICTION: u8 = SERVICE_FIRST_FREE + 15;
/// Hold for an import, or sync your log; see `replication`.
pub(in crate::cluster) const REPLICATION: u8 = SERVICE_FIRST_FREE + 16;
/// How many cores have you? See `census`.
pub(in crate::cluster) const CORES: u8 = SERVICE_FIRST_FREE + 29;
/// Retire these shards, and say which shards yours wait for; see `census`.
pub(in crate::cluster) const RETIRE: u8 = SERVICE_FIRST_FREE + 30;
/// What load have you had since I asked last? See `balancing`.
pub(in crate::cluster) const LOAD: u8 = SERVICE_FIRST_FREE + 27;
/// A question about the load, to the coordinator.
pub(in crate::cluster) const BALANCE: u8 = SERVICE_FIRST_FREE + 28;
/// Answer when you have the newest metadata; see `catch_up`.
pub(in crate::cluster) const CATCH_UP: u8 = SERVICE_FIRST_FREE + 14;
/// Which encoding settings have your replicas? See `old_encodings`.
pub(in crate::cluster) const ENCODINGS: u8 = SERVICE_FIRST_FREE + 160;
/// My disk is full; see `full_disks`.
pub(in crate::cluster) const DISK_FULL: u8 = SERVICE_FIRST_FREE + 41;
/// Which migrations are held up? See `migration`.
pub(in crate::cluster) const DELAYS: u8 = SERVICE_FIRST_FREE + 24;
/// A message of a migration of slots; see `migration`.
pub(in crate::cluster) const MIGRATION: u8 = SERVICE_FIRST_FREE + 23;
/// Is my data directory the one that you know? See `restore`.
pub(in crate::cluster) const VERIFY: u8 = SERVICE_FIRST_FREE + 40;
/// Digests of slots, and what follows from them; see `scrub`.
pub(in crate::cluster) const SCRUB: u8 = SERVICE_FIRST_FREE + 45;
/// Can I reach you, and how are you? See `probes`.
pub(in crate::cluster) const PROBE: u8 = SERVICE_FIRST_FREE + 50;
/// A copy of the metadata for a removed node; see `removed`.
pub(in crate::cluster) const METADATA_COPY: u8 = SERVICE_FIRST_FREE + 51;
/// Answer when your messages have reached the other nodes; see `publishing`.
pub(in crate::cluster) const FLUSH_MESSAGES: u8 = SERVICE_FIRST_FREE + 57;
/// A call of a transaction across shards; see `participants`.
pub(in crate::cluster) const TRANSACT: u8 = SERVICE_FIRST_FREE + 60;
/// How far have you archived? See `backup`.
pub(in crate::cluster) const BACKUP_PROGRESS: u8 = SERVICE_FIRST_FREE + 80;
/// An operator's request about backups, to the coordinator.
pub(in crate::cluster) const BACKUP_ORDER: u8 = SERVICE_FIRST_FREE + 79;
/// Has this key something for a blocked client? See `remote_probe`.
pub(in crate::cluster) const KEY_PROBE: u8 = SERVICE_FIRST_FREE + 70;
/// Where are the shards that you lead? Hold or resume them; see `marks`.
pub(in crate::cluster) const BACKUP_HOLD: u8 = SERVICE_FIRST_FREE + 83;
/// A mark before a flush, to the coordinator; see `marks`.
pub(in crate::cluster) const BACKUP_FLUSH: u8 = SERVICE_FIRST_FREE + 84;
/// Upload the entries that my log lacks; see `archiver`.
pub(in crate::cluster) const BACKUP_SEGMENT: u8 = SERVICE_FIRST_FREE + 85;
/// How far have you come in forming a cluster? See `forming`.
pub(in crate::cluster) const STANDING: u8 = SERVICE_FIRST_FREE + 120;
/// Add me to your cluster; see `forming`.
pub(in crate::cluster) const ADMIT: u8 = SERVICE_FIRST_FREE + 121;
/// Pause or resume your clients; see `pauses`.
pub(in crate::cluster) const PAUSE: u8 = SERVICE_FIRST_FREE + 122;
/// How many requests have your clients sent? See `balancing`.
pub(in crate::cluster) const REQUESTS: u8 = SERVICE_FIRST_FREE + 123;
/// A question about your clients or cached scripts; see `clients`.
pub(in crate::cluster) const CLIENTS: u8 = SERVICE_FIRST_FREE + 124;
/// Like [`KEY_PROBE`], with the client's place among those who wait.
pub(in crate::cluster) const KEY_TURN: u8 = SERVICE_FIRST_FREE + 125;
/// My clients wait for these keys; see `awaited`.
pub(in crate::cluster) const AWAITED_KEYS: u8 = SERVICE_FIRST_FREE + 126;
/// What became of this write? See `recovery`.
pub(in crate::cluster) const RESOLVE: u8 = SERVICE_FIRST_FREE + 140;
/// The pauses that I took have ended with my process; see `pauses`.
pub(in crate::cluster) const WITHDRAW_PAUSES: u8 = SERVICE_FIRST_FREE + 141;
