#!/usr/bin/env python3
"""Writes the replay corpus of a release: data directories that every later build must replay to the same state.

    KVORUM_BIN=path/to/the/release tests/system/corpus.py [VARIANT…]

Each directory has a snapshot, and a log of random commands and scripts behind it. Random commands overwrite each
other's results, so the final digest alone would miss most differences. Therefore a script follows each command, and
appends a hash of the reply or of the touched keys to a list, the *trace*. A test names the first entry that differs.

Levels 1 and 2 have no scripts, so their trace consists of copies of the touched keys.

The variant "shards" also has transactions across shards, and a backup archive with the state at each of its marks.
The variant "search" has no random commands, but search indexes, `hash-tag-prefixes` and an encrypted archive.
"""

import io
import itertools
import json
import secrets
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("scripts", "tests/robustness")]
import arguments
import corpus_search
from arguments import LIBRARY, PREFIXES, SCRIPTS, text
from backups import backup_status, wait_for_full_backup
from harness import ENGINES, ROOT, Cluster, Disconnected, ReplyError, Server, free_port, info, wait_until

FIXTURES = ROOT / "tests/fixtures"
# The last three have a keyspace in each engine, and so log records that move values between engines.
VARIANTS = (*ENGINES, "mixed", "shards", "search")
# The key of an encrypted archive lies beside it.
KEY_FILE = "archive.key"
# Types by the prefix of their commands.
EXTENSIONS = {"json": "json", "bf": "bloom"}
TYPES = (*arguments.TYPES, *EXTENSIONS.values())
# No random request names this database.
TRACE_DB = 15
COPY_PREFIX = b"copy "
ROUNDS = 6
# The first level with scripts, functions and users.
SCRIPTS_LEVEL = 3
# Only at that level does a standalone corpus have users, which the server saves in this file.
USERS_FILE = "users.acl"
# A request of a complicated command is seldom valid. Each command is tried until it has succeeded this often.
SUCCESSES, ATTEMPTS_MAX = 2, 3000
SETTINGS = {
    "enable-debug-command": "yes",
    "log-segment-bytes": "1mb",
    "proto-max-bulk-len": "1mb",
    "stream-node-max-entries": 4,
    "script-max-steps": 3_000_000,
    "script-max-memory": "4mb",
}
# These talk to other servers, or change what is kept outside the log. FLUSHALL has a script of its own.
LEFT_OUT = ("migrate", "flushall", "function|", "script|", "ft.")
# A script that calls these gets an error, which is traced like any reply.
REFUSED_IN_SCRIPTS = ("blmpop", "bzmpop", "lolwut")
NEED_BTREE = ("keycount", "keyrange")
DOCUMENT = {"a": [1, 2.5, "x", [True], {"a": None}], "b": {"a": 7, "t": False}, "n": 0.1, "s": "\u00e9\n", "t": True}
JSON_PATHS = (
    "$", ".", "$.a", ".a", "$.b", ".n", "$.s", "$.t", "$.new", "$..a", "$..*", "$.*", "$.a[-1]", "$.a[0:4:2]",
    "$['n','s']", "$.a[?(@ > 1)]", '$..[?(@ =~ "^[x\u00e9]")]', "$[",
)  # fmt: skip
JSON_VALUES = ("1", "-2.5", "1e308", str(2**64 - 1), '"x"', "null", "true", "[0.1,3]", '{"a":null,"c":[]}', "{")
# Enough keys to be on every shard and in every engine.
ACCOUNTS, LOCKED, PREPARED = (
    [f"{engine}.{name}:{number}" for engine in ENGINES for number in range(4)] for name in ("account", "locked", "prepared")
)
YEAR_9999_MS = 253_370_764_800_000

