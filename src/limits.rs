//! Named bounds of queues, buffers, messages and timeouts, in particular those that several layers share.
//!
//! Relations between limits are checked at compile time, in the `const _` block below.

use std::time::Duration;

/// Maximum length of an inline command or a multibulk header line (Redis: 64 KiB).
pub(crate) const INLINE_MAX_BYTES: usize = 64 * 1024;
/// Maximum arguments of one command from an authenticated client, as in Redis. In practice the request size limit
/// applies first.
pub(crate) const MULTIBULK_MAX_ARGS: i64 = i32::MAX as i64;
pub(crate) const DATABASES_DEFAULT: u16 = 16;
pub(crate) const DATABASES_MAX: u16 = 16384;
/// Size at which a disk engine ends a chunk of the data that it exports for a set of slots.
pub(crate) const SLOT_CHUNK_BYTES: usize = 256 << 10;
/// Default of `proto-max-bulk-len`: longest argument in bytes.
pub(crate) const BULK_MAX_BYTES_DEFAULT: i64 = 512 * 1024 * 1024;
/// Maximum `proto-max-bulk-len`. LMDB and RocksDB limit a row to less than 4 GiB, and a row has overhead besides its
/// string.
pub(crate) const BULK_MAX_BYTES_MAX: i64 = 4095 * 1024 * 1024;
/// Maximum arguments of one command before authentication (Redis: 10).
pub(crate) const UNAUTHENTICATED_MAX_ARGS: i64 = 10;
/// Maximum length of an argument before authentication (Redis: 16 KiB).
pub(crate) const UNAUTHENTICATED_MAX_BULK_BYTES: i64 = 16 * 1024;
/// Maximum length of a key, a name or a client description in ACL LOG.
pub(crate) const ACL_LOG_TEXT_MAX_BYTES: usize = 4096;
/// Maximum total size of a cluster's ACL rules. Each change writes them all to the metadata.
pub(crate) const ACL_USERS_MAX_BYTES: usize = 1024 * 1024;
/// Recent changes to a cluster's users whose IDs are kept, so that a node can check whether its change was applied.
pub(crate) const ACL_CHANGES_KEPT: usize = 256;
/// How many revoked passwords and permissions are remembered, so that an outdated configuration cannot restore them.
pub(crate) const ACL_REVOCATIONS_KEPT: usize = 4096;
/// Maximum buffered input of an unauthenticated client (Redis: 1 MiB).
pub(crate) const UNAUTHENTICATED_QUERY_MAX_BYTES: usize = 1024 * 1024;
/// Unsent reply bytes above which an unauthenticated client is disconnected, as in Redis.
pub(crate) const UNAUTHENTICATED_OUTPUT_MAX_BYTES: usize = 1024;

