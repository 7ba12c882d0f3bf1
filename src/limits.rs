//! Every bound of a queue, buffer or message, by name.
//!
//! Relations between limits are checked at compile time at the end of this file.

use std::time::Duration;

/// Longest inline command, and longest line of a multibulk header, in bytes (Redis: 64 KiB).
pub const INLINE_MAX_BYTES: usize = 64 * 1024;
/// Most arguments of one command from an authenticated client, as in Redis. The size of the request bounds them
/// before that.
pub const MULTIBULK_MAX_ARGS: i64 = i32::MAX as i64;
/// Default of `databases`.
pub const DATABASES_DEFAULT: u16 = 16;
/// Databases that there can be.
pub const DATABASES_MAX: u16 = 16384;
/// Length from which a chunk of a row engine's slots takes no further row.
pub const SLOT_CHUNK_BYTES: usize = 256 << 10;
/// Default of `proto-max-bulk-len`: longest argument in bytes.
pub const BULK_MAX_BYTES_DEFAULT: i64 = 512 * 1024 * 1024;
/// Highest `proto-max-bulk-len`. LMDB and RocksDB take rows of less than 4 GiB, and a row is more than its string.
pub const BULK_MAX_BYTES_MAX: i64 = 4095 * 1024 * 1024;
/// Most arguments of one command before authentication (Redis: 10).
pub const UNAUTHENTICATED_MAX_ARGS: i64 = 10;
/// Longest argument before authentication, in bytes (Redis: 16 KiB).
pub const UNAUTHENTICATED_MAX_BULK_BYTES: i64 = 16 * 1024;
/// Bytes that ACL LOG keeps of a key, of a name, and of the description of a client.
pub const ACL_LOG_TEXT_MAX_BYTES: usize = 4096;
/// Bytes of the rules of all users of a cluster. Each change writes them all to the metadata.
pub const ACL_USERS_MAX_BYTES: usize = 1024 * 1024;
/// Changes of a cluster's users that the nodes which made them can recognise afterwards.
pub const ACL_CHANGES_KEPT: usize = 256;
/// Bytes of requests that are kept of a client that has not authenticated (Redis: 1 MiB).
pub const UNAUTHENTICATED_QUERY_MAX_BYTES: usize = 1024 * 1024;
/// Bytes of unsent replies at which a client that has not authenticated is closed, as in Redis.
pub const UNAUTHENTICATED_OUTPUT_MAX_BYTES: usize = 1024;