PRELUDE = f"""
local function flat(value)
  if type(value) ~= 'table' then return type(value) .. tostring(value) end
  local parts = {{}}
  for key, item in pairs(value) do parts[#parts + 1] = flat(key) .. '=' .. flat(item) end
  return '{{' .. table.concat(parts, ',') .. '}}'
end
local function trace(label, value, list)
  local entry = label .. ' ' .. redis.sha1hex(flat(value)):sub(1, 8)
  redis.call('select', {TRACE_DB})
  redis.call('rpush', list or 'trace', entry)
end
"""
CALL = f"""{PRELUDE}
redis.setresp(tonumber(ARGV[1]))
local reply = redis.pcall(unpack(ARGV, 2))
trace(ARGV[2] .. ' in a script', reply)
return (type(reply) == 'table' and reply.err) and 0 or 1"""
OBSERVE = f"""{PRELUDE}
local seen = {{}}
for i, key in ipairs(KEYS) do seen[i] = {{redis.call('dump', key), redis.call('pexpiretime', key)}} end
trace(ARGV[1], seen, ARGV[2])"""
# Lua's own behaviour: hashing, addresses, the collector, libraries, and where the budgets end a script.
PROGRAMS = {
    "flushall": f"""redis.call('select', {TRACE_DB}) local kept = redis.call('dump', 'trace')
        redis.call('flushall') redis.call('restore', 'trace', 0, kept) trace('flushall', redis.call('dbsize'))""",
    "long keys": """local t = {} for i = 1, 200 do t[('x'):rep(i) .. i .. ('y'):rep(300)] = i end trace('pairs', t)""",
    "tables as keys": """local t, order = {}, {} for i = 1, 50 do t[{}] = i t[function() return i end] = -i end
        for _, i in pairs(t) do order[#order + 1] = i end trace('addresses', order)""",
    "collector": """local weak, sizes = setmetatable({}, {__mode = 'v'}), {}
        for i = 1, 3000 do weak[i] = {('x'):rep(i % 500)} sizes[1 + i % 9] = collectgarbage('count') end
        local alive = 0 for _ in pairs(weak) do alive = alive + 1 end trace('collector', {alive, sizes})""",
    "libraries": """local doc = {a = {1, 2.5, 'x'}, [('k'):rep(70)] = true, [('k'):rep(69) .. 'l'] = 1e300}
        trace('libraries', {cjson.encode(doc), cmsgpack.pack(doc), struct.pack('>I2d', 7, 0.1), bit.tohex(-2),
          math.random(1000), math.exp(2.5), math.pow(1.1, 7.3), ('%5.2f %q'):format(1 / 3, 'a\\n'), 0.1 + 0.2,
          ('a,b'):gsub('%w', '%0%0'), redis.call('time'), select(2, pcall(error, {}))})""",
    "numbers": """redis.call('set', 'number', 19.99) trace('numbers', redis.call('get', 'number'))""",
    "end by instructions": """while true do redis.call('incr', KEYS[1]) for _ = 1, 5000 do end end""",
    "end by commands": """while true do redis.call('incr', KEYS[1]) end""",
    "end by bits": """for i = 1, 5000 do redis.call('incr', KEYS[1]) redis.call('setbit', 'bits', 80000 + i, 1) end""",
    "end by bit fields": """for i = 1, 5000 do redis.call('incr', KEYS[1])
        redis.call('bitfield', 'bits', 'set', 'u32', '#' .. i % 9, 400000) end""",
    "end by stores": """redis.call('sadd', 'three', 1, 2, 3)
        for i = 1, 5000 do redis.call('incr', KEYS[1]) redis.call('sunionstore', 'union', 'three') end""",
    "end by live memory": """local t = {} for i = 1, 1e6 do t[i] = ('x'):rep(9000) .. i redis.call('incr', KEYS[1]) end""",
    "end by garbage": """local s = '' for i = 1, 3000 do s = s .. ('x'):rep(300) redis.call('incr', KEYS[1]) end""",
    "similar strings": """local t = {} for i = 1, 1e5 do t[i % 999] = ('a'):rep(99) .. i .. ('b'):rep(300)
        redis.call('incr', KEYS[1]) end""",
}


def level_of(server):
    """Level 1 is older than the field."""
    with server.client() as client:
        return int(info(client).get("feature_level", 1))


def newest_level(program=None):
    """A standalone server works at the newest level of its build, which is the one under test by default."""
    with tempfile.TemporaryDirectory(prefix="kvorum-corpus-") as work:
        server = Server("kvorum", work)
        server.program = program
        with server:
            return level_of(server)