/// How long a command waits for its shard to have a leader before it fails. Also the timeout of other waits for a shard
/// or a node.
pub(crate) const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// A request that has waited this long is dropped if its client then disconnects. This is shorter than clients'
/// timeouts, and longer than a leadership transfer.
pub(crate) const REQUEST_DELAYED_AFTER: Duration = Duration::from_millis(100);
/// Usual pause between retries. The backoff of a search for a shard's leader starts lower and may grow beyond it.
pub(crate) const FORWARD_RETRY: Duration = Duration::from_millis(10);
/// Maximum size of the replies that replicas keep for one request, so that its client still gets them after a leader
/// failure. Also limits the read commands that are logged so that followers can compute those replies.
pub(crate) const KEPT_REPLIES_MAX_BYTES: usize = 8 * 1024 * 1024;
/// Once the replies that a process keeps for use after a leader failure take this much memory, it adds only short ones.
pub(crate) const OUTCOME_TABLES_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Minimum time for which replicas keep the outcome of a request, unless its sender no longer needs it.
pub(crate) const OUTCOME_RETENTION: Duration = Duration::from_secs(30);
/// How long a request waits at a migration's target for the imminent hand-over of its slot, before it tries the source.
pub(crate) const TAKE_WAIT_MAX: Duration = Duration::from_millis(50);
/// How long a command waits for keys or slots that a transaction has locked, before it fails with a retryable error.
/// The wait is extended unless a lock on the shard has been idle for as long.
pub(crate) const LOCK_WAIT_MAX: Duration = Duration::from_secs(5);
pub(crate) const CROSS_SHARD_MAX_MS_DEFAULT: u64 = 3_600_000;
/// Maximum time without progress or lock renewal after which a cross-shard transaction counts as abandoned.
pub(crate) const DRIVER_SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a shard remembers a commit, so that the transaction's driver can still query the outcome.
pub(crate) const FORGET_COMMIT_AFTER: Duration = Duration::from_secs(30);
/// Maximum size of a cross-shard transaction's steps, such as `Prepare`, for one shard. Other commands share the entry.
pub(crate) const LOCK_STEPS_MAX_BYTES: usize = LOG_PAYLOAD_MAX_BYTES / 2;
/// Bytes of commands queued for a shard's next log entry, above which connections wait.
pub(crate) const PROPOSAL_QUEUE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Maximum log entries of one shard in flight. It is reached only on a long link; see `shard/write/pacing.rs`.
pub(crate) const PROPOSALS_IN_FLIGHT_MAX: usize = 6;
/// Maximum memory, including overhead, of the commands that a client queues between MULTI and EXEC. Also limits a
/// command or transaction in a live import.
pub(crate) const TRANSACTION_MAX_BYTES: usize = 512 * 1024 * 1024;
/// Maximum memory of the keys that one client watches in a shard.
pub(crate) const WATCH_MAX_BYTES: usize = 32 * 1024 * 1024;
/// From this size on, the buffer of a batch or an entry is shared instead of copied. Such writes also proceed one at a
/// time after waiting for a search index.
pub(crate) const LARGE_WRITE_BYTES: usize = 32 * 1024;
/// Size at which a log entry is closed even if more commands are waiting.
pub(crate) const ENTRY_TARGET_BYTES: usize = 1024 * 1024;
/// Maximum cross-engine commands whose results go into one log entry; see `shard/write/cross_engine.rs`.
pub(crate) const DRY_RUN_MAX_COMMANDS: usize = 256;
/// Keys per engine and database that a keyspace change examines for one log entry, rounded up to whole slots. Writes
/// wait during that step.
pub(crate) const KEYSPACE_STEP_MAX_KEYS: usize = 4096;
/// Maximum keys that one expiry sweep removes from each engine. Replicas must agree on this, so changing it needs a
/// feature level.
pub(crate) const EXPIRE_SWEEP_MAX_KEYS: u32 = 1000;
/// If an expiry sweep holds the store for longer than this, later sweeps remove fewer keys from disk engines.
pub(crate) const EXPIRE_SWEEP_MAX: std::time::Duration = std::time::Duration::from_millis(5);
/// Maximum keys that one round of eviction removes.
pub(crate) const EVICTION_ROUND_MAX_KEYS: usize = 2048;
/// Maximum keys that one round of eviction aims to sample.
pub(crate) const EVICTION_SAMPLES_MAX: u64 = 16 * 1024;
/// After examining this many records of a database, sampling for eviction stops at the next candidate.
pub(crate) const EVICTION_LOOKS_MAX: usize = 64 * 1024;
/// Eviction starts slightly below a memory limit, but at most this far below it.
pub(crate) const EVICTION_SLACK_MAX_BYTES: u64 = 4 * 1024 * 1024;
/// How long a write waits for an eviction that makes no progress.
pub(crate) const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a leader delays writes after a follower reports that it is far above its memory limit.
pub(crate) const EVICTION_HOLD: Duration = Duration::from_millis(100);
/// Minimum effective value of `maxmemory-clients`, as in Redis.
pub(crate) const CLIENTS_MEMORY_MIN_BYTES: u64 = 128 * 1024;
/// Bytes per client that `maxmemory-clients` does not count, so that an administrator's short commands always succeed.
pub(crate) const CLIENT_UNCOUNTED_BYTES: usize = 1024;
/// Commands that are parsed ahead, so that their keys' memory is prefetched in one pass. Also the group size in which
/// one command's keys or members are prefetched.
pub(crate) const LOOK_AHEAD_COMMANDS_MAX: usize = 16;
/// Rows of deleted values that are removed per acquisition of the store's lock.
pub(crate) const GARBAGE_STEP_ROWS: usize = 512;
/// How much a disk engine's unwritten rows may grow while the disk is full, before the replica stops. A leader rejects
/// writes at once, but a follower cannot reject entries.
pub(crate) const UNWRITTEN_ROWS_MAX_BYTES: usize = 1 << 30;
/// Entries that may still arrive after a leader starts to reject writes: those in flight and those queued.
pub(crate) const ENTRIES_UNDER_WAY_MAX: u64 =
    (PROPOSALS_IN_FLIGHT_MAX + PROPOSAL_QUEUE_MAX_BYTES / ENTRY_TARGET_BYTES) as u64;