/// How long a command waits for a shard to have a leader before its client is told that there is none.
pub const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// A request that has waited this long is dropped if its client leaves. That is less than clients' timeouts, and more than a
/// leadership transfer takes.
pub(crate) const REQUEST_DELAYED_AFTER: Duration = Duration::from_millis(100);
/// How long it is waited between two attempts to find a shard's leader.
pub const FORWARD_RETRY: Duration = Duration::from_millis(10);
/// The longest replies to one request that survive the loss of its leader, and the most bytes of reads that are logged for that.
pub const KEPT_REPLIES_MAX_BYTES: usize = 8 * 1024 * 1024;
/// The memory of a process's outcome tables beyond which they keep only short replies.
pub const OUTCOME_TABLES_MAX_BYTES: usize = 64 * 1024 * 1024;
/// How long replicas keep the outcome of a request, at least.
pub const OUTCOME_RETENTION: Duration = Duration::from_secs(30);
/// How long a request waits at a shard for a slot whose hand-over is announced, before it asks the source again.
pub const TAKE_WAIT_MAX: Duration = Duration::from_millis(50);
/// How long a command waits for slots that transactions have locked, before its client is told to retry.
pub const LOCK_WAIT_MAX: Duration = Duration::from_secs(5);
/// Default of `cross-shard-max-ms`.
pub const CROSS_SHARD_MAX_MS_DEFAULT: u64 = 3_600_000;
/// The longest that locks are kept for a driver which neither advances nor renews them.
pub const DRIVER_SILENCE_MAX: Duration = Duration::from_secs(2);
/// A shard remembers a commit for this long, in which the transaction's driver may still ask for the outcome.
pub const FORGET_COMMIT_AFTER: Duration = Duration::from_secs(30);
/// Bytes of a transaction's steps for one shard. They share a log entry with other commands.
pub const LOCK_STEPS_MAX_BYTES: usize = LOG_PAYLOAD_MAX_BYTES / 2;
/// Bytes of commands that may wait for the next log entry of a shard; connections wait above it.
pub const PROPOSAL_QUEUE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Log entries of one shard that may be in flight in Raft. A small number lets
/// commands accumulate while an entry is in flight, which is what makes the log cheap.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 2;
/// Bytes of commands, with what keeping them costs, that a client may queue between MULTI and EXEC.
pub const TRANSACTION_MAX_BYTES: usize = 512 * 1024 * 1024;
/// Bytes that the keys may take which one client watches in a shard.
pub const WATCH_MAX_BYTES: usize = 32 * 1024 * 1024;
/// From this size on, the buffer of a batch or an entry is passed on instead of copied.
pub const LARGE_WRITE_BYTES: usize = 32 * 1024;
/// Bytes at which a log entry is closed although more commands wait.
pub const ENTRY_TARGET_BYTES: usize = 1024 * 1024;
/// Commands across engines that one entry has the effects of, at most.
pub const DRY_RUN_MAX_COMMANDS: usize = 256;
/// Keys of an engine and database that a change of keyspaces looks at for one log entry, while no write is taken.
pub const KEYSPACE_STEP_MAX_KEYS: usize = 4096;
/// Keys removed by one proposed sweep of expired keys. Replicas must agree: another number needs a feature level.
pub const EXPIRE_SWEEP_MAX_KEYS: u32 = 1000;
/// How long such a sweep may hold the store before the next ones are given fewer keys.
pub const EXPIRE_SWEEP_MAX: std::time::Duration = std::time::Duration::from_millis(5);
/// Keys that one round of eviction removes.
pub const EVICTION_ROUND_MAX_KEYS: usize = 2048;
/// Keys that one round of eviction means to compare.
pub const EVICTION_SAMPLES_MAX: u64 = 16 * 1024;
/// Records of a database after which a leader ends its search for such keys with the next that it finds.
pub const EVICTION_LOOKS_MAX: usize = 64 * 1024;
/// Bytes below a limit at which eviction begins, at most.
pub const EVICTION_SLACK_MAX_BYTES: u64 = 4 * 1024 * 1024;
/// How long a write waits for an eviction that makes no progress.
pub const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a leader's writers wait after a follower has said that it is far above its limit.
pub const EVICTION_HOLD: Duration = Duration::from_millis(100);
/// The least that `maxmemory-clients` allows, as in Redis.
pub const CLIENTS_MEMORY_MIN_BYTES: u64 = 128 * 1024;
/// Bytes of each client that `maxmemory-clients` does not count, so that an administrator's short commands always get through.
pub const CLIENT_UNCOUNTED_BYTES: usize = 1024;
/// Commands that are looked at together, so that the memory their keys are in is prefetched in one pass.
pub const LOOK_AHEAD_COMMANDS_MAX: usize = 16;
/// Rows of dead values that are removed under one hold of the store's lock.
pub const GARBAGE_STEP_ROWS: usize = 512;
/// Bytes by which the rows that an engine holds in memory may grow while its files cannot, before its replica stops. A leader
/// refuses writes immediately; a follower whose disk alone is full does not choose what it is given.
pub const UNWRITTEN_ROWS_MAX_BYTES: usize = 1 << 30;
/// Entries that may still come when a leader begins to refuse writes: what it has proposed, and what waits for that.
pub const ENTRIES_UNDER_WAY_MAX: u64 = (PROPOSALS_IN_FLIGHT_MAX + PROPOSAL_QUEUE_MAX_BYTES / ENTRY_TARGET_BYTES) as u64;
/// Such steps in each tick of a shard.
pub const GARBAGE_STEPS_PER_TICK: usize = 8;
/// Bytes of log in memory (`appendonly no`) at which it is let go at the latest.
pub const MEMORY_LOG_MAX_BYTES: u64 = 64 * 1024 * 1024;
/// The least that `maxmemory` lowers this to.
pub const MEMORY_LOG_MIN_BYTES: u64 = 128 * 1024;
/// Bytes of log in memory while a replica is sent a copy of the state, and needs what follows.
pub const MEMORY_LOG_HELD_MAX_BYTES: u64 = 4 * MEMORY_LOG_MAX_BYTES;
/// Bytes of memory that a value may take however short the command is that makes it. RESTORE is given compressed strings, items
/// of two bytes, and names that stand once for many entries; SORT stores a string for each element that names it.
pub const EXPANDED_VALUE_MAX_BYTES: usize = 4 << 30;
/// Requests for `CLUSTER SLOT-STATS` that wait for their walk of the keys.
pub const SLOT_STATS_WAITING_MAX: usize = 16;
/// Most bytes of replies that wait for a transaction behind them, to be sent with its reply.
pub const HELD_REPLIES_MAX_BYTES: usize = 4 * 1024;
/// Bytes of unsent replies at which a connection stops to execute commands, sends, and enforces its limit.
pub const OUTPUT_TURN_BYTES: usize = 1024 * 1024;
/// Bytes of replies at which a chunk of unsent ones is closed and the next begun.
pub const OUTPUT_CHUNK_BYTES: usize = 64 * 1024;
/// Chunks of unsent replies that are given to the socket at a time.
pub const OUTPUT_CHUNKS_PER_WRITE: usize = 64;
/// Bytes of commands at which a batch is submitted although more could join.
pub const BATCH_TARGET_BYTES: usize = 256 * 1024;
/// Batches whose buffers a connection keeps between two turns.
pub const BATCHES_KEPT_MAX: usize = 4;
/// Notes about the order of replies for which a connection keeps memory between two turns.
pub const REPLY_ORDER_KEPT_MAX: usize = 1024;
/// Arguments for which a connection keeps memory between requests.
pub const ARGUMENTS_KEPT_MAX: usize = 1024;
/// Commands with long replies or much work that one batch may have before it is known what they come to.
pub const BATCH_HEAVY_AT_FIRST: usize = 16;
/// Nanoseconds of work that a batch with such commands should have at most: nobody else is served by the shard meanwhile.
pub const BATCH_WORK_MAX_NS: u64 = 10_000_000;
/// Bytes a connection reads from its socket at a time.
pub const READ_CHUNK_BYTES: usize = 16 * 1024;
/// How many times what it has sent of a large argument a client is given room for, at most.
pub const INPUT_ROOM_FACTOR: usize = 8;
/// Capacity above which an idle connection's buffer is given back to the allocator instead of the pool.
pub const POOLED_BUFFER_MAX_BYTES: usize = 64 * 1024;
/// Idle buffers kept by each worker thread.
pub const POOLED_BUFFERS_MAX: usize = 64;
/// Those of them that are larger than one read.
pub const POOLED_GROWN_BUFFERS_MAX: usize = 4;
/// Commands of one connection that are executed before other tasks of the worker get a turn.
pub const COMMANDS_PER_TURN_MAX: usize = 4096;
/// Nanoseconds that the commands of one connection take before other tasks of the worker get a turn; one command may take
/// longer.
pub const TURN_MAX_NS: u64 = 2_000_000;
/// How long a connection that is to be closed waits for a client that takes none of its last replies.
pub const FAREWELL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a closed connection goes on dropping what its client had sent already: unread bytes would make the system
/// drop the last replies.
pub const LINGER_MAX: Duration = Duration::from_secs(1);

