//! The rows of the settings table that have an effect only in Redis or Valkey.
//!
//! kvorum checks, stores and reports them, so that files and tools written for Redis 6.2 to 8.8 and Valkey 9 keep
//! working. A setting that gets an effect moves to `table.rs`.

/// Calls `settings!` with the given groups, and these rows after them.
macro_rules! with_ignored_settings {
    ($($groups:tt)+) => { settings! { $($groups)+ Other {
        /// Growth in percent after which Redis rewrites its append-only file.
        AutoAofRewritePercentage: "auto-aof-rewrite-percentage", SMALL_COUNT, "100", COMPAT;
        /// Minimum size at which Redis rewrites its append-only file.
        AutoAofRewriteMinSize: "auto-aof-rewrite-min-size", SIZE, "64mb", COMPAT;
        /// Whether Redis skips fsync during a rewrite.
        NoAppendfsyncOnRewrite: "no-appendfsync-on-rewrite", Kind::Bool, "no", COMPAT;
        /// Whether Redis's append-only file starts with an RDB preamble.
        AofUseRdbPreamble: "aof-use-rdb-preamble", Kind::Bool, "yes", COMPAT;
        /// Whether Redis's append-only file has timestamps.
        AofTimestampEnabled: "aof-timestamp-enabled", Kind::Bool, "no", COMPAT;
        /// Whether Redis keeps old append-only files.
        AofDisableAutoGc: "aof-disable-auto-gc", Kind::Bool, "no", COMPAT;
        /// Whether Redis syncs a rewritten append-only file incrementally.
        AofRewriteIncrementalFsync: "aof-rewrite-incremental-fsync", Kind::Bool, "yes", COMPAT;
        /// Whether Redis syncs an RDB file incrementally.
        RdbSaveIncrementalFsync: "rdb-save-incremental-fsync", Kind::Bool, "yes", COMPAT;
        /// Whether Redis deletes the RDB files used for replication.
        RdbDelSyncFiles: "rdb-del-sync-files", Kind::Bool, "no", COMPAT;
        /// Whether Redis refuses writes after a failed background save. In kvorum, the log keeps them durable.
        StopWritesOnBgsaveError: "stop-writes-on-bgsave-error", Kind::Bool, "yes", COMPAT;
        /// How thoroughly Redis validates a RESTORE payload.
        SanitizeDumpPayload: "sanitize-dump-payload", Kind::Enum(&["no", "yes", "clients"]), "no", COMPAT;
        /// Frequency of Redis's background tasks, per second.
        Hz: "hz", SMALL_COUNT, "10", COMPAT;
        /// Whether Redis adapts `hz` to the number of clients.
        DynamicHz: "dynamic-hz", Kind::Bool, "yes", COMPAT;
        /// Effort of Redis's active expiry cycle. kvorum indexes keys by expiry time instead.
        ActiveExpireEffort: "active-expire-effort", Kind::Int { min: 1, max: 10 }, "1", COMPAT;
        /// Whether Redis rehashes in the background.
        Activerehashing: "activerehashing", Kind::Bool, "yes", COMPAT;
        /// Whether eviction frees memory in the background.
        LazyfreeLazyEviction: "lazyfree-lazy-eviction", Kind::Bool, "no", COMPAT;
        /// Whether expiry frees memory in the background.
        LazyfreeLazyExpire: "lazyfree-lazy-expire", Kind::Bool, "no", COMPAT;
        /// Whether replaced values are freed in the background.
        LazyfreeLazyServerDel: "lazyfree-lazy-server-del", Kind::Bool, "no", COMPAT;
        /// Whether DEL frees memory in the background.
        LazyfreeLazyUserDel: "lazyfree-lazy-user-del", Kind::Bool, "no", COMPAT;
        /// Whether FLUSHALL without ASYNC or SYNC frees memory in the background.
        LazyfreeLazyUserFlush: "lazyfree-lazy-user-flush", Kind::Bool, "no", COMPAT;
        /// Whether Redis defragments memory. kvorum always does.
        Activedefrag: "activedefrag", Kind::Bool, "no", COMPAT;
        /// Minimum CPU percentage for Redis's defragmentation.
        ActiveDefragCycleMin: "active-defrag-cycle-min", Kind::Int { min: 1, max: 99 }, "1", COMPAT;
        /// Maximum CPU percentage for Redis's defragmentation.
        ActiveDefragCycleMax: "active-defrag-cycle-max", Kind::Int { min: 1, max: 99 }, "25", COMPAT;
        /// Fragmentation percentage at which Redis starts to defragment.
        ActiveDefragThresholdLower: "active-defrag-threshold-lower", Kind::Int { min: 0, max: 1000 }, "10", COMPAT;
        /// Fragmentation percentage at which Redis defragments with maximum effort.
        ActiveDefragThresholdUpper: "active-defrag-threshold-upper", Kind::Int { min: 0, max: 1000 }, "100", COMPAT;
        /// Minimum fragmented memory at which Redis starts to defragment.
        ActiveDefragIgnoreBytes: "active-defrag-ignore-bytes", Kind::Bytes { min: 1, max: i64::MAX }, "100mb", COMPAT;
        /// Number of elements above which Redis defragments a value separately.
        ActiveDefragMaxScanFields: "active-defrag-max-scan-fields", Kind::Int { min: 1, max: i64::MAX }, "1000", COMPAT;
        /// Whether jemalloc purges memory in a background thread. In kvorum, it always does.
        JemallocBgThread: "jemalloc-bg-thread", Kind::Bool, "yes", COMPAT;
        /// Master that Redis replicates from. Only `no one` is accepted; use the REPLICAOF command to start a
        /// live import.
        Replicaof: "replicaof" | "slaveof", words(special::replica_of, "no one"), "", COMPAT_START;
        /// Size of Redis's replication backlog.
        ReplBacklogSize: "repl-backlog-size", Kind::Bytes { min: 1, max: i64::MAX }, "1mb", COMPAT;
        /// Seconds Redis keeps the backlog without replicas.
        ReplBacklogTtl: "repl-backlog-ttl", COUNT, "3600", COMPAT;
        /// Whether Redis streams the RDB to replicas without writing a file.
        ReplDisklessSync: "repl-diskless-sync", Kind::Bool, "yes", COMPAT;
        /// Seconds that Redis waits for more replicas before a diskless sync.
        ReplDisklessSyncDelay: "repl-diskless-sync-delay", SMALL_COUNT, "5", COMPAT;
        /// Number of replicas that Redis waits for before a diskless sync.
        ReplDisklessSyncMaxReplicas: "repl-diskless-sync-max-replicas", SMALL_COUNT, "0", COMPAT;
        /// Whether a Redis replica loads the RDB directly from the socket.
        ReplDisklessLoad: "repl-diskless-load", Kind::Enum(&["disabled", "on-empty-db", "swapdb", "flushdb",
            "flush-before-load"]), "disabled", COMPAT;
        /// Whether Redis delays small packets to replicas.
        ReplDisableTcpNodelay: "repl-disable-tcp-nodelay", Kind::Bool, "no", COMPAT;
        /// Whether a Redis replica serves reads while disconnected from its master.
        ReplicaServeStaleData: "replica-serve-stale-data" | "slave-serve-stale-data", Kind::Bool, "yes", COMPAT;
        /// Whether a Redis replica refuses writes.
        ReplicaReadOnly: "replica-read-only" | "slave-read-only", Kind::Bool, "yes", COMPAT;
        /// Whether a Redis replica leaves eviction to its master.
        ReplicaIgnoreMaxmemory: "replica-ignore-maxmemory" | "slave-ignore-maxmemory", Kind::Bool, "yes", COMPAT;
        /// Whether a Redis replica frees its old data in the background.
        ReplicaLazyFlush: "replica-lazy-flush" | "slave-lazy-flush", Kind::Bool, "no", COMPAT;
        /// Failover priority of a Redis replica.
        ReplicaPriority: "replica-priority" | "slave-priority", SMALL_COUNT, "100", COMPAT;
        /// Address a Redis replica announces.
        ReplicaAnnounceIp: "replica-announce-ip" | "slave-announce-ip", Kind::String, "", COMPAT;
        /// Port a Redis replica announces.
        ReplicaAnnouncePort: "replica-announce-port" | "slave-announce-port", Kind::Int { min: 0, max: 65535 }, "0",
            COMPAT;
        /// Whether a Redis replica is listed by sentinels.
        ReplicaAnnounced: "replica-announced", Kind::Bool, "yes", COMPAT;
        /// Whether a Redis replica continues after a disk write error.
        ReplicaIgnoreDiskWriteErrors: "replica-ignore-disk-write-errors", Kind::Bool, "no", COMPAT;
        /// What Redis does when a replicated command fails.
        PropagationErrorBehavior: "propagation-error-behavior", Kind::Enum(&["ignore", "panic", "panic-on-replicas"]),
            "ignore", COMPAT;
        /// Whether Redis Cluster stops when a slot has no owner.
        ClusterRequireFullCoverage: "cluster-require-full-coverage", Kind::Bool, "yes", COMPAT;
        /// Whether Redis Cluster answers reads while it is down.
        ClusterAllowReadsWhenDown: "cluster-allow-reads-when-down", Kind::Bool, "no", COMPAT;
        /// Whether Redis adjusts its score for the kernel's OOM killer.
        OomScoreAdj: "oom-score-adj", Kind::Enum(&["no", "yes", "relative", "absolute"]), "no", COMPAT;
        /// The scores that `oom-score-adj` sets.
        OomScoreAdjValues: "oom-score-adj-values",
            words(special::oom_scores, "three numbers from -2000 to 2000"), "0 200 800", COMPAT;
        /// Seconds that Redis waits for replicas at shutdown.
        ShutdownTimeout: "shutdown-timeout", SMALL_COUNT, "10", COMPAT;
        /// Whether Redis logs to syslog.
        SyslogEnabled: "syslog-enabled", Kind::Bool, "no", COMPAT_START;
        /// Whether Redis's I/O threads also read. kvorum's always do.
        IoThreadsDoReads: "io-threads-do-reads", Kind::Bool, "yes", COMPAT_START;
        /// Whether Redis prints its logo.
        AlwaysShowLogo: "always-show-logo", Kind::Bool, "no", COMPAT_START;
        /// Whether Redis shows its state in the process title.
        SetProcTitle: "set-proc-title", Kind::Bool, "no", COMPAT_START;
        /// Template for Redis's process title.
        ProcTitleTemplate: "proc-title-template", Kind::String, "{title} {listen-addr} {server-mode}", COMPAT;
        /// Whether Redis logs a report when it crashes.
        CrashLogEnabled: "crash-log-enabled", Kind::Bool, "yes", COMPAT;
        /// Whether Redis tests memory when it crashes.
        CrashMemcheckEnabled: "crash-memcheck-enabled", Kind::Bool, "yes", COMPAT;
        /// Whether Redis disables transparent huge pages.
        DisableThp: "disable-thp", Kind::Bool, "yes", COMPAT_START;
        /// Startup warnings that Redis ignores.
        IgnoreWarnings: "ignore-warnings", Kind::String, "", COMPAT;
        /// Microseconds Redis sleeps after each key it saves, for its tests.
        RdbKeySaveDelay: "rdb-key-save-delay", Kind::Int { min: i32::MIN as i64, max: INT_MAX }, "0", COMPAT.hidden();
        /// Microseconds Redis sleeps after each key it loads, for its tests.
        KeyLoadDelay: "key-load-delay", Kind::Int { min: i32::MIN as i64, max: INT_MAX }, "0", COMPAT.hidden();
        /// Bytes that Redis loads between checks for client events.
        LoadingProcessEventsIntervalBytes: "loading-process-events-interval-bytes",
            Kind::Int { min: 1024, max: INT_MAX }, "2097152", COMPAT.hidden();
        /// Period of Redis's software watchdog.
        WatchdogPeriod: "watchdog-period", SMALL_COUNT, "0", COMPAT.hidden();
        /// Whether Redis 6 replicates the effects of scripts.
        LuaReplicateCommands: "lua-replicate-commands", Kind::Bool, "yes", COMPAT.hidden();
        /// Whether Redis 6 serves the Gopher protocol.
        GopherEnabled: "gopher-enabled", Kind::Bool, "no", COMPAT.hidden();
        /// An obsolete limit on compact lists.
        ListMaxZiplistEntries: "list-max-ziplist-entries", Kind::String, "", COMPAT_START.hidden();
        /// An obsolete limit on compact lists.
        ListMaxZiplistValue: "list-max-ziplist-value", Kind::String, "", COMPAT_START.hidden();
        /// An obsolete threshold of Valkey's I/O threads.
        EventsPerIoThread: "events-per-io-thread", Kind::String, "", COMPAT_START.hidden();
        /// Whether Redis exits instead of aborting when it crashes.
        UseExitOnPanic: "use-exit-on-panic", Kind::Bool, "no", COMPAT.hidden();
        /// Redis's name in syslog.
        SyslogIdent: "syslog-ident", Kind::String, "redis", COMPAT_START;
        /// Redis's syslog facility.
        SyslogFacility: "syslog-facility",
            Kind::Enum(&["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"]), "local0", COMPAT_START;
        /// Format of Valkey's log.
        LogFormat: "log-format", Kind::Enum(&["legacy", "logfmt", "json"]), "legacy", COMPAT;
        /// Format of the times in Valkey's log.
        LogTimestampFormat: "log-timestamp-format",
            Kind::Enum(&["legacy", "iso8601", "milliseconds"]), "legacy", COMPAT;
        /// Whether Redis keeps keys and arguments out of its log.
        HideUserDataFromLog: "hide-user-data-from-log", Kind::Bool, "no", COMPAT;
        /// CPUs for Redis's main and I/O threads.
        ServerCpulist: "server-cpulist" | "server_cpulist", Kind::String, "", COMPAT_START;
        /// CPUs for Redis's background threads.
        BioCpulist: "bio-cpulist" | "bio_cpulist", Kind::String, "", COMPAT_START;
        /// CPUs for Redis's rewrite of its append-only file.
        AofRewriteCpulist: "aof-rewrite-cpulist" | "aof_rewrite_cpulist", Kind::String, "", COMPAT_START;
        /// CPUs for Redis's background saves.
        BgsaveCpulist: "bgsave-cpulist" | "bgsave_cpulist", Kind::String, "", COMPAT_START;
        /// Locale by which Redis compares strings. kvorum compares bytes.
        LocaleCollate: "locale-collate", Kind::String, "", COMPAT;
        /// Source address of Redis's outgoing connections.
        BindSourceAddr: "bind-source-addr", Kind::String, "", COMPAT;
        /// Firewall mark of Redis's listening sockets.
        SocketMarkId: "socket-mark-id", Kind::Int { min: 0, max: u32::MAX as i64 }, "0", COMPAT_START;
        /// Connections that Redis accepts in one turn of its event loop.
        MaxNewConnectionsPerCycle: "max-new-connections-per-cycle", Kind::Int { min: 1, max: 1000 }, "10", COMPAT;
        /// TLS connections that Redis accepts in one turn of its event loop.
        MaxNewTlsConnectionsPerCycle: "max-new-tls-connections-per-cycle", Kind::Int { min: 1, max: 1000 }, "1", COMPAT;
        /// Whether Valkey listens with Multipath TCP.
        Mptcp: "mptcp", Kind::Bool, "no", COMPAT_START;
        /// Whether Valkey replicates with Multipath TCP.
        ReplMptcp: "repl-mptcp", Kind::Bool, "no", COMPAT_START;
        /// Valkey's RDMA port.
        RdmaPort: "rdma-port", Kind::Int { min: 0, max: 65535 }, "0", COMPAT;
        /// Valkey's RDMA addresses.
        RdmaBind: "rdma-bind", words(special::bind, "up to 16 addresses"), "", COMPAT;
        /// Size of Valkey's RDMA receive buffer.
        RdmaRxSize: "rdma-rx-size", Kind::Int { min: 64 * 1024, max: 16 * MIB }, "1048576", COMPAT_START;
        /// Valkey's RDMA completion vector.
        RdmaCompletionVector: "rdma-completion-vector", Kind::Int { min: -1, max: 1024 }, "-1", COMPAT_START;
        /// Number of TLS sessions that Redis caches.
        TlsSessionCacheSize: "tls-session-cache-size", SMALL_COUNT, "20480", COMPAT;
        /// Seconds for which Redis caches a TLS session.
        TlsSessionCacheTimeout: "tls-session-cache-timeout", SMALL_COUNT, "300", COMPAT;
        /// Passphrase of Redis's private key. kvorum needs an unencrypted key.
        TlsKeyFilePass: "tls-key-file-pass", Kind::String, "", COMPAT.sensitive();
        /// Passphrase of `tls-client-key-file`.
        TlsClientKeyFilePass: "tls-client-key-file-pass", Kind::String, "", COMPAT.sensitive();
        /// Redis's Diffie-Hellman parameters. kvorum uses elliptic curves only.
        TlsDhParamsFile: "tls-dh-params-file", Kind::String, "", COMPAT;
        /// Directory of CA certificates. kvorum needs `tls-ca-cert-file`.
        TlsCaCertDir: "tls-ca-cert-dir", Kind::String, "", COMPAT;
        /// Redis's ciphers for TLS 1.2. kvorum offers only AEAD ciphers with forward secrecy.
        TlsCiphers: "tls-ciphers", Kind::String, "", COMPAT;
        /// Redis's ciphers for TLS 1.3.
        TlsCiphersuites: "tls-ciphersuites", Kind::String, "", COMPAT;
        /// File in which Redis Cluster keeps its state.
        ClusterConfigFile: "cluster-config-file", Kind::String, "nodes.conf", COMPAT_START;
        /// What Valkey does if it cannot write `cluster-config-file`.
        ClusterConfigSaveBehavior: "cluster-config-save-behavior", Kind::Enum(&["sync", "best-effort"]), "sync", COMPAT;
        /// Number of databases in a Valkey cluster. kvorum uses `databases`.
        ClusterDatabases: "cluster-databases", Kind::Int { min: 1, max: INT_MAX }, "1", COMPAT_START;
        /// Whether a Redis Cluster replica never takes over by itself.
        ClusterReplicaNoFailover: "cluster-replica-no-failover" | "cluster-slave-no-failover", Kind::Bool, "no", COMPAT;
        /// How stale a Redis Cluster replica may be and still take over.
        ClusterReplicaValidityFactor: "cluster-replica-validity-factor" | "cluster-slave-validity-factor",
            SMALL_COUNT, "10", COMPAT;
        /// Whether Redis Cluster moves replicas to masters that have none.
        ClusterAllowReplicaMigration: "cluster-allow-replica-migration", Kind::Bool, "yes", COMPAT;
        /// Replicas that a Redis Cluster master keeps when one moves away.
        ClusterMigrationBarrier: "cluster-migration-barrier", SMALL_COUNT, "1", COMPAT;
        /// Whether Redis Cluster serves shard channels while it is down.
        ClusterAllowPubsubshardWhenDown: "cluster-allow-pubsubshard-when-down", Kind::Bool, "yes", COMPAT;
        /// Limit on the send buffer of a Redis Cluster link.
        ClusterLinkSendbufLimit: "cluster-link-sendbuf-limit", SIZE, "0", COMPAT;
        /// Name of a Redis Cluster node in logs.
        ClusterAnnounceHumanNodename: "cluster-announce-human-nodename", Kind::String, "", COMPAT;
        /// IPv4 address that a Valkey node announces to clients only.
        ClusterAnnounceClientIpv4: "cluster-announce-client-ipv4", Kind::String, "", COMPAT;
        /// IPv6 address that a Valkey node announces to clients only.
        ClusterAnnounceClientIpv6: "cluster-announce-client-ipv6", Kind::String, "", COMPAT;
        /// Port that a Valkey node announces to clients only.
        ClusterAnnounceClientPort: "cluster-announce-client-port", Kind::Int { min: 0, max: 65535 }, "0", COMPAT;
        /// TLS port that a Valkey node announces to clients only.
        ClusterAnnounceClientTlsPort: "cluster-announce-client-tls-port", Kind::Int { min: 0, max: 65535 }, "0", COMPAT;
        /// Seconds for which a Valkey cluster refuses a forgotten node.
        ClusterBlacklistTtl: "cluster-blacklist-ttl", COUNT, "60", COMPAT;
        /// Timeout of Valkey's manual failover, in milliseconds.
        ClusterManualFailoverTimeout: "cluster-manual-failover-timeout",
            Kind::Int { min: 1, max: INT_MAX }, "5000", COMPAT;
        /// Percentage of commands that Redis checks for use in a cluster.
        ClusterCompatibilitySampleRatio: "cluster-compatibility-sample-ratio",
            Kind::Int { min: 0, max: 100 }, "0", COMPAT;
        /// Interval of Redis Cluster's pings, for its tests.
        ClusterPingInterval: "cluster-ping-interval", COUNT, "0", COMPAT.hidden();
        /// Percentage of nodes in a Valkey gossip message.
        ClusterMessageGossipPerc: "cluster-message-gossip-perc", Kind::Int { min: 1, max: 100 }, "10", COMPAT.hidden();
        /// Lag at which Redis pauses writes to finish a slot migration.
        ClusterSlotMigrationHandoffMaxLagBytes: "cluster-slot-migration-handoff-max-lag-bytes", SIZE, "1mb", COMPAT;
        /// Longest pause of writes in a Redis slot migration, in milliseconds.
        ClusterSlotMigrationWritePauseTimeout: "cluster-slot-migration-write-pause-timeout", COUNT, "10000", COMPAT;
        /// Time for the last writes of a Redis slot migration, in milliseconds.
        ClusterSlotMigrationSyncBufferDrainTimeout: "cluster-slot-migration-sync-buffer-drain-timeout",
            COUNT, "60000", COMPAT.hidden();
        /// Finished slot migrations that Redis remembers.
        ClusterSlotMigrationMaxArchivedTasks: "cluster-slot-migration-max-archived-tasks",
            Kind::Int { min: 1, max: INT_MAX }, "32", COMPAT.hidden();
        /// Finished slot migrations that Valkey remembers.
        ClusterSlotMigrationLogMaxLen: "cluster-slot-migration-log-max-len", COUNT, "1000", COMPAT;
        /// Lag at which Valkey finishes a slot migration.
        SlotMigrationMaxFailoverReplBytes: "slot-migration-max-failover-repl-bytes",
            one(special::size_or_none, "a size or -1"), "0", COMPAT;
        /// Whether Valkey uses a second connection for a full sync.
        DualChannelReplicationEnabled: "dual-channel-replication-enabled", Kind::Bool, "no", COMPAT;
        /// Whether Redis uses a second connection for a full sync.
        ReplRdbChannel: "repl-rdb-channel", Kind::Bool, "yes", COMPAT.hidden();
        /// Limit on the writes that a Redis replica buffers during a full sync.
        ReplicaFullSyncBufferLimit: "replica-full-sync-buffer-limit", SIZE, "0", COMPAT;
        /// Whether Valkey suspends expiry and eviction during an import.
        ImportMode: "import-mode", Kind::Bool, "no", COMPAT;
        /// Whether Valkey tries to load RDB files of unknown versions.
        RdbVersionCheck: "rdb-version-check", Kind::Enum(&["strict", "relaxed"]), "strict", COMPAT;
        /// Bytes of a corrupt end that Redis cuts off its append-only file.
        AofLoadCorruptTailMaxSize: "aof-load-corrupt-tail-max-size", COUNT, "0", COMPAT;
        /// Whether Valkey calls itself Redis.
        ExtendedRedisCompatibility: "extended-redis-compatibility", Kind::Bool, "no", COMPAT;
        /// Whether scripts in Redis may use getfenv, setfenv and newproxy.
        LuaEnableInsecureApi: "lua-enable-insecure-api" | "lua-enable-deprecated-api",
            Kind::Bool, "no", COMPAT.hidden();
        /// Whether SCAN and RANDOMKEY expire keys inside a Redis transaction.
        LazyexpireNestedArbitraryKeys: "lazyexpire-nested-arbitrary-keys", Kind::Bool, "yes", COMPAT.hidden();
        /// Whether Redis keeps histograms of memory per key.
        KeyMemoryHistograms: "key-memory-histograms", Kind::Bool, "no", COMPAT;
        /// Pipelined commands that Redis parses ahead.
        Lookahead: "lookahead", Kind::Int { min: 1, max: INT_MAX }, "16", COMPAT;
        /// Keys that Redis prefetches together.
        PrefetchBatchMaxSize: "prefetch-batch-max-size", Kind::Int { min: 0, max: 128 }, "16", COMPAT;
        /// Whether Valkey keeps idle I/O threads running.
        IoThreadsAlwaysActive: "io-threads-always-active", Kind::Bool, "no", COMPAT.hidden();
        /// I/O threads from which Valkey sends replies without a copy.
        MinIoThreadsAvoidCopyReply: "min-io-threads-avoid-copy-reply", SMALL_COUNT, "7", COMPAT.hidden();
        /// Size from which Valkey sends a string without a copy.
        MinStringSizeAvoidCopyReply: "min-string-size-avoid-copy-reply", SMALL_COUNT, "16384", COMPAT.hidden();
        /// Size from which Valkey with I/O threads sends a string without a copy.
        MinStringSizeAvoidCopyReplyThreaded: "min-string-size-avoid-copy-reply-threaded",
            SMALL_COUNT, "65536", COMPAT.hidden();
        /// Length of Valkey's defragmentation cycle, in microseconds.
        ActiveDefragCycleUs: "active-defrag-cycle-us", Kind::Int { min: 0, max: 100_000 }, "500", COMPAT;
        /// Seed of Valkey's hash tables.
        HashSeed: "hash-seed", Kind::String, "", COMPAT_START;
        /// Arguments that an entry of Redis's slow log keeps.
        SlowlogEntryMaxArgc: "slowlog-entry-max-argc", Kind::Int { min: 2, max: INT_MAX }, "32", COMPAT;
        /// Bytes of each argument that an entry of Redis's slow log keeps.
        SlowlogEntryMaxStringLen: "slowlog-entry-max-string-len", Kind::Bytes { min: 1, max: i64::MAX }, "128", COMPAT;
        /// Elements in a slice of a Redis array.
        ArraySliceSize: "array-slice-size", Kind::Int { min: 256, max: 65_536 }, "4096", COMPAT;
        /// Elements above which a slice of a Redis array becomes dense.
        ArraySparseKmax: "array-sparse-kmax", Kind::Int { min: 0, max: 256 }, "10", COMPAT;
        /// Elements below which a slice of a Redis array becomes sparse.
        ArraySparseKmin: "array-sparse-kmin", Kind::Int { min: 0, max: 256 }, "5", COMPAT;
        /// Whether Redis's vector sets use only the main thread.
        VsetForceSingleThreadedExecution: "vset-force-single-threaded-execution", Kind::Bool, "no", COMPAT;
        /// Whether Valkey checks its expensive assertions.
        EnableDebugAssert: "enable-debug-assert", Kind::Bool, "no", COMPAT_START.hidden();
        /// A note in Valkey's crash report.
        DebugContext: "debug-context", Kind::String, "", COMPAT.hidden();
        /// File in which a test build of Redis records requests and replies.
        ReqResLogfile: "req-res-logfile", Kind::String, "", COMPAT_START.hidden();
        /// Protocol of new connections in a test build of Redis.
        ClientDefaultResp: "client-default-resp", Kind::Int { min: 2, max: 3 }, "2", COMPAT_START.hidden();
    } } };
}

pub(super) use with_ignored_settings;