/// Maximum steps of `GARBAGE_STEP_ROWS` rows in one run of a shard's periodic maintenance.
pub(crate) const GARBAGE_STEPS_PER_TICK: usize = 8;
/// Maximum size of a shard's in-memory log (`appendonly no`) before it is purged.
pub(crate) const MEMORY_LOG_MAX_BYTES: u64 = 64 * 1024 * 1024;
/// The lowest value to which `maxmemory` reduces `MEMORY_LOG_MAX_BYTES`.
pub(crate) const MEMORY_LOG_MIN_BYTES: u64 = 128 * 1024;
/// Size up to which an in-memory log may be retained, for example for a replica that is receiving a snapshot.
pub(crate) const MEMORY_LOG_HELD_MAX_BYTES: u64 = 4 * MEMORY_LOG_MAX_BYTES;
/// Memory limit for a value that a short command can expand to. RESTORE expands a compact payload, and SORT stores a
/// string once for each element that refers to it. RESTORE may also use a multiple of its payload's size.
pub(crate) const EXPANDED_VALUE_MAX_BYTES: usize = 4 << 30;
/// Maximum `CLUSTER SLOT-STATS` requests that wait for their scan of the keys.
pub(crate) const SLOT_STATS_WAITING_MAX: usize = 16;
/// Unsent replies up to this size wait for a following cross-shard transaction, to share a socket write with its reply.
pub(crate) const HELD_REPLIES_MAX_BYTES: usize = 4 * 1024;
/// Unsent reply bytes at which a connection pauses execution, sends its output and enforces its output limit.
pub(crate) const OUTPUT_TURN_BYTES: usize = 1024 * 1024;
/// Size at which a chunk of unsent replies is closed and a new one started. A chunk that would have to grow may be
/// closed at half this size.
pub(crate) const OUTPUT_CHUNK_BYTES: usize = 64 * 1024;
/// Maximum chunks of replies per socket write.
pub(crate) const OUTPUT_CHUNKS_PER_WRITE: usize = 64;
/// Size at which a command batch is submitted even if more commands could join it.
pub(crate) const BATCH_TARGET_BYTES: usize = 256 * 1024;
/// Command batches whose buffers a connection keeps for reuse.
pub(crate) const BATCHES_KEPT_MAX: usize = 4;
/// Capacity that a connection keeps for reuse in the list that orders its replies.
pub(crate) const REPLY_ORDER_KEPT_MAX: usize = 1024;
/// Capacity of the argument list that a connection keeps between requests.
pub(crate) const ARGUMENTS_KEPT_MAX: usize = 1024;
/// Initial limit on expensive commands per batch. The limit then adapts to their measured work and reply sizes.
pub(crate) const BATCH_HEAVY_AT_FIRST: usize = 16;
/// Target execution time of a batch with expensive commands, which delays the shard's other clients.
pub(crate) const BATCH_WORK_MAX_NS: u64 = 10_000_000;
/// Minimum free space in a connection's input buffer for a socket read.
pub(crate) const READ_CHUNK_BYTES: usize = 16 * 1024;
/// For a large argument, the input buffer grows to at most this multiple of the bytes received so far.
pub(crate) const INPUT_ROOM_FACTOR: usize = 8;
/// Capacity above which an idle connection's buffer is freed instead of pooled.
pub(crate) const POOLED_BUFFER_MAX_BYTES: usize = 64 * 1024;
/// Idle buffers kept by each worker thread.
pub(crate) const POOLED_BUFFERS_MAX: usize = 64;
/// Maximum pooled buffers per thread that are larger than `READ_CHUNK_BYTES`.
pub(crate) const POOLED_GROWN_BUFFERS_MAX: usize = 4;
/// Commands that a connection executes before it yields to the worker's other tasks, or batches before it submits them.
pub(crate) const COMMANDS_PER_TURN_MAX: usize = 4096;
/// Execution time after which a connection yields to the worker's other tasks, and a batch of reads or a transaction's
/// trial releases the store's lock. A single command may take longer.
pub(crate) const TURN_MAX_NS: u64 = 2_000_000;
/// How long a closing connection waits for a client that reads none of its final replies.
pub(crate) const FAREWELL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a closed connection keeps discarding its client's input. Unread input would make the kernel reset the
/// connection and drop the final replies.
pub(crate) const LINGER_MAX: Duration = Duration::from_secs(1);