/// Bytes of changes that may wait for a Redis replica, unless an output limit says otherwise.
pub const FEED_MAX_BYTES: usize = 1 << 30;
/// Effects of one command, transaction or entry beyond which Redis replicas take a new copy instead.
pub const EFFECTS_MAX_BYTES: usize = 128 << 20;

/// Longest DEBUG SLEEP of a script. Each replica and each replay sleeps too.
pub const SCRIPT_SLEEP_MAX: Duration = Duration::from_millis(100);

/// Bytes of pushes that may wait for a client's connection to take them, unless an output limit says otherwise.
pub const INBOX_MAX_BYTES: usize = 1 << 30;
/// Bytes of messages, or of invalidations, that may wait for another node. Further ones are dropped.
pub const PEER_QUEUE_MAX_BYTES: usize = 32 * 1024 * 1024;
/// Bytes of those at which a chunk for the bus is closed.
pub const PEER_CHUNK_BYTES: usize = 256 * 1024;
/// How long a node that does not answer is offered the same messages. Then all that wait for it are dropped.
pub const PUBLISH_RETRY_MAX: Duration = Duration::from_secs(10);
/// How long a node may rely on the slots in which another has subscribers. SSUBSCRIBE waits so long for a silent node.
pub const SLOT_LEASE: Duration = Duration::from_secs(2);
/// Nodes that one PUBSUB asks at a time.
pub const PUBSUB_QUESTIONS_IN_FLIGHT_MAX: usize = 64;
/// How long SPUBLISH reuses a channel's number of subscribers on other nodes.
pub const REMOTE_COUNT_LIFETIME: Duration = Duration::from_millis(100);
/// Channels for which that number is kept. Beyond them, all are forgotten.
pub const REMOTE_COUNTS_MAX: usize = 4096;
/// Bytes of the name of such a channel. For a longer one, every SPUBLISH asks.
pub const REMOTE_COUNT_CHANNEL_MAX_BYTES: usize = 1024;
/// Bytes of the keys that a node remembers for client-side caching. Beyond them, random ones are invalidated.
pub const TRACKED_KEYS_MAX_BYTES: usize = 128 * 1024 * 1024;
/// How long a node may hear nothing from a shard's leader before it empties the caches of its clients.
pub const TRACKING_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Prefixes that one client may track. Each changed key is compared with all of them.
pub const TRACKING_PREFIXES_MAX: usize = 1024;

