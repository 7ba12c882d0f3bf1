"""A value other than the default for every cluster-wide setting, and how to see that it is in force."""

import binascii
import itertools

from harness import Client, info, raft_shards

MIB = 1 << 20


def replies(client, key, *commands):
    """Runs commands on a new key, for which `@` stands."""
    requests = [[key if word == "@" else word for word in command.split()] for command in ("DEL @", *commands)]
    return client.pipeline(requests)[1:]


def encodes(command, encoding):
    return lambda client, key: replies(client, key, command, "OBJECT ENCODING @")[-1] == encoding.encode()


def answers(expected, *commands):
    return lambda client, key: replies(client, key, *commands)[-1] == expected


def mentions(text, *commands):
    return lambda client, key: text in str(replies(client, key, *commands)[-1])


def aborts(script, setting):
    return lambda client, key: setting in str(client.pipeline([("EVAL", script, 1, key)])[0])


def keeps(count, log, command):
    return answers(count, *[command] * (count + 1), log)


def logs_every_command(count):
    """A busy machine puts a few commands into the slow log with any threshold, but not this many in a row."""
    texts = [str(number) for number in range(count + 1)]
    commands = ("SLOWLOG RESET", *(f"ECHO {text}" for text in texts), "SLOWLOG GET")
    return lambda client, key: [entry[3][-1].decode() for entry in replies(client, key, *commands)[-1]] == texts[:0:-1]


def reports(field, text):
    return lambda client, _: text in info(client).get(field, "")


def notifies(client, key):
    with Client(client.socket.getpeername()[1]) as subscriber:
        subscriber.call("SUBSCRIBE", f"__keyspace@0__:{key}")
        client.call("SET", key, 1)
        return subscriber.read()[-1] == b"set"


def counts_every_access(client, key):
    return replies(client, key, "SET @ 1", *["GET @"] * 30, "OBJECT FREQ @")[-1] >= 30