/// Maximum bytes of changes queued for a Redis replica, unless an output limit is configured.
pub(crate) const FEED_MAX_BYTES: usize = 1 << 30;
/// If one command, transaction or log entry would send Redis replicas more than this, they do a full resync instead.
pub(crate) const EFFECTS_MAX_BYTES: usize = 128 << 20;

/// Longest DEBUG SLEEP of a script. Each replica and each replay sleeps too.
pub(crate) const SCRIPT_SLEEP_MAX: Duration = Duration::from_millis(100);

/// Maximum bytes of push messages queued for a client. For published messages, a configured output limit replaces it.
pub(crate) const INBOX_MAX_BYTES: usize = 1 << 30;
/// Maximum bytes of published messages, or of invalidations, queued for another node. Further ones are dropped.
pub(crate) const PEER_QUEUE_MAX_BYTES: usize = 32 * 1024 * 1024;
/// Size at which a chunk of messages or invalidations for another node is closed.
pub(crate) const PEER_CHUNK_BYTES: usize = 256 * 1024;
/// How long published messages are retried to an unresponsive node. After that, all messages queued for it are dropped.
pub(crate) const PUBLISH_RETRY_MAX: Duration = Duration::from_secs(10);
/// How long a node may cache the set of slots in which another node has subscribers. A subscription waits up to this
/// long for an unresponsive node.
pub(crate) const SLOT_LEASE: Duration = Duration::from_secs(2);
/// Maximum nodes that one PUBSUB command queries concurrently.
pub(crate) const PUBSUB_QUESTIONS_IN_FLIGHT_MAX: usize = 64;
/// Maximum memory of the keys that a node tracks for client-side caching. Above it, random keys are invalidated.
pub(crate) const TRACKED_KEYS_MAX_BYTES: usize = 128 * 1024 * 1024;
/// How long a shard's leader may be silent before a node invalidates its clients' caches.
pub(crate) const TRACKING_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Prefixes that one client may track. Each changed key is compared with all of them.
pub(crate) const TRACKING_PREFIXES_MAX: usize = 1024;

/// Smallest size of a log segment that may be configured, in bytes.
pub(crate) const LOG_SEGMENT_MIN_BYTES: u64 = 4 * 1024;
/// Default size at which the shared raft log starts a new segment, in bytes.
pub(crate) const LOG_SEGMENT_DEFAULT_BYTES: u64 = 64 * 1024 * 1024;
/// Largest size of a log segment that may be configured, in bytes.
pub(crate) const LOG_SEGMENT_MAX_BYTES: u64 = 1024 * 1024 * 1024;
/// Bytes queued for the log's writer above which a group's appends wait.
pub(crate) const LOG_QUEUE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Maximum total size of the log's spare files, which are kept for use as new segments.
pub(crate) const LOG_SPARE_MAX_BYTES: u64 = 1024 * 1024 * 1024;
/// Corrupt segments that are kept for diagnosis after they are no longer needed.
pub(crate) const LOG_DAMAGED_KEPT: usize = 2;
/// With `appendfsync always`, the size at which a growing log segment is worth replacing with a preallocated file.
pub(crate) const LOG_GROW_MAX_BYTES: u64 = 1024 * 1024;
/// Capacity that the log's buffers keep between batches, in bytes.
pub(crate) const LOG_BUFFER_KEEP_BYTES: usize = 1024 * 1024;
/// Bytes of recent entries that a group keeps in memory, or less if there are many groups. Older entries are read back
/// from segments.
pub(crate) const LOG_CACHE_MAX_BYTES: usize = 1024 * 1024;
/// Bytes of a log segment between two of the positions that a raft group's in-memory index records.
pub(crate) const LOG_INDEX_STRIDE_BYTES: u64 = 16 * 1024;
/// Bytes that a lookup in a segment reads at a time.
pub(crate) const LOG_READ_CHUNK_BYTES: usize = 64 * 1024;
/// Unsynced bytes at which `appendfsync everysec` syncs before the second is over.
pub(crate) const LOG_UNSYNCED_MAX_BYTES: u64 = 8 * 1024 * 1024;
/// If a write and its sync usually take at most this long, the appending task does them itself: handing them to another
/// thread would add much to that time.
pub(crate) const LOG_TASK_SYNC_MAX_US: u64 = 300;
/// If a write and its sync usually take longer than this, syncs overlap. On a quicker disk that costs more than it gains.
pub(crate) const LOG_SLOW_SYNC_US: u64 = 500;
/// Syncs of the log that may overlap. Each takes a thread, a file descriptor and at least a page of the log.
pub(crate) const LOG_SYNCS_IN_FLIGHT_MAX: usize = 6;
/// A write or sync of the log that is overdue by this much marks the disk as stalled.
pub(crate) const DISK_STALLED_AFTER: Duration = Duration::from_secs(2);
/// How long opening a group waits for the previous owner of its part of the log.
pub(crate) const LOG_OWNER_TIMEOUT_MS: u64 = 5000;
/// Longest payload of one log entry, in bytes.
pub(crate) const LOG_PAYLOAD_MAX_BYTES: usize = 2 * 1024 * 1024 * 1024 - 1;
/// Entries before a snapshot that stay in the log, so that a slightly lagging replica does not need the snapshot.
pub(crate) const LOG_TAIL_KEPT_ENTRIES: u64 = 4096;
/// The `LOG_TAIL_KEPT_ENTRIES` are kept only if they are among this many newest bytes of the shared log, by default.
pub(crate) const LOG_TAIL_KEPT_BYTES: u64 = 64 * 1024 * 1024;
/// Entries that a group applies before it yields to the runtime's other tasks.
pub(crate) const APPLY_TURN_ENTRIES: usize = 16;
/// Maximum proposals queued for one group's raft core. Further callers wait.
pub(crate) const PROPOSAL_QUEUE_MAX: u64 = 16 * 1024;