def keyspaces(path):
    """Writes a configuration with a keyspace in each engine."""
    rule = '[[keyspace]]\nname = "{0}"\ndatabase = 0\nprefix = "{0}."\nengine = "{0}"\n'
    path.write_text("".join(rule.format(engine) for engine in ENGINES))
    return path


def open_server(directory, variant, has_scripts=True):
    """A server with the corpus's settings, not yet started."""
    settings = {name: value for name, value in SETTINGS.items() if has_scripts or not name.startswith("script-")}
    if (users := directory / USERS_FILE).exists():
        settings["aclfile"] = users
    if variant in ("shards", "search"):
        settings["shards"] = 4
    if variant == "search":
        settings["hash-tag-prefixes"] = corpus_search.TAG_PREFIXES
    if variant not in ENGINES:
        settings["config"] = keyspaces(directory.with_suffix(".toml"))
    return Server("kvorum", directory, settings, variant if variant in ENGINES else "hash")


def state(server):
    """What a replay has to reproduce, once no transaction is open."""
    with server.client(120) as client:
        wait_until("open transactions are settled", lambda: info(client).get("cross_shard_locked_slots", "0") == "0")
        client.call("SELECT", TRACE_DB)
        keys = sorted(client.call("KEYS", "*"))
        if all(key.startswith(COPY_PREFIX) for key in keys):
            digests = client.pipeline([("DEBUG", "DIGEST-VALUE", key) for key in keys])
            trace = [f"{text(key)} {text(digest)[:8]}" for key, (digest,) in zip(keys, digests, strict=True)]
        else:
            lists = client.pipeline([("LRANGE", key, 0, -1) for key in keys])
            trace = [entry.decode(errors="replace") for entries in lists for entry in entries]
        return {"digest": text(client.call("DEBUG", "DIGEST")), "trace": trace}


def search_state(server):
    return state(server) | {"answers": corpus_search.answers(server)}


class Requests(arguments.Requests):
    """Also makes valid requests for JSON documents and Bloom filters."""

    # A reply of BF.SCANDUMP.
    chunk = (1, b"")
    stores_distances = True

    def key(self, group=""):
        if group in EXTENSIONS.values() and self.chance.random() < 0.9:
            return f"{self.chance.choice(PREFIXES)}{group}{self.chance.randrange(2)}"
        # Commands for keys of any type meet these types too.
        if group == "generic" and self.chance.random() < 0.2:
            return self.key(self.chance.choice(list(EXTENSIONS.values())))
        return super().key(group)

    def request(self, name, documentation):
        words = super().request(name, documentation)
        if not self.stores_distances and any(word in (b"STOREDIST", "STOREDIST") for word in words):
            return self.request(name, documentation)
        return words

    def fill(self, kind):
        if kind not in EXTENSIONS.values():
            return super().fill(kind)
        key, items = self.key(kind), range(self.chance.choice((1, 4, 40)))
        if kind == "json":
            command = ("JSON.SET", key, "$", json.dumps(DOCUMENT | {f"m{item}": item for item in items}))
        else:
            command = ("BF.INSERT", key, "CAPACITY", 10, "ITEMS", *items)
        return [("DEL", key), command, ("DUMP", key)]

    def value(self, name, kind, group, repeats):
        usual = {
            ("json", "path"): JSON_PATHS,
            ("json", "value"): JSON_VALUES,
            ("bloom", "error"): (0.5, 0.01, 1e-9),
            ("bloom", "error_rate"): (0.5, 0.01, 1e-9),
            ("bloom", "iterator"): (0, self.chunk[0]),
            ("bloom", "data"): self.chunk[1:],
        }.get((group, name))
        if usual and self.chance.random() < 0.9:
            return self.chance.choice(usual)
        return super().value(name, kind, group, repeats)


