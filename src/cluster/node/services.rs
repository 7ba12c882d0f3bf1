//! The numbers of the cluster's bus services. A number must never change its meaning, because different builds
//! communicate during an upgrade.

use crate::bus::SERVICE_FIRST_FREE;

/// Executes a client's commands on one shard; see `forwarding`.
pub(in crate::cluster) const FORWARD: u8 = SERVICE_FIRST_FREE;
/// Small RPCs; see `ask`.
pub(super) const ASK: u8 = SERVICE_FIRST_FREE + 1;
/// Invites a node into a cluster; see `join`.
pub(in crate::cluster) const JOIN: u8 = SERVICE_FIRST_FREE + 2;
/// Lets a blocked client wait at a leader; see `remote_wait`.
pub(in crate::cluster) const REMOTE_WAIT: u8 = SERVICE_FIRST_FREE + 3;
/// Cancels a `REMOTE_WAIT`.
pub(in crate::cluster) const CANCEL_WAIT: u8 = SERVICE_FIRST_FREE + 4;
/// A liveness poll; see `observer`.
pub(in crate::cluster) const PRESENCE: u8 = SERVICE_FIRST_FREE + 5;
/// Returns a node's report; see `reports`.
pub(in crate::cluster) const REPORT: u8 = SERVICE_FIRST_FREE + 6;
/// Announces the sender's endpoint; see `addresses`.
pub(super) const ANNOUNCE: u8 = SERVICE_FIRST_FREE + 7;
/// Returns the sender's membership in a shard; see `membership`.
pub(in crate::cluster) const MEMBERSHIP: u8 = SERVICE_FIRST_FREE + 8;
/// Returns the name of an empty node; see `join`.
pub(in crate::cluster) const IDENTIFY: u8 = SERVICE_FIRST_FREE + 9;
/// Delivers published messages; see `publishing`.
pub(in crate::cluster) const PUBLISH: u8 = SERVICE_FIRST_FREE + 10;
/// Counts a node's subscribers; see `subscriptions`.
pub(in crate::cluster) const COUNT_SUBSCRIBERS: u8 = SERVICE_FIRST_FREE + 20;
/// Returns the slots in which a node has subscribers; see `subscriptions`.
pub(in crate::cluster) const GRANT_SLOT_LEASE: u8 = SERVICE_FIRST_FREE + 21;
/// Announces that the sender has subscribers in more slots.
pub(in crate::cluster) const REVOKE_SLOT_LEASE: u8 = SERVICE_FIRST_FREE + 22;
/// Returns the keys that have changed, for client-side caching; see `invalidations`.
pub(in crate::cluster) const INVALIDATIONS: u8 = SERVICE_FIRST_FREE + 11;
/// Kills a long-running script; see `scripts`.
pub(in crate::cluster) const KILL_SCRIPT: u8 = SERVICE_FIRST_FREE + 12;
/// Makes a node apply the newest users; see `users`.
pub(in crate::cluster) const USERS: u8 = SERVICE_FIRST_FREE + 13;
/// Returns eviction candidates, or evicts keys; see `evictor`.
pub(in crate::cluster) const EVICTION: u8 = SERVICE_FIRST_FREE + 15;
/// Updates an import's write block and time on a node, or syncs the node's log; see `replication`.
pub(in crate::cluster) const REPLICATION: u8 = SERVICE_FIRST_FREE + 16;
/// Returns a node's core count; see `census`.
pub(in crate::cluster) const CORES: u8 = SERVICE_FIRST_FREE + 29;
/// Retires shards, and returns the open hand-overs of the shards that a node leads; see `census`.
pub(in crate::cluster) const RETIRE: u8 = SERVICE_FIRST_FREE + 30;
/// Returns a node's load since the previous call; see `balancing`.
pub(in crate::cluster) const LOAD: u8 = SERVICE_FIRST_FREE + 27;
/// Asks the coordinator about the load and its balancing; see `balancing`.
pub(in crate::cluster) const BALANCE: u8 = SERVICE_FIRST_FREE + 28;
/// Returns once a node has the newest metadata; see `catch_up`.
pub(in crate::cluster) const CATCH_UP: u8 = SERVICE_FIRST_FREE + 14;
/// Returns the encoding settings of a node's replicas; see `legacy::encodings`.
pub(in crate::cluster) const ENCODINGS: u8 = SERVICE_FIRST_FREE + 160;
/// Announces that the sender's disk is full; see `full_disks`.
pub(in crate::cluster) const DISK_FULL: u8 = SERVICE_FIRST_FREE + 41;
/// Returns the delayed migrations; see `migration`.
pub(in crate::cluster) const DELAYS: u8 = SERVICE_FIRST_FREE + 24;
/// A slot migration message; see `migration`.
pub(in crate::cluster) const MIGRATION: u8 = SERVICE_FIRST_FREE + 23;
/// Compares the histories of two nodes' data directories; see `restore`.
pub(in crate::cluster) const VERIFY: u8 = SERVICE_FIRST_FREE + 40;
/// Compares the digests of slots, and acts on the result; see `scrub`.
pub(in crate::cluster) const SCRUB: u8 = SERVICE_FIRST_FREE + 45;
/// Checks reachability, and exchanges node conditions; see `probes`.
pub(in crate::cluster) const PROBE: u8 = SERVICE_FIRST_FREE + 50;
/// Returns a copy of the metadata to a removed node; see `removed`.
pub(in crate::cluster) const METADATA_COPY: u8 = SERVICE_FIRST_FREE + 51;
/// Returns once a node's published messages have reached the other nodes; see `publishing`.
pub(in crate::cluster) const FLUSH_MESSAGES: u8 = SERVICE_FIRST_FREE + 57;
/// A call of a cross-shard transaction; see `participants`.
pub(in crate::cluster) const TRANSACT: u8 = SERVICE_FIRST_FREE + 60;
/// Returns a node's archiving progress; see `backup`.
pub(in crate::cluster) const BACKUP_PROGRESS: u8 = SERVICE_FIRST_FREE + 80;
/// An operator's request about backups, to the coordinator.
pub(in crate::cluster) const BACKUP_ORDER: u8 = SERVICE_FIRST_FREE + 79;
/// A blocked client's long poll of its keys, at their leader; see `remote_probe`.
pub(in crate::cluster) const KEY_PROBE: u8 = SERVICE_FIRST_FREE + 70;
/// Returns the log positions of the shards that a node leads, and holds or resumes them; see `marks`.
pub(in crate::cluster) const BACKUP_HOLD: u8 = SERVICE_FIRST_FREE + 83;
/// Asks the coordinator to record a restore point before a flush; see `marks`.
pub(in crate::cluster) const BACKUP_FLUSH: u8 = SERVICE_FIRST_FREE + 84;
/// Asks a node to upload entries that the sender's log lacks; see `archiver`.
pub(in crate::cluster) const BACKUP_SEGMENT: u8 = SERVICE_FIRST_FREE + 85;
/// Returns how far a node is in its planned stop; see `backup`.
pub(in crate::cluster) const BACKUP_STOP: u8 = SERVICE_FIRST_FREE + 86;
/// Returns a node's progress in forming a cluster; see `forming`.
pub(in crate::cluster) const STANDING: u8 = SERVICE_FIRST_FREE + 120;
/// Asks a member to add the sender to its cluster; see `forming`.
pub(in crate::cluster) const ADMIT: u8 = SERVICE_FIRST_FREE + 121;
/// Pauses or resumes a node's clients; see `pauses`.
pub(in crate::cluster) const PAUSE: u8 = SERVICE_FIRST_FREE + 122;
/// Returns a node's client request counts; see `balancing`.
pub(in crate::cluster) const REQUESTS: u8 = SERVICE_FIRST_FREE + 123;
/// A request to a node's server, such as a CLIENT command or a part of a search; see `clients`.
pub(in crate::cluster) const CLIENTS: u8 = SERVICE_FIRST_FREE + 124;
/// Like [`KEY_PROBE`], with the client's position in the wait queue.
pub(in crate::cluster) const KEY_TURN: u8 = SERVICE_FIRST_FREE + 125;
/// Announces the keys that the sender's clients are blocked on; see `awaited`.
pub(in crate::cluster) const AWAITED_KEYS: u8 = SERVICE_FIRST_FREE + 126;
/// Returns the outcome of a write whose reply was lost; see `recovery`.
pub(in crate::cluster) const RESOLVE: u8 = SERVICE_FIRST_FREE + 140;
/// Withdraws the pauses that the sender has issued so far. Sent when a node starts or shuts down; see `pauses`.
pub(in crate::cluster) const WITHDRAW_PAUSES: u8 = SERVICE_FIRST_FREE + 141;
/// Returns digests of a node's users and settings; see `fingerprints`.
pub(in crate::cluster) const FINGERPRINT: u8 = SERVICE_FIRST_FREE + 142;