/// Maximum payload of a bus frame: the largest log entry plus the request's overhead.
pub(crate) const BUS_FRAME_MAX_BYTES: usize = LOG_PAYLOAD_MAX_BYTES + 1024 * 1024;
/// Bytes queued for one bus connection above which senders wait.
pub(crate) const BUS_QUEUE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Usual step by which a bus connection's read buffer grows. For a large frame, it grows by up to 16 steps at once.
pub(crate) const BUS_READ_CHUNK_BYTES: usize = 64 * 1024;
/// Maximum time that a heartbeat or its response is delayed to be batched with others.
pub(crate) const BUS_GATHER_US: u64 = 2000;
/// Local connections that are accepted beyond `maxclients`, for administrators.
pub(crate) const ADMINISTRATORS_MAX: usize = 8;
/// Local connections beyond `maxclients` that are not identified as an administrator's yet.
pub(crate) const ADMINISTRATORS_UNKNOWN_MAX: usize = 8;
/// Maximum length of a client's name or library name. Every slow log entry has a copy.
pub(crate) const CLIENT_LABEL_MAX_BYTES: usize = 4096;
/// Maximum buffered size of a request while the data is loading.
pub(crate) const LOADING_REQUEST_MAX_BYTES: usize = 64 * 1024;
/// The memory use of a write that takes at most this many elements of a collection is estimated from their mean size.
pub(crate) const FEW_ELEMENTS_MAX: u64 = 1000;
/// Maximum file descriptors per LSM engine that are withheld from clients.
pub(crate) const LSM_FILES_MAX: u64 = 1024;