class Writer:
    """Sends the requests of one corpus."""

    def __init__(self, client, requests):
        self.client, self.requests, self.chance = client, requests, requests.chance
        client.call("HELLO", 3)
        self.docs, self.flags = {}, {}
        for name, docs in client.call("COMMAND", "DOCS").items():
            self.docs.update((text(name), own) for name, own in docs.get(b"subcommands", {name: docs}).items())
        for name, docs in self.docs.items():
            docs[b"group"] = EXTENSIONS.get(name.partition(".")[0], docs[b"group"])
        for row in client.call("COMMAND"):
            self.flags.update((text(own[0]), set(map(text, own[2]))) for own in row[9] or [row])
        # OBJECT and MEMORY describe one replica, so no logged script may call them.
        self.names = [
            name
            for name in sorted(self.docs)
            if self.flags[name] & {"write", "readonly"} and not name.startswith((*LEFT_OUT, "object|", "memory|"))
        ]
        groups = {text(docs[b"group"]) for docs in self.docs.values()}
        self.types = [kind for kind in TYPES if kind in groups]
        self.load_scripts()

    def load_scripts(self):
        self.client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        for script in SCRIPTS:
            self.client.call("SCRIPT", "LOAD", script)

    def fill(self, kind):
        commands = self.requests.fill(kind)
        dumped = self.client.pipeline(commands)[-1]
        if kind == "bloom":
            self.requests.chunk = self.client.call("BF.SCANDUMP", commands[-1][1], 0)
        if isinstance(dumped, bytes):
            self.requests.payloads = [*self.requests.payloads[-9:], dumped]

    def send(self, name, in_script):
        """Sends a random request, and traces its result. Returns whether it succeeded."""
        request = self.requests.request(name, self.docs[name])
        keys = self.client.pipeline([("COMMAND", "GETKEYS", *request)])[0]
        keys = [] if isinstance(keys, ReplyError) else keys
        if in_script:
            call = ("EVAL", CALL, len(keys), *keys, self.chance.choice((2, 3)), *request)
            succeeded = self.client.pipeline([call])[0] == 1
        elif "blocking" in self.flags[name] or self.chance.random() < 0.2:
            replies = self.client.pipeline([("MULTI",), request, ("EXEC",)])[-1]
            succeeded = isinstance(replies, list) and not isinstance(replies[0], ReplyError)
        else:
            succeeded = not isinstance(self.client.pipeline([request])[0], ReplyError)
        if "readonly" not in self.flags[name]:
            self.observe(keys, f"keys after {name}")
        return succeeded

    def observe(self, keys, label):
        self.client.pipeline([("EVAL", OBSERVE, len(keys), *keys, label)])

    def cases(self):
        """Each write by itself, and each command that a script may call."""
        plain = [(name, False) for name in self.names if "write" in self.flags[name]]
        plain += [(name, False) for name in ("eval", "evalsha", "fcall")]
        return plain + [(name, True) for name in self.names if "noscript" not in self.flags[name]]

    def rounds(self, count):
        """Sends every case so many times, in random order. Returns how often each succeeded."""
        successes = dict.fromkeys(self.cases(), 0)
        for _ in range(count):
            for position, case in enumerate(self.chance.sample(list(successes), len(successes))):
                if position % 6 == 0:
                    self.fill(self.chance.choice(self.types))
                successes[case] += self.send(*case)
        return successes

    def cover(self, successes, variant):
        """Goes on until every case has succeeded."""
        for case, count in successes.items():
            name, in_script = case
            may_fail = name in REFUSED_IN_SCRIPTS or variant == "mixed" or (name in NEED_BTREE and variant != "btree")
            if in_script and may_fail:
                continue
            group = text(self.docs[name][b"group"])
            for attempt in range(ATTEMPTS_MAX):
                if count >= SUCCESSES:
                    break
                if attempt % 8 == 0 and group in TYPES:
                    self.fill(group)
                count += self.send(*case)
            assert count, f"{case} never succeeds"

    def programs(self):
        for name, body in PROGRAMS.items():
            if name != "flushall":
                reply = self.client.pipeline([("EVAL", PRELUDE + body, 1, name)])[0]
                assert "script-max" in str(reply) or not isinstance(reply, ReplyError), f"{name}: {reply}"
                self.client.call("EVAL", OBSERVE, 1, name, name)

    def persist(self):
        """Removes all expiry times, so that the digest is the same on any day."""
        for database in range(TRACE_DB + 1):
            self.client.call("SELECT", database)
            for key in self.client.call("KEYS", "*"):
                self.client.call("PERSIST", key)
                if self.client.call("TYPE", key) == "hash" and (fields := self.client.call("HKEYS", key)):
                    self.client.call("HPERSIST", key, "FIELDS", len(fields), *fields)