/// Smallest size of a log segment that may be configured, in bytes.
pub const LOG_SEGMENT_MIN_BYTES: u64 = 4 * 1024;
/// Default size at which the shared raft log starts a new segment, in bytes.
pub const LOG_SEGMENT_DEFAULT_BYTES: u64 = 64 * 1024 * 1024;
/// Largest size of a log segment that may be configured, in bytes.
pub const LOG_SEGMENT_MAX_BYTES: u64 = 1024 * 1024 * 1024;
/// Bytes queued for the log's writer above which a group's appends wait.
pub const LOG_QUEUE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Bytes of files that wait for segments to come, at most.
pub const LOG_SPARE_MAX_BYTES: u64 = 1024 * 1024 * 1024;
/// Damaged segments that are kept under another name when nothing needs them any more.
pub const LOG_DAMAGED_KEPT: usize = 2;
/// Bytes of a segment that grows, under `always`, at which a file of zeros is made to go on in.
pub const LOG_GROW_MAX_BYTES: u64 = 1024 * 1024;
/// Capacity that the log's buffers keep between batches, in bytes.
pub const LOG_BUFFER_KEEP_BYTES: usize = 1024 * 1024;
/// Bytes of recent entries that a group keeps in memory; older ones are read back from segments.
pub const LOG_CACHE_MAX_BYTES: usize = 1024 * 1024;
/// Distance in a segment between two points of a group's index, in bytes.
pub const LOG_INDEX_STRIDE_BYTES: u64 = 16 * 1024;
/// Bytes that a lookup in a segment reads at a time.
pub const LOG_READ_CHUNK_BYTES: usize = 64 * 1024;
/// Unsynced bytes at which `appendfsync everysec` does not wait for the second to end.
pub const LOG_UNSYNCED_MAX_BYTES: u64 = 8 * 1024 * 1024;
/// Usual length of a sync, in microseconds, up to which a task of the runtime does it itself: two changes of thread cost
/// about as much.
pub const LOG_TASK_SYNC_MAX_US: u64 = 150;
/// A write or sync of the log that is overdue by this much marks the disk as stalled.
pub(crate) const DISK_STALLED_AFTER: Duration = Duration::from_secs(2);
/// How long opening a group waits for the previous owner of its part of the log.
pub const LOG_OWNER_TIMEOUT_MS: u64 = 5000;
/// Longest payload of one log entry, in bytes.
pub const LOG_PAYLOAD_MAX_BYTES: usize = 2 * 1024 * 1024 * 1024 - 1;
/// Entries that stay in the log behind a snapshot, so that a replica that is a little behind
/// does not need the snapshot.
pub const LOG_TAIL_KEPT_ENTRIES: u64 = 4096;
/// Bytes of the log, of all groups together, in which these entries have to lie, unless the server says otherwise.
pub const LOG_TAIL_KEPT_BYTES: u64 = 64 * 1024 * 1024;
/// Entries that a group applies before other tasks of the runtime have a turn.
pub const APPLY_TURN_ENTRIES: usize = 16;
/// Proposals that wait for one group's raft core; more make their callers wait.
pub const PROPOSAL_QUEUE_MAX: u64 = 16 * 1024;