/// Maximum incoming bus connections from cluster members. Each member opens up to one for each `bus::Class`.
pub(crate) const BUS_CONNECTIONS_MAX: usize = 6 * 1024;
/// How long an incoming bus connection may be silent before it no longer counts as alive.
pub(crate) const BUS_INBOUND_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Maximum incoming bus connections that have not completed the handshake.
pub(crate) const BUS_GREETINGS_MAX: usize = 256;
/// Timeout of the handshake on an incoming bus connection.
pub(crate) const BUS_GREETING_MAX: Duration = Duration::from_secs(5);
/// Maximum *guest* connections: bus connections on which either node is not in a cluster yet.
pub(crate) const BUS_GUESTS_MAX: usize = 16;
/// Maximum lifetime of a guest connection.
pub(crate) const BUS_GUEST_STAYS_MAX: Duration = Duration::from_secs(10);
/// Longest payload of a guest's frame, in bytes.
pub(crate) const BUS_GUEST_FRAME_MAX_BYTES: usize = 4 * 1024;
/// Bytes of responses queued for a guest, above which its connection is not read.
pub(crate) const BUS_GUEST_QUEUE_MAX_BYTES: usize = 16 * 1024;
/// Requests of one guest that may be handled at a time.
pub(crate) const BUS_GUEST_REQUESTS_IN_FLIGHT_MAX: usize = 4;
/// Largest payload of a bus frame that is buffered without first checking that the frame has a recipient.
pub(crate) const BUS_SHORT_FRAME_BYTES: usize = 64 * 1024;
/// Maximum requests of one bus connection that are in flight in one round; see `bus/places.rs`.
pub(crate) const BUS_REQUESTS_IN_FLIGHT_MAX: usize = 4096;
/// Maximum clients of other nodes that may block on the shards that a node leads. Further clients must poll.
pub(crate) const REMOTE_WAITS_MAX: usize = 1 << 17;
/// Maximum rejected bus peers that are logged per hour. Each combination of address and reason is logged once.
pub(crate) const BUS_STRANGERS_LOGGED_MAX: usize = 256;
/// How long a leader waits for another entry before it sends a separate commit notice to a follower.
pub(crate) const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(5);
/// Maximum append requests in flight from one group to one follower.
pub(crate) const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Maximum bytes of append requests in flight to one node. Above it, each group may have only one request in flight.
pub(crate) const APPENDS_IN_FLIGHT_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Maximum bytes of large payloads prefetched for one state machine. The last payload may exceed this.
pub(crate) const APPLY_PREFETCH_MAX_BYTES: usize = 8 * 1024 * 1024;
/// Bytes of entries in one append request, unless a single entry is longer.
pub(crate) const APPEND_TARGET_BYTES: usize = 4 * 1024 * 1024;
/// Bytes of a snapshot in one request.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// Maximum chunks of one snapshot in flight.
pub(crate) const SNAPSHOT_CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// If `maxmemory` may apply, a connection submits its pending commands once they may add this much memory beyond the
/// size of their arguments, as SETRANGE and COPY can.
pub(crate) const BATCH_GROWTH_MAX_BYTES: u64 = 128 * 1024 * 1024;

/// A write that stores more than this may be slow, because the first access to a new memory page can be slow.
pub(crate) const SHORT_WRITE_MAX_BYTES: usize = 4 << 20;
/// Maximum concurrent client TLS handshakes. A further one evicts the oldest from the address that has the most.
pub(crate) const TLS_HANDSHAKES_MAX: u64 = 1024;
pub(crate) const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum encrypted reply bytes that a connection buffers while it waits for the socket.
pub(crate) const TLS_OUTPUT_MAX_BYTES: usize = 64 * 1024;
/// Maximum connections to the HTTP port. A further one evicts the oldest from the address that has the most.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 32;
/// Time limit of an HTTP connection, for both the request and the response.
pub(crate) const HTTP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of an HTTP request's head, and of its body.
pub(crate) const HTTP_REQUEST_MAX_BYTES: usize = 16 * 1024;
/// The time between two points of the console's history.
pub(crate) const CONSOLE_HISTORY_STEP: Duration = Duration::from_secs(10);
/// Points in the console's history: one hour.
pub(crate) const CONSOLE_HISTORY_POINTS: usize = 360;
/// Entries of the slow log that the console shows.
pub(crate) const CONSOLE_SLOW_COMMANDS_MAX: usize = 32;
/// How long a login to the console lasts.
pub(crate) const CONSOLE_LOGIN_MS: i64 = 12 * 60 * 60 * 1000;
/// Slots in a cell of the console's load map. Nodes exchange such cells, so a change needs a feature level.
pub(crate) const LOAD_MAP_CELL_SLOTS: usize = 32;
/// Maximum distinct error codes that are counted separately. OOM is always counted.
pub(crate) const ERROR_CODES_MAX: usize = 128;
/// Keys that HOTKEYS tracks for each metric.
pub(crate) const HOT_KEYS_TRACKED_MAX: usize = 4096;
/// Keys whose sampled load a node tracks for the balancer, and whose averages the coordinator keeps.
pub(crate) const SAMPLED_KEYS_TRACKED_MAX: usize = 256;
/// The busiest sampled keys that a node reports.
pub(crate) const SAMPLED_KEYS_REPORTED_MAX: usize = 16;
/// Maximum keys that KEYSPACE HOT and the console list.
pub(crate) const HOT_KEYS_SHOWN_MAX: usize = 16;
/// HOTKEYS and the balancer truncate the keys that they track to this length.
pub(crate) const HOT_KEY_MAX_BYTES: usize = 1024;
/// Recent appends per raft group whose completion times the log keeps. This exceeds the number that can be in flight.
pub(crate) const FLUSH_TIMES_KEPT: usize = 2 * PROPOSALS_IN_FLIGHT_MAX;
/// Maximum concurrent replica moves from one node, and likewise to one node.
pub(crate) const NODE_MOVES_MAX: usize = 2;
/// Maximum shards in a cluster, excluding those that are being retired.
pub(crate) const SHARDS_MAX: usize = 1024;
/// Read size and approximate batch size of a live import, and of loading an RDB or append-only file.
pub(crate) const IMPORT_CHUNK_BYTES: usize = 256 * 1024;
/// Maximum chunks queued between two stages of a live import, or of loading a file.
pub(crate) const IMPORT_CHUNKS_MAX: usize = 4;
/// Maximum length of a line or bulk string in a reply that MIGRATE and a live import accept from another server.
pub(crate) const REMOTE_REPLY_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Finished jobs that stay in the metadata for operators to inspect.
pub(crate) const ENDED_JOBS_KEPT: usize = 20;
/// Default rate limit for all snapshots that a node sends.
pub(crate) const SNAPSHOT_DEFAULT_BYTES_PER_SECOND: u64 = 128 * 1024 * 1024;