class CopyWriter(Writer):
    """Sends requests to a release without scripts."""

    numbers = itertools.count()

    def load_scripts(self):
        pass

    def programs(self):
        pass

    def cases(self):
        return [(name, False) for name in self.names if "write" in self.flags[name]]

    def observe(self, keys, label):
        for key in keys:
            self.client.pipeline([("COPY", key, COPY_PREFIX + f"{next(self.numbers):05} {label}".encode(), "DB", TRACE_DB)])


class ShardWriter(Writer):
    """Sends requests to a server with several shards."""

    def observe(self, keys, label):
        """A script across shards logs its writes, so a replay would not compute its hash. Each key therefore has its
        own trace, in its slot and engine."""
        for key in keys:
            if key and not set(b"{}") & set(key):
                self.client.pipeline([("EVAL", OBSERVE, 1, key, label, b"%b{%b}" % (key, key))])

    def transactions(self):
        """Commits in each way that the driver has, and aborts after a changed watch and at a limit."""
        client, first, last = self.client, ACCOUNTS[0], ACCOUNTS[-1]
        documents, filters = ([f"{key}:{kind}" for key in ACCOUNTS] for kind in EXTENSIONS.values())
        client.call(*mset(ACCOUNTS, 100))
        client.call("PEXPIREAT", first, YEAR_9999_MS)
        client.call("JSON.MSET", *(word for key in documents for word in (key, "$", json.dumps(DOCUMENT))))
        writes = [("JSON.NUMINCRBY", key, "$.n", 0.2) for key in documents] + [("BF.ADD", key, key) for key in filters]
        assert client.pipeline([("WATCH", *ACCOUNTS), ("MULTI",), *writes, ("EXEC",)])[-1][-1] == 1
        client.call("COPY", filters[0], filters[-1], "REPLACE")
        # The undeclared keys undo the first run of the script.
        client.call("EVAL", "for _, key in ipairs(ARGV) do redis.call('incr', key) end", 1, first, *ACCOUNTS)
        watched = [("WATCH", *ACCOUNTS), ("INCR", last), ("MULTI",), mset(ACCOUNTS, 0), ("EXEC",)]
        assert client.pipeline(watched)[-1] is None
        too_large = "for i = 1, 99 do redis.call('set', KEYS[1 + i % #KEYS], ('x'):rep(100)) end"
        limit = ("CONFIG", "SET", "cross-shard-max-bytes")
        replies = client.pipeline([(*limit, "1kb"), ("EVAL", too_large, len(ACCOUNTS), *ACCOUNTS), (*limit, "32mb")])
        assert "cross-shard-max-bytes" in str(replies[1]), replies
        assert client.call("MGET", *ACCOUNTS) == [b"101"] * (len(ACCOUNTS) - 1) + [b"102"]
        self.observe([key.encode() for key in ACCOUNTS + documents + filters], "keys after transactions")
        counters = info(client)
        assert all(int(counters[f"cross_shard_{name}"]) for name in ("direct", "locked", "aborts", "undone_scripts"))


def mset(keys, value):
    return ("MSET", *(word for key in keys for word in (key, value)))


def keep_shards(directory):
    """Copies the shards' files. Returns a function that puts them back, so that a replay skips no later entry."""
    kept = directory.with_suffix(".shards")
    for shard in directory.glob("shard-*"):
        shutil.copytree(shard, kept / shard.name)

    def put_back():
        for shard in kept.iterdir():
            shutil.rmtree(directory / shard.name)
            shutil.move(shard, directory / shard.name)

    return put_back


