//! The table of all settings.
//!
//! To add a setting, add a row: [`Setting`], `CONFIG GET` and `CONFIG SET`, the configuration file, the command line
//! and its help all derive from this table. Most settings without effect are in `ignored.rs`.

use super::ignored::with_ignored_settings;
use super::spec::{Canonical, Group, Kind, SettingSpec, Traits, When};
use super::special;
use crate::limits::BULK_MAX_BYTES_MAX;

/// Declares [`Setting`] and [`SETTINGS`] together, so that each variant is the index of its row.
macro_rules! settings {
    ($($group:ident { $($(#[doc = $doc:literal])+ $setting:ident: $name:literal $(| $alias:literal)*,
        $kind:expr, $default:literal, $traits:expr;)+ })+) => {
        /// Identifies a setting by its index in the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Setting {
            $($($(#[doc = $doc])+ $setting,)+)+
        }

        pub const SETTINGS: &[SettingSpec] = &[
            $($(SettingSpec {
                setting: Setting::$setting,
                name: $name,
                aliases: &[$($alias),*],
                group: Group::$group,
                kind: $kind,
                default: $default,
                doc: concat!($($doc),+).trim_ascii(),
                when: $traits.when,
                compat: $traits.compat,
                hidden: $traits.hidden,
                sensitive: $traits.sensitive,
                protected: $traits.protected,
                cluster_wide: $traits.cluster_wide,
            },)+)+
        ];
    };
}

/// Can be set only at startup.
const START: Traits = Traits::new(When::StartOnly);
/// Can also be changed by `CONFIG SET`.
const RUNTIME: Traits = Traits::new(When::Runtime);
/// Like `RUNTIME`, but `CONFIG SET` changes it on all nodes of a cluster.
const CLUSTER_WIDE: Traits = RUNTIME.cluster_wide();
/// Has no effect. `CONFIG SET` accepts it, as in Redis.
const COMPAT: Traits = RUNTIME.compat();
/// Has no effect, and can be set only at startup, as in Redis.
const COMPAT_START: Traits = START.compat();

const INT_MAX: i64 = i32::MAX as i64;

const COUNT: Kind = Kind::Int { min: 0, max: i64::MAX };
const SMALL_COUNT: Kind = Kind::Int { min: 0, max: INT_MAX };
const SIZE: Kind = Kind::Bytes { min: 0, max: i64::MAX };
/// Which clients may use a dangerous feature.
const CONSENT: Kind = Kind::Enum(&["no", "yes", "local"]);

/// A structured setting of one word.
const fn one(canonical: Canonical, allowed: &'static str) -> Kind {
    Kind::Special { canonical, allowed, several: false }
}

/// A structured setting of several words.
const fn words(canonical: Canonical, allowed: &'static str) -> Kind {
    Kind::Special { canonical, allowed, several: true }
}

const MIB: i64 = 1 << 20;

with_ignored_settings! {
    Network {
        /// Addresses to listen on, separated by spaces. `*` means all IPv4 addresses and `::*` all IPv6 addresses. An
        /// address with a leading `-` is skipped if it is unavailable.
        Bind: "bind", words(special::bind, "up to 16 addresses"),
            "127.0.0.1 -::1", START;
        /// TCP port for clients. 0 disables it if `tls-port` or `unixsocket` is set, or in a file in Redis's format;
        /// otherwise 0 picks a free port.
        Port: "port", Kind::Int { min: 0, max: 65535 }, "6379", START;
        /// Path of a Unix socket for clients. A relative path is resolved against `dir`.
        Unixsocket: "unixsocket", Kind::String, "", START;
        /// Permissions of the Unix socket, in octal. With 0, the umask decides.
        Unixsocketperm: "unixsocketperm", one(special::permissions, "an octal number from 0 to 777"), "0", START;
        /// Group that owns the Unix socket.
        Unixsocketgroup: "unixsocketgroup", Kind::String, "", START;
        /// Refuse clients from other machines while no password is set.
        ProtectedMode: "protected-mode", Kind::Bool, "yes", RUNTIME;
        /// Length of the kernel's queue of connections waiting to be accepted.
        TcpBacklog: "tcp-backlog", SMALL_COUNT, "511", START;
        /// Idle seconds after which a client is sent TCP keepalive probes. 0 disables them.
        TcpKeepalive: "tcp-keepalive", SMALL_COUNT, "300", CLUSTER_WIDE;
        /// Number of threads that serve connections and run commands. 0 means the number of cores minus one (at least
        /// 1), which leaves a core for the log, the engines and the kernel.
        IoThreads: "io-threads", Kind::Int { min: 0, max: 256 }, "0", START;
    }
    Cluster {
        /// Run as a cluster node. `kvorum cluster create` or `cluster-peers` forms a cluster from such nodes.
        ClusterEnabled: "cluster-enabled", Kind::Bool, "no", START;
        /// TCP port of the cluster bus, which connects the nodes. 0 means `port` plus 10000, or `tls-port` plus 10000
        /// if plain TCP is disabled.
        ClusterPort: "cluster-port", Kind::Int { min: 0, max: 65535 }, "0", START;
        /// Shared secret with which nodes authenticate each other. Required if other machines can reach this node,
        /// unless `tls-cluster` is enabled. To rotate it, give two secrets: nodes connect if they share one. Also read
        /// from the environment variable KVORUM_CLUSTER_SECRET.
        ClusterSecret: "cluster-secret", words(special::cluster_secret, "up to two secrets of at least 16 characters"),
            "", START.sensitive();
        /// File to read `cluster-secret` from.
        ClusterSecretFile: "cluster-secret-file", Kind::String, "", START;
        /// Cluster bus addresses of the nodes, as `HOST` or `HOST:PORT`; the default port is this node's. A node with
        /// an empty data directory joins the cluster of these nodes. If all of them answer and are empty, they create
        /// one.
        ClusterPeers: "cluster-peers", words(super::peers::canonical, "addresses, each HOST or HOST:PORT"), "", START;
        /// Replicas per shard of a cluster that `cluster-peers` creates. It cannot be changed afterwards.
        ClusterInitialReplicas: "cluster-initial-replicas", Kind::Int { min: 1, max: 1024 }, "3", START;
        /// Number of shards of a cluster that `cluster-peers` creates. With 0, it is automatic.
        ClusterInitialShards: "cluster-initial-shards", Kind::Int { min: 0, max: crate::limits::SHARDS_MAX as i64 }, "0",
            START;
    }
    Tls {
        /// Encrypt the cluster bus, and accept only nodes with a certificate signed by the CA. Every node needs
        /// `tls-cert-file`, `tls-key-file` and `tls-ca-cert-file`.
        TlsCluster: "tls-cluster", Kind::Bool, "no", START;
        /// PEM file with this node's certificate and any intermediate certificates. With `tls-cluster`, its extended
        /// key usage, if present, must allow both server and client authentication. CONFIG SET of any `tls-` setting
        /// reloads the certificate, key and CA files.
        TlsCertFile: "tls-cert-file", Kind::String, "", RUNTIME;
        /// PEM file with this node's private key.
        TlsKeyFile: "tls-key-file", Kind::String, "", RUNTIME;
        /// PEM file with the CA certificates that verify nodes and clients. Use a CA that signs nothing else.
        TlsCaCertFile: "tls-ca-cert-file", Kind::String, "", RUNTIME;
        /// TCP port for TLS clients. 0 disables it.
        TlsPort: "tls-port", Kind::Int { min: 0, max: 65535 }, "0", START;
        /// Require a client certificate on `tls-port`. `optional` verifies a certificate only if the client presents
        /// one.
        TlsAuthClients: "tls-auth-clients", Kind::Enum(&["no", "yes", "optional"]), "yes", RUNTIME;
        /// With `CN`, authenticate a client as the user named by its certificate's common name.
        TlsAuthClientsUser: "tls-auth-clients-user", Kind::Enum(&["off", "CN"]), "off", RUNTIME;
        /// TLS versions that clients may use: `TLSv1.2`, `TLSv1.3` or both. Empty allows both.
        TlsProtocols: "tls-protocols", Kind::String, "", RUNTIME;
        /// Choose the cipher by the server's order of preference instead of the client's.
        TlsPreferServerCiphers: "tls-prefer-server-ciphers", Kind::Bool, "no", RUNTIME;
        /// Allow clients to resume TLS sessions. Applies only with `tls-auth-clients no`.
        TlsSessionCaching: "tls-session-caching", Kind::Bool, "yes", RUNTIME;
        /// Interval at which the certificates are reloaded, in seconds. With 0, only SIGHUP and CONFIG SET reload them.
        TlsAutoReloadInterval: "tls-auto-reload-interval", SMALL_COUNT, "0", RUNTIME;
    }
    Cluster {
        /// How a node handles a command for a shard that another node leads. `proxy` forwards it, so any Redis client
        /// works. `redirect` replies MOVED, as Redis Cluster does, and needs a cluster client.
        ClusterRouting: "cluster-routing", Kind::Enum(&["proxy", "redirect"]), "proxy", CLUSTER_WIDE;
        /// Commands, transactions and scripts can always use keys of any slots, so only `yes` is accepted.
        CrossShardTransactions: "cross-shard-transactions", Kind::Bool, "yes", COMPAT.hidden();
        /// How MSET, MGET, DEL, UNLINK, EXISTS and TOUCH run over several shards. `atomic`: as one transaction.
        /// `split`: each shard executes its part at a moment of its own, which is faster.
        MultiKeyCommands: "multi-key-commands", Kind::Enum(&["atomic", "split"]), "atomic", CLUSTER_WIDE;
        /// Make a connection's pipelined commands take effect in the order sent, also on different shards. With `no`,
        /// shards execute their commands concurrently, which is faster. CLIENT ORDERED overrides it for one connection.
        OrderedPipelines: "ordered-pipelines", Kind::Bool, "yes", CLUSTER_WIDE;
        /// What a node calls itself on `port`. With `standalone`, INFO, HELLO and CLUSTER answer as a standalone Redis
        /// does, and cluster clients must start from a member port.
        ClusterIdentity: "cluster-identity", Kind::Enum(&["cluster", "standalone"]), "cluster", CLUSTER_WIDE;
        /// Whether RDB files and `INFO keyspace` cover all keys, or only the node's replicas. `cluster-routing redirect`
        /// implies `node`.
        ClusterDataScope: "cluster-data-scope", Kind::Enum(&["cluster", "node"]), "cluster", CLUSTER_WIDE;
        /// Time that a transaction across shards may run while it holds its locks, in milliseconds. Beyond it, the
        /// transaction fails with nothing written.
        CrossShardMaxMs: "cross-shard-max-ms", Kind::Int { min: 10, max: 3_600_000 }, "3600000", CLUSTER_WIDE;
        /// Limit on the data that one transaction across shards copies or writes. Beyond it, the transaction fails with
        /// nothing written.
        CrossShardMaxBytes: "cross-shard-max-bytes", Kind::Bytes { min: 1024, max: 512 * 1024 * 1024 }, "512mb",
            CLUSTER_WIDE;
        /// Which replica answers reads in a cluster. `read-index`: the leader, after confirming with a majority.
        /// `follower`: any replica, after catching up with such a leader. Both are linearizable. `lease`: the leader,
        /// without asking, which is linearizable unless its clock freezes. `stale`: any replica, possibly with old
        /// data. A keyspace can override it, and so can a connection with READONLY or CLIENT READ-POLICY.
        ReadPolicy: "read-policy", Kind::Enum(&["lease", "read-index", "follower", "stale"]), "read-index",
            CLUSTER_WIDE;
        /// Limit on the total rate at which a node sends snapshots to new or lagging replicas. Lower it if transfers
        /// slow down clients.
        SnapshotBytesPerSecond: "snapshot-bytes-per-second", Kind::Bytes { min: 64 * 1024, max: i64::MAX }, "128mb",
            CLUSTER_WIDE;
        /// Time after which a silent node becomes suspect, in milliseconds. A suspect node gets no new replicas, and
        /// after its return it leads no shard for six times this period. Elections do not wait for this timeout.
        NodeTimeout: "node-timeout" | "cluster-node-timeout", Kind::Int { min: 100, max: INT_MAX }, "10000",
            CLUSTER_WIDE;
        /// Round-trip time above which this node does not wait for another to keep messages and blocked clients in
        /// order, in milliseconds. Raise it if the nodes are far apart and that order matters more than latency.
        ClusterSlowNodeMs: "cluster-slow-node-ms", Kind::Int { min: 1, max: 5000 }, "20", RUNTIME;
        /// How long a node may be suspect, or a replica broken, before replicas are rebuilt on other nodes, in
        /// milliseconds.
        ReplicaReplacementDelay: "replica-replacement-delay", SMALL_COUNT, "300000", CLUSTER_WIDE;
        /// Automatically replace a suspect node with an empty node that answers at its address. Nodes with
        /// `requirepass` or users also need `cluster-secret` or `tls-cluster` for this.
        ReplaceWipedNodes: "replace-wiped-nodes", Kind::Bool, "yes", CLUSTER_WIDE;
        /// Load balancing mode. `auto` balances the load of the nodes automatically. `plan` measures the load, but acts
        /// only on `kvorum cluster balance`. `off` measures nothing.
        ClusterBalance: "cluster-balance", Kind::Enum(&["off", "plan", "auto"]), "auto", CLUSTER_WIDE;
        /// Half-life of the load average, in milliseconds. Leaders move after an overload has lasted two half-lives,
        /// and data moves after five.
        ClusterBalanceHalfLife: "cluster-balance-half-life", Kind::Int { min: 500, max: INT_MAX }, "60000",
            CLUSTER_WIDE;
        /// Load below which a node is never considered overloaded, in percent of a CPU core.
        ClusterBalanceMinLoad: "cluster-balance-min-load", SMALL_COUNT, "5", CLUSTER_WIDE;
        /// Mean size of a shard above which a cluster with an automatic number of shards adds more.
        ClusterShardMaxBytes: "cluster-shard-max-bytes", Kind::Bytes { min: 1024 * 1024, max: i64::MAX }, "8gb",
            CLUSTER_WIDE;
        /// Rack, room or availability zone of this node. The replicas of each shard are spread across zones.
        Zone: "zone" | "availability-zone", Kind::String, "", START;
        /// Host name or IP address that this node announces to clients and other nodes. If empty, a node added by host
        /// name keeps that name, and a node added by IP address follows the machine's address.
        ClusterAnnounceIp: "cluster-announce-ip", Kind::String, "", RUNTIME;
        /// Client port that this node announces, for NAT or port mapping. 0 means `port`.
        ClusterAnnouncePort: "cluster-announce-port", Kind::Int { min: 0, max: 65535 }, "0", RUNTIME;
        /// TLS port that this node announces, for NAT or port mapping. 0 means `tls-port`.
        ClusterAnnounceTlsPort: "cluster-announce-tls-port", Kind::Int { min: 0, max: 65535 }, "0", RUNTIME;
        /// Cluster bus port that this node announces, for NAT or port mapping. 0 means `cluster-port`.
        ClusterAnnounceBusPort: "cluster-announce-bus-port", Kind::Int { min: 0, max: 65535 }, "0", RUNTIME;
        /// Host name that this node announces to cluster and Sentinel clients, beside its address. See
        /// `cluster-preferred-endpoint-type`.
        ClusterAnnounceHostname: "cluster-announce-hostname", one(special::hostname, "a host name"), "", RUNTIME;
        /// What cluster and Sentinel clients are told to connect to: each node's address, or its
        /// `cluster-announce-hostname`. With `unknown-endpoint`, cluster clients keep the host that they know.
        ClusterPreferredEndpointType: "cluster-preferred-endpoint-type",
            Kind::Enum(&["ip", "hostname", "unknown-endpoint"]), "ip", CLUSTER_WIDE;
        /// Send cluster clients to each node's member port, on which it answers only for its own slots.
        ClusterUseMemberPorts: "cluster-use-member-ports", Kind::Bool, "yes", CLUSTER_WIDE;
        /// TCP port for cluster clients. 0 means `port` plus 20000, or any free port if that one is taken.
        ClusterMemberPort: "cluster-member-port", Kind::Int { min: 0, max: 65535 }, "0", START;
        /// TLS port for cluster clients. 0 means `tls-port` plus 20000, or any free port if that one is taken.
        ClusterMemberTlsPort: "cluster-member-tls-port", Kind::Int { min: 0, max: 65535 }, "0", START;
        /// Member port that this node announces. Required behind NAT or a port mapping.
        ClusterAnnounceMemberPort: "cluster-announce-member-port", Kind::Int { min: 0, max: 65535 }, "0", RUNTIME;
        /// TLS member port that this node announces. Required behind NAT or a port mapping.
        ClusterAnnounceMemberTlsPort: "cluster-announce-member-tls-port", Kind::Int { min: 0, max: 65535 }, "0",
            RUNTIME;
        /// Master names under which Sentinel clients find this server or cluster, separated by spaces.
        SentinelMasterName: "sentinel-master-name", Kind::String, "mymaster", CLUSTER_WIDE;
    }
    Storage {
        /// Data directory. It is created if missing. Servers can share it if they differ in `dbfilename` and, with
        /// `appendonly yes`, in `appendfilename`.
        Dir: "dir", one(special::directory, "a directory"), "kvorum-data", START;
        /// Highest feature level to use. Set it to the old version's level before an upgrade, so that you can roll
        /// back.
        MaxFeatureLevel: "max-feature-level", Kind::Int { min: 8, max: 255 }, "255", START;
        /// Number of databases available to SELECT.
        Databases: "databases", Kind::Int { min: 1, max: 16384 }, "16", START;
        /// Number of shards of a standalone server. Shards execute writes in parallel. The number is fixed when the
        /// data directory is created.
        Shards: "shards", Kind::Int { min: 1, max: 1024 }, "1", START;
        /// Key prefixes that act as hash tags, separated by spaces. A `*` stands for one segment, as in `bull:*:`. The
        /// list must be the same on all nodes, and is fixed once the data directory has data.
        HashTagPrefixes: "hash-tag-prefixes", words(super::special::tag_prefixes, "key prefixes"), "", START;
        /// Storage engine for keys that match no `[[keyspace]]`. `hash` is in memory, `lsm` (RocksDB) is on disk and
        /// suits heavy writes, and `btree` (LMDB) is on disk and ordered by key.
        DefaultEngine: "default-engine", Kind::Enum(&["hash", "lsm", "btree"]), "hash", START;
        /// Size of the cache shared by all LSM engines. Half holds small rows, and half holds blocks of the files.
        LsmBlockCacheBytes: "lsm-block-cache-bytes", Kind::Bytes { min: 0, max: i64::MAX }, "256mb", START;
        /// Total size of the write buffers (memtables) of all LSM engines. Unless it is set, they may take a
        /// thirty-second of the memory if that is more.
        LsmWriteBufferBytes: "lsm-write-buffer-bytes", Kind::Bytes { min: MIB, max: i64::MAX }, "128mb", START;
        /// Maximum size of each shard's B+ tree file. It reserves address space only, so it may far exceed memory and
        /// disk.
        BtreeMapBytes: "btree-map-bytes", Kind::Bytes { min: 16 * MIB, max: 1 << 46 }, "1024gb", START;
    }
    Durability {
        /// Save points, as pairs of seconds and changes. An RDB file is written once both have been reached since the
        /// last one, and at shutdown. RDB files are for backup and export; durability comes from the log. With
        /// `appendonly no`, the default is Redis's: `3600 1 300 100 60 10000`.
        Save: "save", words(special::save, "pairs of seconds and changes"), "", RUNTIME;
        /// Name of the RDB file in `dir` that SAVE and BGSAVE write, and that the first start loads. A file that
        /// was loaded is never overwritten: the first save renames it to `NAME.kept-1`.
        Dbfilename: "dbfilename", one(special::rdb_name, "a file name"), "dump.rdb",
            RUNTIME.protected();
        /// SHUTDOWN options to apply on SIGINT. By default, an RDB file is written if there are save points. If that
        /// fails, the server keeps running unless `force` is given.
        ShutdownOnSigint: "shutdown-on-sigint",
            words(special::shutdown_flags, "one or more of default, save, nosave, now, force"), "default", RUNTIME;
        /// SHUTDOWN options to apply on SIGTERM. See `shutdown-on-sigint`.
        ShutdownOnSigterm: "shutdown-on-sigterm",
            words(special::shutdown_flags, "one or more of default, save, nosave, now, force"), "default", RUNTIME;
        /// Compress long strings in RDB files.
        Rdbcompression: "rdbcompression", Kind::Bool, "yes", RUNTIME;
        /// End RDB files with a checksum.
        Rdbchecksum: "rdbchecksum", Kind::Bool, "yes", START;
        /// Write the write-ahead log to disk. Save points do that too, so only `no` together with `save ""` makes a
        /// cache, which starts from its RDB file, or else empty. (Redis's default is `no`.)
        Appendonly: "appendonly", Kind::Bool, "yes", START;
        /// When the log is synced to disk. `always` syncs before a write is acknowledged, `everysec` syncs once a
        /// second, and `no` leaves it to the operating system. With those two, a power loss can take acknowledged
        /// writes. (Redis's default is `everysec`.)
        Appendfsync: "appendfsync", Kind::Enum(&["everysec", "always", "no"]), "always", RUNTIME;
        /// Refuse the writes of this server's clients while fewer replicas than this are connected: the Redis replicas
        /// of a live export and, in a cluster, the running followers of the shard that has the fewest.
        MinReplicasToWrite: "min-replicas-to-write" | "min-slaves-to-write", SMALL_COUNT, "0", RUNTIME;
        /// Seconds since its last acknowledgement after which a Redis replica does not count for
        /// `min-replicas-to-write`. 0 disables both settings.
        MinReplicasMaxLag: "min-replicas-max-lag" | "min-slaves-max-lag", SMALL_COUNT, "10", RUNTIME;
        /// Name of Redis's append-only file, which the first start loads. kvorum's log uses its own files.
        Appendfilename: "appendfilename", one(special::file_name, "a file name"), "appendonly.aof", START;
        /// Directory in `dir` with Redis's append-only files, which the first start loads.
        Appenddirname: "appenddirname", one(special::file_name, "a file name"), "appendonlydir", START;
        /// Load an append-only file of Redis whose last command is incomplete. kvorum always truncates a torn write at
        /// the end of its own log.
        AofLoadTruncated: "aof-load-truncated", Kind::Bool, "yes", RUNTIME;
        /// What a start does if Redis has written its files in `dir` since the last start, or a backup was put in the
        /// place of `dbfilename`. `load` sets kvorum's data aside and loads the files; `ignore` keeps kvorum's data.
        ChangedRedisFiles: "changed-redis-files", Kind::Enum(&["refuse", "load", "ignore"]), "refuse", START;
        /// Size at which the write-ahead log starts a new segment file.
        LogSegmentBytes: "log-segment-bytes", Kind::Bytes { min: MIB / 16, max: 1 << 30 }, "64mb", START;
        /// Disk space reserved so that keys can still be deleted when the disk is full. It is capped at a sixteenth of
        /// the file system. 0 reserves none. If it is not set, the reserve grows with the `lsm` files, up to a
        /// twentieth of the file system or 8 GiB.
        DiskReserveBytes: "disk-reserve-bytes", Kind::Bytes { min: 0, max: i64::MAX }, "64mb", START;
        /// Take a snapshot and truncate the log after this many bytes of log, or the size of the last snapshot if that
        /// is larger. Some replicas do so after two thirds of it.
        SnapshotLogBytes: "snapshot-log-bytes", Kind::Bytes { min: MIB, max: i64::MAX }, "64mb", RUNTIME;
        /// Take a snapshot after this many log entries, provided that the log has reached a quarter of its byte
        /// threshold. With 0, only the byte threshold applies.
        SnapshotLogEntries: "snapshot-log-entries", COUNT, "1000000", RUNTIME;
        /// Pause between passes of the background scrub, in seconds. With 0, only SCRUB starts a pass.
        ScrubInterval: "scrub-interval", SMALL_COUNT, "86400", RUNTIME;
        /// Limit on the rate at which the scrub reads on this node. The default rises with the data, up to 64mb, so
        /// that a pass takes about a day.
        ScrubBytesPerSecond: "scrub-bytes-per-second", Kind::Bytes { min: 64 * 1024, max: i64::MAX }, "4mb", RUNTIME;
    }
    Backup {
        /// Archive for backups: `file:///DIRECTORY` or `s3://BUCKET/PREFIX`. All nodes need the same value, and a
        /// directory must be shared between them. Empty disables backups.
        BackupUrl: "backup-url", Kind::String, "", START;
        /// Archive the log between full backups, so that any point in time can be restored.
        BackupContinuous: "backup-continuous", Kind::Bool, "yes", START;
        /// Interval between full backups, in seconds. With 0, there is no schedule.
        BackupFullInterval: "backup-full-interval", SMALL_COUNT, "86400", START;
        /// UTC time to which the schedule of full backups is aligned. If empty, the interval counts from the
        /// start of the last full backup.
        BackupFullAt: "backup-full-at", one(special::time_of_day, "a time of day such as 03:30"), "", START;
        /// Interval between marks, in milliseconds. It is the precision of a restore to a point in time.
        BackupMarkIntervalMs: "backup-mark-interval-ms", Kind::Int { min: 10, max: 3_600_000 }, "1000", START;
        /// Interval between uploads of the log and the marks, in milliseconds. It bounds the writes that are lost if
        /// all nodes are destroyed.
        BackupUploadIntervalMs: "backup-upload-interval-ms", Kind::Int { min: 10, max: 3_600_000 }, "10000", START;
        /// How far back a restore can go, in seconds. Older objects are deleted, but never the last two full backups.
        /// With 0, nothing is deleted.
        BackupRetention: "backup-retention", SMALL_COUNT, "604800", START;
        /// File with the keys that encrypt the archive, one on each line. The first encrypts, and all decrypt.
        BackupEncryptionKeyFile: "backup-encryption-key-file", Kind::String, "", START;
        /// URL of an S3-compatible service. Empty means Amazon S3.
        BackupS3Endpoint: "backup-s3-endpoint", Kind::String, "", START;
        /// Region of the bucket.
        BackupS3Region: "backup-s3-region", Kind::String, "us-east-1", START;
        /// PEM file with CA certificates that verify the S3 service.
        BackupS3CaCertFile: "backup-s3-ca-cert-file", Kind::String, "", START;
        /// Source of the S3 credentials. `explicit` uses the `backup-s3-` settings. `environment` reads
        /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN. `instance` asks the cloud's instance
        /// metadata service.
        BackupS3Credentials: "backup-s3-credentials", Kind::Enum(&["explicit", "environment", "instance"]),
            "explicit", START;
        /// ID of the S3 access key.
        BackupS3AccessKeyId: "backup-s3-access-key-id", Kind::String, "", START.sensitive();
        /// File to read `backup-s3-access-key-id` from.
        BackupS3AccessKeyIdFile: "backup-s3-access-key-id-file", Kind::String, "", START;
        /// Secret of the S3 access key.
        BackupS3SecretAccessKey: "backup-s3-secret-access-key", Kind::String, "", START.sensitive();
        /// File to read `backup-s3-secret-access-key` from.
        BackupS3SecretAccessKeyFile: "backup-s3-secret-access-key-file", Kind::String, "", START;
    }
    Memory {
        /// Memory limit of this node. `maxmemory-policy` applies when it is reached. 0 means no limit.
        Maxmemory: "maxmemory", SIZE, "0", RUNTIME;
        /// Default of `maxmemory`, in percent of the memory limit of the container or control group, if it has one. The
        /// Docker image sets 70. The default LSM caches shrink to fit such a limit, unless this is explicitly set to 0.
        ContainerMemoryPercent: "container-memory-percent", Kind::Int { min: 0, max: 100 }, "0", START;
        /// Which keys to evict when `maxmemory` is reached. `noeviction` refuses writes instead.
        MaxmemoryPolicy: "maxmemory-policy", Kind::Enum(&["volatile-lru", "volatile-lfu", "volatile-random",
            "volatile-ttl", "allkeys-lru", "allkeys-lfu", "allkeys-random", "noeviction"]), "noeviction", CLUSTER_WIDE;
        /// Sample size for LRU, LFU and TTL eviction. kvorum samples twice this many keys for each key that it evicts.
        MaxmemorySamples: "maxmemory-samples", Kind::Int { min: 1, max: INT_MAX }, "5", CLUSTER_WIDE;
        /// Effort of an eviction cycle, from 0 to 100.
        MaxmemoryEvictionTenacity: "maxmemory-eviction-tenacity", Kind::Int { min: 0, max: 100 }, "10", COMPAT;
        /// Limit on the total memory of all client buffers. 0 means no limit.
        MaxmemoryClients: "maxmemory-clients", Kind::BytesOrPercent, "0", RUNTIME;
        /// Logarithmic factor of the LFU counters. Larger values make them grow more slowly.
        LfuLogFactor: "lfu-log-factor", SMALL_COUNT, "10", CLUSTER_WIDE;
        /// Minutes after which an LFU counter is decremented. 0 disables decay.
        LfuDecayTime: "lfu-decay-time", SMALL_COUNT, "1", CLUSTER_WIDE;
    }
    Clients {
        /// Maximum number of client connections. Further connections are refused with an error. It is lowered at
        /// startup if the open file limit is too low.
        Maxclients: "maxclients", Kind::Int { min: 1, max: u32::MAX as i64 }, "10000", RUNTIME;
        /// Disconnect a client after this many idle seconds, except subscribers, monitors and replicas. 0 means never.
        Timeout: "timeout", SMALL_COUNT, "0", CLUSTER_WIDE;
        /// How long a script may run before other clients get BUSY, in milliseconds. 0 disables BUSY replies.
        BusyReplyThreshold: "busy-reply-threshold" | "lua-time-limit", COUNT, "5000", CLUSTER_WIDE;
        /// Abort a script after this many steps. A Lua instruction is one step, and a command a few hundred.
        ScriptMaxSteps: "script-max-steps", Kind::Int { min: 100_000, max: i64::MAX }, "1000000000", CLUSTER_WIDE;
        /// Abort a script when the Lua interpreter uses this much memory.
        ScriptMaxMemory: "script-max-memory", Kind::Bytes { min: MIB, max: 1024 * MIB }, "256mb", CLUSTER_WIDE;
        /// Time limit of a search without TIMEOUT, in milliseconds. 0 means ten minutes, which is also the most.
        SearchTimeout: "search-timeout", COUNT, "5000", CLUSTER_WIDE;
        /// Query dialect of a search without DIALECT.
        SearchDefaultDialect: "search-default-dialect", Kind::Int { min: 1, max: 4 }, "1", CLUSTER_WIDE;
        /// Memory that a search may use on each shard and for the merge. It also limits all cursors of a node together.
        SearchMaxQueryMemory: "search-max-query-memory",
            Kind::Bytes { min: MIB, max: i64::MAX }, "256mb", CLUSTER_WIDE;
        /// Maximum number of results of FT.SEARCH. -1 disables the limit.
        SearchMaxSearchResults: "search-max-search-results",
            Kind::Int { min: -1, max: i64::MAX }, "1000000", CLUSTER_WIDE;
        /// Maximum number of rows of an aggregation without a cursor. -1 disables the limit.
        SearchMaxAggregateResults: "search-max-aggregate-results",
            Kind::Int { min: -1, max: i64::MAX }, "1000000", CLUSTER_WIDE;
        /// In a search, a prefix or suffix of fewer bytes matches nothing.
        SearchMinPrefix: "search-min-prefix", Kind::Int { min: 1, max: i64::MAX }, "2", CLUSTER_WIDE;
        /// Maximum size of a command argument, and of a string that a command builds.
        ProtoMaxBulkLen: "proto-max-bulk-len", Kind::Bytes { min: MIB, max: BULK_MAX_BYTES_MAX }, "512mb", CLUSTER_WIDE;
        /// Disconnect a client whose unprocessed input exceeds this size.
        ClientQueryBufferLimit: "client-query-buffer-limit", Kind::Bytes { min: MIB, max: i64::MAX }, "1gb",
            CLUSTER_WIDE;
        /// Output buffer limits at which a slow client is disconnected. Each class (`normal`, `replica`, `pubsub`) has
        /// a hard limit, a soft limit, and the seconds for which the soft limit may be exceeded. For `replica`, only
        /// the hard limit applies.
        ClientOutputBufferLimit: "client-output-buffer-limit",
            words(special::output_buffer_limits, "groups of class, hard limit, soft limit and seconds"),
            "normal 0 0 0 slave 256mb 64mb 60 pubsub 32mb 8mb 60", CLUSTER_WIDE;
        /// Maximum number of keys tracked for client-side caching. Above it, random keys are invalidated. 0 means no
        /// limit.
        TrackingTableMaxKeys: "tracking-table-max-keys", COUNT, "1000000", CLUSTER_WIDE;
    }
    Security {
        /// Password of the default user. If empty, `requirepass-file` gives it, or in the image `KVORUM_PASSWORD`.
        Requirepass: "requirepass", Kind::String, "", RUNTIME.sensitive();
        /// File to read `requirepass` from at startup, if that setting is empty.
        RequirepassFile: "requirepass-file", Kind::String, "", START;
        /// Allow the DEBUG command. `local` allows it only for clients on this machine.
        EnableDebugCommand: "enable-debug-command", CONSENT, "no", START;
        /// Allow CONFIG SET to change protected settings, such as `dbfilename`. `local` allows it only for clients on
        /// this machine.
        EnableProtectedConfigs: "enable-protected-configs", CONSENT, "no", START;
        /// Allow the MODULE command in Redis. kvorum does not support modules.
        EnableModuleCommand: "enable-module-command", CONSENT, "no", COMPAT_START;
        /// ACL file, read at startup and by ACL LOAD, and written by ACL SAVE. A relative path is resolved against
        /// `dir`.
        Aclfile: "aclfile", Kind::String, "", START;
        /// User definitions, if there is no `aclfile`. Write one line `user NAME RULE …` for each user.
        Users: "users", Kind::String, "", START.sensitive();
        /// Use the cluster's users. With `no`, this node uses the users in its own configuration instead, which
        /// restores access after a lost password.
        ObeyClusterUsers: "obey-cluster-users", Kind::Bool, "yes", START;
        /// Maximum number of entries in ACL LOG.
        AcllogMaxLen: "acllog-max-len", COUNT, "128", CLUSTER_WIDE;
        /// Default channel permissions of a new user.
        AclPubsubDefault: "acl-pubsub-default", Kind::Enum(&["allchannels", "resetchannels"]), "resetchannels",
            CLUSTER_WIDE;
    }
    Observability {
        /// Verbosity of the server log.
        Loglevel: "loglevel", Kind::Enum(&["debug", "verbose", "notice", "warning", "nothing"]), "notice", RUNTIME;
        /// File for the server log. If empty, the server logs to standard output.
        Logfile: "logfile", Kind::String, "", START;
        /// Execution time above which a command enters the slow log, in microseconds. 0 logs every command, and -1
        /// disables the slow log.
        SlowlogLogSlowerThan: "slowlog-log-slower-than" | "commandlog-execution-slower-than",
            Kind::Int { min: -1, max: i64::MAX }, "10000", CLUSTER_WIDE;
        /// Maximum number of entries in the slow log.
        SlowlogMaxLen: "slowlog-max-len" | "commandlog-slow-execution-max-len", COUNT, "128", CLUSTER_WIDE;
        /// Request size above which COMMANDLOG records a command, in bytes. -1 disables this log and its overhead.
        /// (Valkey's default is 1 MiB.)
        CommandlogRequestLargerThan: "commandlog-request-larger-than", Kind::Int { min: -1, max: i64::MAX }, "-1",
            CLUSTER_WIDE;
        /// Maximum number of large requests in COMMANDLOG.
        CommandlogLargeRequestMaxLen: "commandlog-large-request-max-len", COUNT, "128", CLUSTER_WIDE;
        /// Reply size above which COMMANDLOG records a command, in bytes. -1 disables this log. (Valkey's default is 1
        /// MiB.)
        CommandlogReplyLargerThan: "commandlog-reply-larger-than", Kind::Int { min: -1, max: i64::MAX }, "-1",
            CLUSTER_WIDE;
        /// Maximum number of large replies in COMMANDLOG.
        CommandlogLargeReplyMaxLen: "commandlog-large-reply-max-len", COUNT, "128", CLUSTER_WIDE;
        /// Track execution time and network bytes per slot for CLUSTER SLOT-STATS.
        ClusterSlotStatsEnabled: "cluster-slot-stats-enabled", Kind::Bool, "no", CLUSTER_WIDE;
        /// HTTP port for `/metrics`, `/healthz`, `/readyz` and the web console. It has no TLS, and only the console
        /// requires a login. 0 disables it.
        HttpPort: "http-port", Kind::Int { min: 0, max: 65535 }, "0", START;
        /// Address on which `http-port` listens.
        HttpBind: "http-bind", Kind::String, "127.0.0.1", START;
        /// Serve the web console on `http-port`. `auto` serves other machines only if the server has a password and
        /// accepts clients without TLS. `yes` is for a port behind a TLS proxy.
        HttpConsole: "http-console", Kind::Enum(&["auto", "yes", "no"]), "auto", START;
        /// Minimum duration of the events that LATENCY records, in milliseconds. 0 disables the latency monitor.
        LatencyMonitorThreshold: "latency-monitor-threshold", COUNT, "0", CLUSTER_WIDE;
        /// Track latency per command.
        LatencyTracking: "latency-tracking", Kind::Bool, "yes", CLUSTER_WIDE;
        /// Percentiles that INFO latencystats reports.
        LatencyTrackingInfoPercentiles: "latency-tracking-info-percentiles",
            words(special::percentiles, "numbers from 0 to 100"), "50 99 99.9", CLUSTER_WIDE;
    }
    Encodings {
        /// Maximum number of fields in a compactly encoded hash.
        HashMaxListpackEntries: "hash-max-listpack-entries" | "hash-max-ziplist-entries", COUNT, "512", CLUSTER_WIDE;
        /// Maximum size of a field or value in a compactly encoded hash.
        HashMaxListpackValue: "hash-max-listpack-value" | "hash-max-ziplist-value", SIZE, "64", CLUSTER_WIDE;
        /// Maximum number of elements in a list node. The values -1 to -5 limit its size instead, to 4, 8, 16, 32 or 64
        /// KiB.
        ListMaxListpackSize: "list-max-listpack-size" | "list-max-ziplist-size",
            Kind::Int { min: i32::MIN as i64, max: INT_MAX }, "-2", CLUSTER_WIDE;
        /// Number of nodes at each end of a list that Redis leaves uncompressed.
        ListCompressDepth: "list-compress-depth", SMALL_COUNT, "0", COMPAT;
        /// Maximum number of members in a compactly encoded set of integers.
        SetMaxIntsetEntries: "set-max-intset-entries", COUNT, "512", CLUSTER_WIDE;
        /// Maximum number of members in a compactly encoded set of strings.
        SetMaxListpackEntries: "set-max-listpack-entries", COUNT, "128", CLUSTER_WIDE;
        /// Maximum size of a member in a compactly encoded set.
        SetMaxListpackValue: "set-max-listpack-value", SIZE, "64", CLUSTER_WIDE;
        /// Maximum number of members in a compactly encoded sorted set.
        ZsetMaxListpackEntries: "zset-max-listpack-entries" | "zset-max-ziplist-entries", COUNT, "128", CLUSTER_WIDE;
        /// Maximum size of a member in a compactly encoded sorted set.
        ZsetMaxListpackValue: "zset-max-listpack-value" | "zset-max-ziplist-value", SIZE, "64", CLUSTER_WIDE;
        /// Maximum size of a HyperLogLog in the sparse encoding.
        HllSparseMaxBytes: "hll-sparse-max-bytes", SIZE, "3000", CLUSTER_WIDE;
        /// Maximum size of a stream node. 0 means no limit.
        StreamNodeMaxBytes: "stream-node-max-bytes", SIZE, "4096", CLUSTER_WIDE;
        /// Maximum number of entries in a stream node. 0 means no limit.
        StreamNodeMaxEntries: "stream-node-max-entries", COUNT, "100", CLUSTER_WIDE;
        /// Seconds for which a new stream remembers the idempotent ID of an entry. XCFGSET changes it for one stream.
        StreamIdmpDuration: "stream-idmp-duration", Kind::Int { min: 1, max: 86_400 }, "100", CLUSTER_WIDE;
        /// Number of idempotent IDs that a new stream remembers for each producer. XCFGSET changes it for one stream.
        StreamIdmpMaxsize: "stream-idmp-maxsize", Kind::Int { min: 1, max: 10_000 }, "100", CLUSTER_WIDE;
    }
    Other {
        /// Keyspace notifications to publish. `KESTIV` select the channels, and the other letters the event classes.
        /// Empty disables notifications.
        NotifyKeyspaceEvents: "notify-keyspace-events",
            one(special::keyspace_events, "any of the letters Ag$lshzxeKEtmdnocaSTIV"), "", CLUSTER_WIDE;
        /// Run in the background, detached from the terminal.
        Daemonize: "daemonize", Kind::Bool, "no", START;
        /// File that holds the process ID while the server runs. A relative path is resolved against `dir`.
        Pidfile: "pidfile", Kind::String, "", START;
        /// Supervisor to notify when the server is ready. kvorum notifies systemd in every unit of `Type=notify`,
        /// whatever this value.
        Supervised: "supervised", Kind::Enum(&["systemd", "auto", "no", "upstart"]), "no", START;
    }
    Replication {
        /// Password for the source server of a live import (REPLICAOF).
        Masterauth: "masterauth" | "primaryauth", Kind::String, "", RUNTIME.sensitive();
        /// User name for the source server of a live import (REPLICAOF).
        Masteruser: "masteruser" | "primaryuser", Kind::String, "", RUNTIME.sensitive();
        /// PEM file with the CAs that verify the source of a live import, whose certificate must then have its host
        /// name. If empty, `tls-ca-cert-file` is used as in Redis, or else the system's CAs.
        TlsReplicationCaCertFile: "tls-replication-ca-cert-file", Kind::String, "", RUNTIME;
        /// Certificate that a live import presents to its source, if not `tls-cert-file`.
        TlsClientCertFile: "tls-client-cert-file", Kind::String, "", RUNTIME;
        /// Private key of `tls-client-cert-file`.
        TlsClientKeyFile: "tls-client-key-file", Kind::String, "", RUNTIME;
        /// Connect to the source of a live import with TLS.
        TlsReplication: "tls-replication", Kind::Bool, "no", RUNTIME;
        /// Let the first start, a live import and a live export continue without the data that they cannot transfer.
        /// The log names that data.
        AcceptDataLoss: "accept-data-loss", Kind::Bool, "no", RUNTIME;
        /// Timeout for a silent peer in a live import or export, in seconds. It also limits how long REPLICAOF NO ONE
        /// waits for the import.
        ReplTimeout: "repl-timeout", Kind::Int { min: 1, max: INT_MAX }, "60", RUNTIME;
        /// Interval between pings to Redis replicas during a live export, in seconds.
        ReplPingReplicaPeriod: "repl-ping-replica-period" | "repl-ping-slave-period",
            Kind::Int { min: 1, max: INT_MAX }, "10", RUNTIME;
    }
}

impl Setting {
    #[inline]
    pub fn spec(self) -> &'static SettingSpec {
        &SETTINGS[self as usize]
    }

    /// Looks up a name or an alias, ignoring case.
    pub fn named(name: &str) -> Option<Self> {
        SETTINGS.iter().find(|spec| spec.names().any(|known| known.eq_ignore_ascii_case(name))).map(|spec| spec.setting)
    }
}

impl SettingSpec {
    /// Returns the name and the aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }
}