/// Longest payload of a frame between nodes: a log entry with what the request says about it.
pub const BUS_FRAME_MAX_BYTES: usize = LOG_PAYLOAD_MAX_BYTES + 1024 * 1024;
/// Bytes of frames that wait for one connection's writer; who wants to send more waits.
pub const BUS_QUEUE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Bytes a bus connection reads from its socket at a time.
pub const BUS_READ_CHUNK_BYTES: usize = 64 * 1024;
/// Longest time that a heartbeat or its answer waits for others to travel with, in microseconds.
pub const BUS_GATHER_US: u64 = 2000;
/// Connections from this machine that are accepted beyond `maxclients`, for administrators.
pub const ADMINISTRATORS_MAX: usize = 8;
/// Connections from this machine of which it is not known yet whether they are an administrator's.
pub const ADMINISTRATORS_UNKNOWN_MAX: usize = 8;
/// Bytes of a name that a client gives itself or its library. Every entry of the slow log has a copy.
pub const CLIENT_LABEL_MAX_BYTES: usize = 4096;
/// Bytes of a request that is kept while the data are loaded.
pub const LOADING_REQUEST_MAX_BYTES: usize = 64 * 1024;
/// A write that takes up to so many elements of a collection is admitted without a trial of its memory.
pub(crate) const FEW_ELEMENTS_MAX: u64 = 1000;
/// File descriptors that are kept from clients for one LSM engine, at most.
pub const LSM_FILES_MAX: u64 = 1024;

/// Connections that other nodes may have open to this one: five from each of a thousand.
pub const BUS_CONNECTIONS_MAX: usize = 5120;
/// How long nothing may come over a connection that another node has dialled until that node counts as gone.
pub const BUS_INBOUND_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Connections to the bus that have not greeted yet.
pub const BUS_GREETINGS_MAX: usize = 256;
/// How long a greeting may take.
pub const BUS_GREETING_MAX: Duration = Duration::from_secs(5);
/// Connections of guests, which may only ask for what nodes ask that are in no cluster yet.
pub const BUS_GUESTS_MAX: usize = 16;
/// How long a guest may stay.
pub const BUS_GUEST_STAYS_MAX: Duration = Duration::from_secs(10);
/// Longest payload of a guest's frame, in bytes.
pub const BUS_GUEST_FRAME_MAX_BYTES: usize = 4 * 1024;
/// Bytes of answers that wait for a guest to read them.
pub const BUS_GUEST_QUEUE_MAX_BYTES: usize = 16 * 1024;
/// Requests of one guest that may be handled at a time.
pub const BUS_GUEST_REQUESTS_IN_FLIGHT_MAX: usize = 4;
/// Longest payload that is read before it is known whether anybody wants it, in bytes.
pub const BUS_SHORT_FRAME_BYTES: usize = 64 * 1024;
/// Requests of one connection that may be handled at a time; the connection is not read above it.
pub const BUS_REQUESTS_IN_FLIGHT_MAX: usize = 4096;
/// Clients of other nodes that may wait at the shards that a node leads; more have to ask again and again.
pub const REMOTE_WAITS_MAX: usize = 1 << 17;
/// Distinct refused peers that are logged per hour, once each.
pub const BUS_STRANGERS_LOGGED_MAX: usize = 256;
/// How long a leader waits for another entry before it tells a follower of a commit in a message of its own.
pub const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(5);
/// Append requests of one group to one follower that may be unanswered at a time.
pub const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Bytes of append requests to one node that may be unanswered. Beyond them, each group has one request in flight.
pub const APPENDS_IN_FLIGHT_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Bytes of long payloads that wait in memory for one state machine; the last one may exceed this.
pub const APPLY_PREFETCH_MAX_BYTES: usize = 8 * 1024 * 1024;
/// Bytes of entries in one append request, unless a single entry is longer.
pub const APPEND_TARGET_BYTES: usize = 4 * 1024 * 1024;
/// Bytes of a snapshot in one request.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// Chunks of one snapshot that may be unanswered at a time.
pub const SNAPSHOT_CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// Bytes that the batches of one connection may add by offsets and copies before they end, where `maxmemory` may apply.
pub const BATCH_GROWTH_MAX_BYTES: u64 = 128 * 1024 * 1024;