def write(directory, variant):
    """Fills a data directory. Returns the feature level and the state."""
    level, requests = newest_level(), Requests(f"corpus {variant}", free_port())
    has_scripts = level >= SCRIPTS_LEVEL
    # At level 1, the last bits of a distance depend on the machine.
    requests.stores_distances = level > 1
    if level == SCRIPTS_LEVEL:
        directory.mkdir()
        (directory / USERS_FILE).touch()
    server, make_writer = open_server(directory, variant, has_scripts), Writer if has_scripts else CopyWriter
    with server, server.client(120) as client:
        make_writer(client, requests).rounds(1)
        if "aclfile" in server.settings:
            client.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
            client.call("ACL", "SAVE")
        client.call("DEBUG", "RELOAD")
        assert server.stop() == 0
    put_back = keep_shards(directory)
    with server, server.client(120) as client:
        writer = make_writer(client, requests)
        writer.rounds(1)
        # With several engines a script may flush only one of them.
        if has_scripts and variant != "mixed":
            client.call("EVAL", PRELUDE + PROGRAMS["flushall"], 0)
        writer.cover(writer.rounds(ROUNDS), variant)
        writer.programs()
        writer.persist()
        expected = state(server)
    put_back()
    return level, expected


def crash(server, fail_point, *request):
    """Has the server kill itself in the middle of a request."""
    server.call("DEBUG", "FAIL", fail_point, "KILL")
    try:
        raise AssertionError(f"{fail_point} was not reached: {server.call(*request)}")
    except Disconnected:
        server.process.wait()


def mark(server, name):
    wait_until("the mark is restorable", lambda: server.call("BACKUP", "MARK", name, timeout_s=60))


def take_full_backup(server):
    previous = backup_status(server)["last_full_id"]
    server.call("BACKUP", "NOW")
    wait_until("another full backup is complete", lambda: backup_status(server)["last_full_id"] != previous)


def write_shards(directory):
    """Fills a data directory, and an archive beside it. Both end with one locked and one prepared transaction."""
    server, requests = open_server(directory, "shards"), Requests("corpus shards", free_port())
    (archive := directory.with_name("archive")).mkdir()
    # With these limits only named marks are taken, and no transaction times out.
    server.settings |= {"backup-url": archive.as_uri(), "backup-mark-interval-ms": 60_000, "cross-shard-max-ms": 600_000}
    marks = {}

    with server, server.client(120) as client:
        wait_for_full_backup(server)
        client.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
        writer = ShardWriter(client, requests)
        writer.rounds(1)
        writer.persist()
        marks["log"] = state(server)
        mark(server, "log")
        take_full_backup(server)
        client.call("DEBUG", "RELOAD")
        assert server.stop() == 0
    put_back = keep_shards(directory)
    with server, server.client(120) as client:
        writer = ShardWriter(client, requests)
        writer.rounds(2)
        writer.persist()
        client.call("SELECT", 0)
        writer.transactions()
        level, marks["image"] = info(client)["feature_level"], state(server)
        mark(server, "image")
        script = "for _, key in ipairs(KEYS) do redis.call('set', key, 1) end"
        # Syncs the locks, which a transaction does not wait for otherwise.
        client.call("CONFIG", "SET", "appendfsync", "always")
        crash(server, "driver-tried", "EVAL", script, len(LOCKED), *LOCKED)
    with server, server.client(120) as client:
        # One shard refuses to prepare, so the others abort what they have prepared. The retry waits for the lock.
        client.call(*mset([LOCKED[0], *ACCOUNTS[1:]], 0))
        client.call("DEL", LOCKED[0])
        client.call("CONFIG", "SET", "appendfsync", "always")
        crash(server, "driver-tried", "EVAL", script, len(LOCKED), *LOCKED)
    # Each of the next two runs has to end before the server settles the open transactions, which takes two seconds at most.
    with server:
        crash(server, "driver-all-prepared", *mset(PREPARED, 1))
    with server, server.client(120) as client:
        mark(server, "unsettled")
        assert int(info(client)["cross_shard_locked_slots"]) == len(LOCKED + PREPARED)
    # The expected state is what the release settles on with its newest files, without a replay of the whole log.
    with open_server(shutil.copytree(directory, directory.with_name("settled")), "shards") as settled:
        marks["unsettled"] = state(settled)
        assert settled.call("MGET", *LOCKED, *PREPARED) == [None] * len(LOCKED) + [b"1"] * len(PREPARED)
        assert marks["unsettled"]["trace"] == marks["image"]["trace"]
    put_back()
    return level, {**marks["unsettled"], "marks": marks}


