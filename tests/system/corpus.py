#!/usr/bin/env python3
"""Writes the replay corpus of a release: data directories that every later build must replay to the same state.

    KVORUM_BIN=path/to/the/release tests/system/corpus.py [VARIANT…]

Each directory has a snapshot, and a log of random commands and scripts behind it. Random commands overwrite each
other's results, so the final digest alone would miss most differences. Therefore a script follows each command, and
appends a hash of the reply or of the touched keys to a list, the *trace*. A test names the first entry that differs.
"""

import io
import json
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("scripts", "tests/robustness")]
from arguments import LIBRARY, SCRIPTS, TYPES, Requests, text
from harness import ENGINES, ROOT, ReplyError, Server, free_port, info

FIXTURES = ROOT / "tests/fixtures"
# "mixed" has a keyspace in each engine, and so log records that move values between engines.
VARIANTS = (*ENGINES, "mixed")
# No random request names this database.
TRACE_DB = 15
ROUNDS = 6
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
LEFT_OUT = ("migrate", "flushall", "function|", "script|")
# A script that calls these gets an error, which is traced like any reply.
REFUSED_IN_SCRIPTS = ("blmpop", "bzmpop", "lolwut")
NEED_BTREE = ("keycount", "keyrange")

PRELUDE = f"""
local function flat(value)
  if type(value) ~= 'table' then return type(value) .. tostring(value) end
  local parts = {{}}
  for key, item in pairs(value) do parts[#parts + 1] = flat(key) .. '=' .. flat(item) end
  return '{{' .. table.concat(parts, ',') .. '}}'
end
local function trace(label, value)
  local entry = label .. ' ' .. redis.sha1hex(flat(value)):sub(1, 8)
  redis.call('select', {TRACE_DB})
  redis.call('rpush', 'trace', entry)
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
trace(ARGV[1], seen)"""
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


def open_server(directory, variant):
    """A server with the corpus's settings, not yet started."""
    settings = dict(SETTINGS)
    if variant == "mixed":
        settings["config"] = directory.with_suffix(".toml")
        rule = '[[keyspace]]\nname = "{0}"\ndatabase = 0\nprefix = "{0}."\nengine = "{0}"\n'
        settings["config"].write_text("".join(map(rule.format, ENGINES)))
    return Server("kvorum", directory, settings, "hash" if variant == "mixed" else variant)


def state(server):
    """What a replay has to reproduce."""
    with server.client(120) as client:
        client.call("SELECT", TRACE_DB)
        trace = [entry.decode(errors="replace") for entry in client.call("LRANGE", "trace", 0, -1)]
        return {"digest": text(client.call("DEBUG", "DIGEST")), "trace": trace}


class Writer:
    """Sends the requests of one corpus."""

    def __init__(self, client, requests):
        self.client, self.requests, self.chance = client, requests, requests.chance
        client.call("HELLO", 3)
        self.docs, self.flags = {}, {}
        for name, docs in client.call("COMMAND", "DOCS").items():
            self.docs.update((text(name), own) for name, own in docs.get(b"subcommands", {name: docs}).items())
        for row in client.call("COMMAND"):
            self.flags.update((text(own[0]), set(map(text, own[2]))) for own in row[9] or [row])
        # OBJECT and MEMORY describe one replica, so no logged script may call them.
        self.names = [
            name
            for name in sorted(self.docs)
            if self.flags[name] & {"write", "readonly"} and not name.startswith((*LEFT_OUT, "object|", "memory|"))
        ]
        client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        for script in SCRIPTS:
            client.call("SCRIPT", "LOAD", script)

    def fill(self, kind):
        dumped = self.client.pipeline(self.requests.fill(kind))[-1]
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
            self.client.pipeline([("EVAL", OBSERVE, len(keys), *keys, f"keys after {name}")])
        return succeeded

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
                    self.fill(self.chance.choice(TYPES))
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
        for database in range(TRACE_DB):
            self.client.call("SELECT", database)
            for key in self.client.call("KEYS", "*"):
                self.client.call("PERSIST", key)
                if self.client.call("TYPE", key) == "hash" and (fields := self.client.call("HKEYS", key)):
                    self.client.call("HPERSIST", key, "FIELDS", len(fields), *fields)


def write(directory, variant):
    """Fills a data directory. Returns the feature level and the state."""
    server, requests = open_server(directory, variant), Requests(f"corpus {variant}", free_port())
    with server, server.client(120) as client:
        Writer(client, requests).rounds(1)
        client.call("DEBUG", "RELOAD")
        assert server.stop() == 0
    # The engines' files are kept as they are now, so that a replay skips no later entry.
    shutil.copytree(directory / "shard-1", directory.with_suffix(".shard"))
    with server, server.client(120) as client:
        writer = Writer(client, requests)
        writer.rounds(1)
        # With several engines a script may flush only one of them.
        if variant != "mixed":
            client.call("EVAL", PRELUDE + PROGRAMS["flushall"], 0)
        writer.cover(writer.rounds(ROUNDS), variant)
        writer.programs()
        writer.persist()
        level, expected = info(client)["feature_level"], state(server)
    shutil.rmtree(directory / "shard-1")
    shutil.move(directory.with_suffix(".shard"), directory / "shard-1")
    return level, expected


def pack(directory, expected, path):
    def anonymous(member):
        name = Path(member.name).name
        is_diagnostic = name in ("server.log", "BOOT", "dump.rdb") or name.startswith("LOG")
        return None if is_diagnostic else member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)

    with tarfile.open(path, "w:xz", preset=9) as archive:
        archive.add(directory, "data", filter=anonymous)
        member, content = tarfile.TarInfo("expected.json"), json.dumps(expected).encode()
        member.size = len(content)
        archive.addfile(member, io.BytesIO(content))


def replay(path, directory):
    """Replays a corpus with the build under test. Returns the state and the expected one."""
    shutil.unpack_archive(path, directory)
    with open_server(directory / "data", path.name.split(".")[0].rsplit("-", 1)[1]) as server:
        return state(server), json.loads((directory / "expected.json").read_text())


def main():
    for variant in sys.argv[1:] or VARIANTS:
        with tempfile.TemporaryDirectory(prefix="kvorum-corpus-") as work:
            level, expected = write(Path(work) / "written", variant)
            path = FIXTURES / f"corpus-level{level}-{variant}.tar.xz"
            if path.exists():
                raise SystemExit(f"{path} exists; the corpus of a release is never replaced")
            pack(Path(work) / "written", expected, path)
            assert replay(path, Path(work) / "replayed")[0] == expected, f"the build that wrote {path} replays it wrongly"
            print(f"{path.name}: {len(expected['trace'])} traced results, {path.stat().st_size // 1024} KiB")


if __name__ == "__main__":
    main()