/// A write that stores more may take long: the first use of a page of memory can be slow.
pub const SHORT_WRITE_MAX_BYTES: usize = 4 << 20;
/// Concurrent TLS handshakes of clients. One more evicts the oldest of the address that has the most.
pub const TLS_HANDSHAKES_MAX: u64 = 1024;
/// The time that a client has for its TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a connection's replies that are encrypted before the socket takes them.
pub const TLS_OUTPUT_MAX_BYTES: usize = 64 * 1024;
/// Connections to the HTTP port. One more ends the oldest of the address that has most.
pub const HTTP_CONNECTIONS_MAX: usize = 32;
/// The time that such a connection has for its request and the answer.
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of the head of an HTTP request, and of its body.
pub const HTTP_REQUEST_MAX_BYTES: usize = 16 * 1024;
/// The time between two points of the console's history.
pub const CONSOLE_HISTORY_STEP: Duration = Duration::from_secs(10);
/// Points of that history: an hour.
pub const CONSOLE_HISTORY_POINTS: usize = 360;
/// Entries of the slow log that the console shows.
pub const CONSOLE_SLOW_COMMANDS_MAX: usize = 32;
/// How long a login to the console lasts.
pub const CONSOLE_LOGIN_MS: i64 = 12 * 60 * 60 * 1000;
/// Slots in a cell of the console's load map. Nodes exchange such cells, so a change needs a feature level.
pub const LOAD_MAP_CELL_SLOTS: usize = 32;
/// Different error codes that are counted apart.
pub const ERROR_CODES_MAX: usize = 128;
/// Keys that HOTKEYS tracks for each metric.
pub const HOT_KEYS_TRACKED_MAX: usize = 4096;
/// Keys whose sampled load a node tracks for the balance, and whose averages the coordinator keeps.
pub const SAMPLED_KEYS_TRACKED_MAX: usize = 256;
/// The busiest of them that a node reports.
pub const SAMPLED_KEYS_REPORTED_MAX: usize = 16;
/// Keys that KEYSPACE HOT lists.
pub const HOT_KEYS_SHOWN_MAX: usize = 16;
/// Bytes of a key that HOTKEYS and the balance keep.
pub const HOT_KEY_MAX_BYTES: usize = 1024;
/// Appends per group whose timestamps the log keeps: more than can be in flight.
pub const FLUSH_TIMES_KEPT: usize = 2 * PROPOSALS_IN_FLIGHT_MAX;
/// Moves of replicas that one node sends at a time, and that it receives at a time.
pub const NODE_MOVES_MAX: usize = 2;
/// Shards that a cluster can have, besides those that are being retired.
pub const SHARDS_MAX: usize = 1024;
/// Bytes of a live import that are read at a time, and about those that are executed together.
pub const IMPORT_CHUNK_BYTES: usize = 256 * 1024;
/// Chunks that wait between two steps of a live import.
pub const IMPORT_CHUNKS_MAX: usize = 4;
/// Longest reply that MIGRATE and a live import take from another server.
pub const REMOTE_REPLY_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Jobs that stay in the metadata after their end, for operators to look at.
pub const ENDED_JOBS_KEPT: usize = 20;
/// Default of the rate at which a node sends snapshots, all together, in bytes per second.
pub const SNAPSHOT_DEFAULT_BYTES_PER_SECOND: u64 = 128 * 1024 * 1024;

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
pub const SCRIPT_TEXT_MAX_BYTES: usize = 4 << 20;
/// The addresses of one interpreter, and so the most that `script-max-memory` can allow.
pub const SCRIPT_MEMORY_MAX_BYTES: usize = 1 << 30;
/// Steps in which a text must be compiled, and a library loaded.
pub const SCRIPT_LOAD_MAX_STEPS: u64 = 50_000_000;
/// Memory for the same.
pub const SCRIPT_LOAD_MAX_BYTES: usize = 32 << 20;
/// CPU time for the same, for all texts of one request.
pub const SCRIPT_LOAD_MAX_MS: u64 = 2000;
/// The stack of a thread that may run scripts: 200 nested callbacks with 1000 levels of JSON in the last, in any build.
pub const THREAD_STACK_BYTES: usize = 8 << 20;
/// Bytes that the statistics keep of an error's code. A script can make up any code.
pub const ERROR_CODE_MAX_BYTES: usize = 64;
/// Longest line of `redis.log`.
pub const SCRIPT_LOG_LINE_MAX_BYTES: usize = 1024;
/// Texts in a node's cache of scripts.
pub const SCRIPT_CACHE_MAX_BYTES: usize = 16 << 20;
/// Texts in each of the two generations that a shard keeps. From level 5 on, libraries do not count.
pub const SCRIPT_GENERATION_BYTES: usize = 2 << 20;
/// Scripts of SCRIPT LOAD in the metadata.
pub const SHARED_SCRIPTS_MAX: usize = 4096;
/// Their texts.
pub const SHARED_SCRIPTS_MAX_BYTES: usize = 8 << 20;
/// Texts and declarations of all libraries.
pub const LIBRARIES_MAX_BYTES: usize = 16 << 20;
/// Functions of one library.
pub const LIBRARY_FUNCTIONS_MAX: usize = 4096;
/// Compiled scripts that one interpreter keeps.
pub const IMAGES_MAX_BYTES: usize = 16 << 20;
/// Compiled libraries that it keeps besides. An image is several times as large as its text.
pub const LIBRARY_IMAGES_MAX_BYTES: usize = 4 * LIBRARIES_MAX_BYTES;
/// Interpreters that are kept between calls.
pub const IDLE_INTERPRETERS_MAX: usize = 16;
/// Batches of reads with scripts that a process executes concurrently.
pub const READING_SCRIPTS_MAX: usize = 16;
/// Memory that a running script has without asking.
pub const SCRIPT_ALLOWANCE_BYTES: usize = 2 << 20;
/// Memory beyond their allowances that all running scripts share, except one that only its own budget bounds.
pub const SCRIPT_POOL_BYTES: usize = 96 << 20;
/// Scripts that only read wait when this much of the pool is in use.
pub const SCRIPT_POOL_FOR_READS_BYTES: usize = 32 << 20;
/// Longest reply of a command that a read-only script gets before it has claimed memory for it.
pub const SCRIPT_UNCLAIMED_REPLY_BYTES: usize = 4 << 20;