const _: () = {
    assert!(ENTRY_TARGET_BYTES <= PROPOSAL_QUEUE_MAX_BYTES);
    assert!(TRANSACTION_MAX_BYTES < LOG_PAYLOAD_MAX_BYTES, "a transaction is one log entry");
    assert!(READ_CHUNK_BYTES <= POOLED_BUFFER_MAX_BYTES);
    assert!(OUTPUT_CHUNK_BYTES <= POOLED_BUFFER_MAX_BYTES, "a chunk that was sent goes to the pool");
    assert!(OUTPUT_CHUNK_BYTES <= OUTPUT_TURN_BYTES);
    assert!(LOG_SEGMENT_MIN_BYTES < LOG_SEGMENT_DEFAULT_BYTES && LOG_SEGMENT_DEFAULT_BYTES <= LOG_SEGMENT_MAX_BYTES);
    assert!(LOG_PAYLOAD_MAX_BYTES < u32::MAX as usize - 1024, "a record's length is a u32");
    assert!(BUS_FRAME_MAX_BYTES < u32::MAX as usize - 1024, "a frame's length is a u32");
    assert!(BUS_GUEST_FRAME_MAX_BYTES <= BUS_SHORT_FRAME_BYTES && BUS_SHORT_FRAME_BYTES <= BUS_FRAME_MAX_BYTES);
    assert!(APPEND_TARGET_BYTES <= APPENDS_IN_FLIGHT_MAX_BYTES && APPENDS_IN_FLIGHT_MAX_BYTES <= BUS_QUEUE_MAX_BYTES);
    assert!(SNAPSHOT_CHUNK_BYTES <= BUS_FRAME_MAX_BYTES);
    assert!(LOG_INDEX_STRIDE_BYTES as usize <= LOG_READ_CHUNK_BYTES);
};