def write_search(directory):
    """Fills a data directory, and an encrypted archive beside it. Definitions and documents change behind the snapshot."""
    server, marks = open_server(directory, "search"), {}
    (archive := directory.with_name("archive")).mkdir()
    (key := directory.with_name(KEY_FILE)).write_text(secrets.token_hex(32))
    server.settings |= {"backup-url": archive.as_uri(), "backup-mark-interval-ms": 60_000, "backup-encryption-key-file": key}
    with server, server.client(120) as client:
        wait_for_full_backup(server)
        corpus_search.write_before_snapshot(client)
        marks["log"] = search_state(server)
        mark(server, "log")
        take_full_backup(server)
        client.call("DEBUG", "RELOAD")
        assert server.stop() == 0
    put_back = keep_shards(directory)
    with server, server.client(120) as client:
        corpus_search.write_after_snapshot(client)
        level, marks["image"] = info(client)["feature_level"], search_state(server)
        mark(server, "image")
    put_back()
    with Cluster(directory.with_name("cluster"), 1, 1, 1, corpus_search.NODE_SETTINGS) as cluster:
        return level, {**marks["image"], "marks": marks, "slots": corpus_search.slots(cluster.nodes[0])}


def is_left_out(name):
    """Diagnostics, and what identifies the machine."""
    return name in ("server.log", "BOOT", "MOUNT", "clock", "dump.rdb") or name.startswith("LOG")


def pack(directory, expected, path):
    def anonymous(member):
        return None if is_left_out(Path(member.name).name) else member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)

    for file in directory.rglob("*"):
        if file.is_file() and not is_left_out(file.name):
            assert bytes(directory) not in file.read_bytes(), f"{file} names its own directory"
    with tarfile.open(path, "w:xz", preset=9) as archive:
        archive.add(directory, "data", filter=anonymous)
        if "marks" in expected:
            archive.add(directory.with_name("archive"), "archive", filter=anonymous)
        if (key := directory.with_name(KEY_FILE)).exists():
            archive.add(key, KEY_FILE, filter=anonymous)
        member, content = tarfile.TarInfo("expected.json"), json.dumps(expected).encode()
        member.size = len(content)
        archive.addfile(member, io.BytesIO(content))


def fixture(level, variant):
    return FIXTURES / f"corpus-level{level}-{variant}.tar.xz"


def new_fixture(level, variant):
    if (path := fixture(level, variant)).exists():
        raise SystemExit(f"{path} exists; the corpus of a release is never replaced")
    return path


def unpack(path, directory):
    """Returns the expected state."""
    shutil.unpack_archive(path, directory)
    return json.loads((directory / "expected.json").read_text())


def replay(directory, variant, has_scripts=True):
    """The state to which the build under test replays an unpacked corpus."""
    with open_server(directory / "data", variant, has_scripts) as server:
        return search_state(server) if variant == "search" else state(server)


def main():
    for variant in sys.argv[1:] or VARIANTS:
        with tempfile.TemporaryDirectory(prefix="kvorum-corpus-") as work:
            written, replayed, packed = (Path(work) / name for name in ("written", "replayed", "corpus.tar.xz"))
            own_writer = {"shards": write_shards, "search": write_search}.get(variant)
            level, expected = own_writer(written) if own_writer else write(written, variant)
            path = new_fixture(level, variant)
            pack(written, expected, packed)
            unpack(packed, replayed)
            found = replay(replayed, variant, int(level) >= SCRIPTS_LEVEL)
            assert found.items() <= expected.items(), f"the build replays its own {variant} wrongly"
            shutil.move(packed, path)
            print(f"{path.name}: {len(expected['trace'])} traced results, {path.stat().st_size // 1024} KiB")


if __name__ == "__main__":
    main()