IDEMPOTENT = ("XADD @ IDMP producer 1 * f v", "XINFO STREAM @")
# Each setting's value, and a check that fails with the default. A check gets a connection and the key of a shard.
ENCODINGS = {
    "hash-max-listpack-entries": (2, encodes("HSET @ a 1 b 2 c 3", "hashtable")),
    "hash-max-listpack-value": (4, encodes("HSET @ a longer", "hashtable")),
    "list-max-listpack-size": (2, encodes("RPUSH @ a b c", "quicklist")),
    "set-max-intset-entries": (3, encodes("SADD @ 1 2 3 4", "hashtable")),
    "set-max-listpack-entries": (2, encodes("SADD @ a b c", "hashtable")),
    "set-max-listpack-value": (4, encodes("SADD @ longer", "hashtable")),
    "zset-max-listpack-entries": (2, encodes("ZADD @ 1 a 2 b 3 c", "skiplist")),
    "zset-max-listpack-value": (4, encodes("ZADD @ 1 longer", "skiplist")),
    "hll-sparse-max-bytes": (20, answers(12304, "PFADD @ a b c d", "STRLEN @")),
    "stream-node-max-bytes": (300, answers(1, *[f"XADD @ * f {'v' * 200}"] * 2, "XTRIM @ MAXLEN ~ 1")),
    "stream-node-max-entries": (3, answers(3, *["XADD @ * f v"] * 4, "XTRIM @ MAXLEN ~ 1")),
    "stream-idmp-duration": (3600, mentions("'idmp-duration', 3600", *IDEMPOTENT)),
    "stream-idmp-maxsize": (1000, mentions("'idmp-maxsize', 1000", *IDEMPOTENT)),
}
OF_SHARDS = ENCODINGS | {
    "proto-max-bulk-len": (8 * MIB, mentions("proto-max-bulk-len", f"SETRANGE @ {8 * MIB} v")),
    "notify-keyspace-events": ("$K", notifies),
    "script-max-steps": (1_000_000, aborts("for _ = 1, 2e6 do end", "script-max-steps")),
    "script-max-memory": (MIB, aborts("return #string.rep('x', 2e6)", "script-max-memory")),
    "lfu-log-factor": (0, counts_every_access),
}
# These checks need `prepare`. A setting has none if its effect takes a fault, load or time, or would hide the effects of others.
OF_NODES = {
    "acl-pubsub-default": ("allchannels", mentions("&*", "ACL SETUSER probe reset", "ACL GETUSER probe")),
    "acllog-max-len": (0, answers([], "AUTH nobody wrong", "ACL LOG")),
    "busy-reply-threshold": (60_000, None),
    "client-output-buffer-limit": ("normal 0 0 0 slave 0 0 0 pubsub 0 0 0", None),
    "client-query-buffer-limit": (64 * MIB, None),
    "cluster-balance": ("off", None),
    "cluster-balance-half-life": (90_000, None),
    "cluster-balance-min-load": (50, None),
    "cluster-data-scope": ("node", None),
    "cluster-identity": ("standalone", reports("redis_mode", "standalone")),
    "cluster-preferred-endpoint-type": ("unknown-endpoint", None),
    "cluster-routing": ("redirect", None),
    "cluster-shard-max-bytes": (1024 * MIB, None),
    "cluster-slot-stats-enabled": ("yes", None),
    "cluster-use-member-ports": ("no", None),
    "commandlog-large-reply-max-len": (3, keeps(3, "COMMANDLOG LEN large-reply", f"ECHO {'v' * 200}")),
    "commandlog-large-request-max-len": (4, keeps(4, "COMMANDLOG LEN large-request", f"ECHO {'v' * 200}")),
    "commandlog-reply-larger-than": (100, mentions("ECHO", f"ECHO {'v' * 200}", "COMMANDLOG GET 3 large-reply")),
    "commandlog-request-larger-than": (100, mentions("ECHO", f"ECHO {'v' * 200}", "COMMANDLOG GET 3 large-request")),
    "cross-shard-max-bytes": (MIB, None),
    "cross-shard-max-ms": (60_000, None),
    "latency-monitor-threshold": (500, None),
    "latency-tracking": ("no", None),
    "latency-tracking-info-percentiles": ("25 75", None),
    "lfu-decay-time": (0, None),
    "maxmemory-policy": ("allkeys-lfu", reports("maxmemory_policy", "allkeys-lfu")),
    "maxmemory-samples": (7, None),
    "multi-key-commands": ("split", None),
    "node-timeout": (60_000, None),
    "ordered-pipelines": ("no", None),
    "read-policy": ("lease", None),
    "replace-wiped-nodes": ("no", None),
    "replica-replacement-delay": (600_000, None),
    "search-default-dialect": (2, None),
    "search-max-aggregate-results": (1, mentions("maximum of 1 ", "FT.AGGREGATE notes * LOAD 1 text")),
    "search-max-query-memory": (64 * MIB, None),
    "search-max-search-results": (40, mentions("maximum of 40 ", "FT.SEARCH notes * LIMIT 0 61")),
    "search-min-prefix": (1, answers([1, b"note:1"], "FT.SEARCH notes w* NOCONTENT")),
    "search-timeout": (60_000, None),
    "sentinel-master-name": ("orders", mentions("orders", "SENTINEL MASTERS")),
    "slowlog-log-slower-than": (0, logs_every_command(5)),
    "slowlog-max-len": (5, logs_every_command(5)),
    "snapshot-bytes-per-second": (64 * MIB, None),
    "tcp-keepalive": (200, None),
    "timeout": (600, None),
    "tracking-table-max-keys": (500, None),
}


def prepare(node):
    node.call("FT.CREATE", "notes", "PREFIX", 1, "note:", "SCHEMA", "text", "TEXT")
    node.call("HSET", "note:1", "text", "word")
    node.call("HSET", "note:2", "text", "other")


def values(table):
    return {name: str(value) for name, (value, _) in table.items()}


def set_all(node, table):
    assert node.call("CONFIG", "SET", *itertools.chain(*values(table).items())) == "OK"


def shown(node, names):
    words = [word.decode() for word in node.call("CONFIG", "GET", *names)]
    return dict(zip(words[::2], words[1::2], strict=True))


def key_of_each_shard(node):
    def key_in(ranges):
        names = (f"probe:{number}" for number in itertools.count())
        return next(it for it in names if any(low <= binascii.crc_hqx(it.encode(), 0) % 16384 <= high for low, high in ranges))

    return [key_in(shard["ranges"]) for shard in raft_shards(node)]


def without_effect(node, table, keys):
    """The settings whose check fails for one of the keys."""
    with node.client() as client:
        return {name for name, (_, check) in table.items() if check and not all(check(client, key) for key in keys)}