/// Longest text of a script or a library.
pub(crate) const SCRIPT_TEXT_MAX_BYTES: usize = 4 << 20;
/// Address space of one interpreter, and therefore the maximum `script-max-memory`.
pub(crate) const SCRIPT_MEMORY_MAX_BYTES: usize = 1 << 30;
/// Step limit for compiling a script or loading a library.
pub(crate) const SCRIPT_LOAD_MAX_STEPS: u64 = 50_000_000;
/// Memory limit for compiling a script or loading a library.
pub(crate) const SCRIPT_LOAD_MAX_BYTES: usize = 32 << 20;
/// CPU time limit for compiling and loading all scripts and libraries of one request.
pub(crate) const SCRIPT_LOAD_MAX_MS: u64 = 2000;
/// Stack size of a thread that may run scripts. Enough in any build for 200 nested callbacks with 1000 levels of JSON
/// in the last.
pub(crate) const THREAD_STACK_BYTES: usize = 8 << 20;
/// Maximum length of an error code in the statistics. A script can invent any code.
pub(crate) const ERROR_CODE_MAX_BYTES: usize = 64;
/// Longest line of `redis.log`.
pub(crate) const SCRIPT_LOG_LINE_MAX_BYTES: usize = 1024;
/// Maximum total size of the texts in a node's script cache.
pub(crate) const SCRIPT_CACHE_MAX_BYTES: usize = 16 << 20;
/// Size at which a generation of a shard's script texts is full; see `shard/scripts/script_texts.rs`. From level 5,
/// libraries are counted separately.
pub(crate) const SCRIPT_GENERATION_BYTES: usize = 2 << 20;
/// Maximum scripts that SCRIPT LOAD stores in the metadata.
pub(crate) const SHARED_SCRIPTS_MAX: usize = 4096;
/// Maximum total size of the scripts in the metadata.
pub(crate) const SHARED_SCRIPTS_MAX_BYTES: usize = 8 << 20;
/// Maximum total size of the texts and declarations of all libraries.
pub(crate) const LIBRARIES_MAX_BYTES: usize = 16 << 20;
/// Maximum functions in one library.
pub(crate) const LIBRARY_FUNCTIONS_MAX: usize = 4096;
/// Maximum size of the compiled scripts that one interpreter caches.
pub(crate) const IMAGES_MAX_BYTES: usize = 16 << 20;
/// Maximum size of the compiled libraries that one interpreter caches. Compiled code is several times as large as its
/// text.
pub(crate) const LIBRARY_IMAGES_MAX_BYTES: usize = 4 * LIBRARIES_MAX_BYTES;
/// Interpreters that are kept between calls.
pub(crate) const IDLE_INTERPRETERS_MAX: usize = 16;
/// Maximum read batches with scripts that a process executes concurrently. Reads that a leader runs directly for its
/// own clients are exempt.
pub(crate) const READING_SCRIPTS_MAX: usize = 16;
/// Memory that a running script may use without claiming it from the shared pool.
pub(crate) const SCRIPT_ALLOWANCE_BYTES: usize = 2 << 20;
/// Size of the pool from which the shards' scripts claim memory beyond `SCRIPT_ALLOWANCE_BYTES`. One script at a time
/// may bypass a pool, bounded only by its own budget.
pub(crate) const SCRIPT_POOL_BYTES: usize = 96 << 20;
/// Scripts that run as reads may fill the pool only up to this size. Also the size of the transaction driver's separate
/// pool.
pub(crate) const SCRIPT_POOL_FOR_READS_BYTES: usize = 32 << 20;
/// If a command's reply to a read-only script exceeds this, the script claims memory for it and repeats the command.
pub(crate) const SCRIPT_UNCLAIMED_REPLY_BYTES: usize = 4 << 20;

/// Maximum size of the slots in one migration, unless a single slot is larger.
pub(crate) const MIGRATION_MAX_BYTES: u64 = 256 << 20;
/// During a slot migration, the source forwards concurrent writes to the target in *parts* of about this size.
pub(crate) const MIGRATION_PART_BYTES: usize = 256 << 10;
/// Number of command arguments at which a migration closes a part, even below `MIGRATION_PART_BYTES`.
pub(crate) const MIGRATION_PART_ARGS: usize = 32 << 10;
/// Replaces `MIGRATION_PART_ARGS` for a shard with a disk engine, where each argument may cost a read, as long as the
/// target keeps up.
pub(crate) const MIGRATION_SMALL_PART_ARGS: usize = 1 << 10;
/// Maximum bytes of writes that a migration has yet to forward. Above it, the migration restarts with half the slots.
pub(crate) const MIGRATION_TAIL_MAX_BYTES: usize = 64 << 20;
/// Replaces `MIGRATION_TAIL_MAX_BYTES` for a migration of a single slot.
pub(crate) const MIGRATION_SLOT_TAIL_MAX_BYTES: usize = 512 << 20;
/// A migration may hand its slots over with up to this many bytes of unsent writes: right after the initial copy, or
/// when that backlog first stops shrinking (a *stall*). Each further stall doubles the limit, up to
/// `HANDOVER_LAG_MAX_BYTES`.
pub(crate) const HANDOVER_LAG_BYTES: usize = 256 << 10;
/// The upper bound for the doubling of `HANDOVER_LAG_BYTES`.
pub(crate) const HANDOVER_LAG_MAX_BYTES: usize = 8 << 20;
/// Maximum keys that a flush deletes one by one from disk engines, as it must during a slot migration. A larger flush
/// aborts incoming migrations, and waits for any hand-over to finish.
pub(crate) const FLUSH_BY_KEY_MAX_KEYS: u64 = 100_000;
/// Keys of migrated slots that one log entry deletes from each engine.
pub(crate) const MIGRATION_CLEAR_STEP_KEYS: u32 = 1000;