/// Bytes of the slots of one migration, unless a single slot has more.
pub const MIGRATION_MAX_BYTES: u64 = 256 << 20;
/// Captured writes at which a part of a migration is closed.
pub const MIGRATION_PART_BYTES: usize = 256 << 10;
/// Arguments of captured writes at which a part is closed.
pub const MIGRATION_PART_ARGS: usize = 32 << 10;
/// The same for a shard with an engine on disk, while the target catches up well. There each argument may cost a read.
pub const MIGRATION_SMALL_PART_ARGS: usize = 1 << 10;
/// Captured writes that may wait at a source. Beyond them the attempt ends, and the next has half the slots.
pub const MIGRATION_TAIL_MAX_BYTES: usize = 64 << 20;
/// The same for a migration of one slot.
pub const MIGRATION_SLOT_TAIL_MAX_BYTES: usize = 512 << 20;
/// Captured writes that the target may lack when a hand-over begins immediately, or after a first stall of the catch-up.
pub const HANDOVER_LAG_BYTES: usize = 256 << 10;
/// The same after many stalls.
pub const HANDOVER_LAG_MAX_BYTES: usize = 8 << 20;
/// Keys that a flush beside a hand-over may remove one by one from engines on disk. With more it waits for the hand-over.
pub const FLUSH_BY_KEY_MAX_KEYS: u64 = 100_000;
/// Keys of leftover slots that one log entry removes from each engine.
pub const MIGRATION_CLEAR_STEP_KEYS: u32 = 1000;
