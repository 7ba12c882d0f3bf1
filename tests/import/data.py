"""Keys of all types for a source, writes that go on meanwhile, and the comparison of two servers."""

import random
import re
import threading
import time
from pathlib import Path

from harness import Client, ReplyError

BATCH = 2000
READS = {
    "string": ("GET",),
    "list": ("LRANGE", 0, -1),
    "set": ("SMEMBERS",),
    "hash": ("HGETALL",),
    "zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    "stream": ("XRANGE", "-", "+"),
}


def execute(client: Client, commands: list) -> list:
    """A master of a Redis Cluster takes only its own keys. Any other error is raised."""
    replies = client.pipeline(commands)
    for reply in replies:
        if isinstance(reply, ReplyError) and not str(reply).startswith(("MOVED", "EXECABORT")):
            raise reply
    return replies


def creation(number: int) -> tuple:
    key = f"key:{number}"
    return {
        0: ("RPUSH", key, "a", number),
        1: ("SADD", key, "a", number),
        2: ("HSET", key, "a", number),
        3: ("ZADD", key, number, "a"),
        4: ("XADD", key, "*", "a", number),
        5: ("SET", key, number, "EX", 100_000),
    }.get(number % 20, ("SET", key, f"value {number:032}"))


def fill(source, keys: int):
    with source.client() as client:
        for first in range(0, keys, BATCH):
            execute(client, [creation(number) for number in range(first, min(keys, first + BATCH))])
        execute(client, [("SET", "large", random.randbytes(600_000)), ("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM")])


def all_writes(payload: bytes, rounds: int):
    """Yields, for each round, the commands of both lists of requests in another order."""
    chance, here = random.Random(1), Path(__file__).resolve().parent
    text = (here / "commands.txt").read_text() + (here.parent / "notifications" / "commands.txt").read_text()
    lines = [line for line in text.splitlines() if not line.startswith("#")]

    def value(match):
        kind = chance.choice("sphltzgx") if match[1] == "k" else match[1]
        return str(chance.randrange(4)) if kind == "n" else f"{kind}{chance.randrange(2)}"

    for _ in range(rounds):
        commands = re.sub(r"%([^d])", value, ";".join(chance.sample(lines, len(lines)))).split(";")
        yield [[payload if word == "%d" else word for word in command.split()] for command in commands]


def load_library(source, name: str) -> bool:
    """Returns whether the source knows functions."""
    code = f"#!lua name={name}\nredis.register_function('{name}', function() return '{name}' end)"
    return source.call("COMMAND", "INFO", "FUNCTION") != [None] and bool(source.call("FUNCTION", "LOAD", code))


class Writes(threading.Thread):
    """Writes to a source. Most leave other data when they are executed twice or not at all."""

    def __init__(self, source, keys: int, databases: int, fields_expire: bool = True):
        super().__init__(daemon=True)
        self.client, self.keys, self.databases = source.client(), keys, databases
        self.fields_expire = fields_expire and self.client.call("COMMAND", "INFO", "HEXPIRE") != [None]
        self.rounds, self.ending, self.is_done = 0, False, False
        self.write()

    def write(self):
        tag, n = f"{{{random.randrange(20)}}}", self.rounds
        # fmt: off
        execute(self.client, [
            ("SELECT", 0), creation(random.randrange(self.keys)), ("DEL", f"key:{random.randrange(self.keys)}"),
            ("XADD", "jobs", "*", "n", n), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "jobs", ">"),
            ("MULTI",), ("INCR", f"{tag}count"), ("SELECT", n % self.databases), ("RPUSH", f"{tag}list", n), ("EXEC",),
            ("SADD", f"{tag}set", n, -n), ("SPOP", f"{tag}set"), ("SETEX", f"{tag}new", 100_000, n),
            ("RENAME", f"{tag}new", f"{tag}old"), ("HINCRBYFLOAT", f"{tag}hash", n % 3, 0.5), ("PUBLISH", "news", n),
            ("EVAL", "redis.call('ZINCRBY', KEYS[1], 1, 'a'); redis.call('EXPIRE', KEYS[1], 100000)", 1, f"{tag}zset"),
            *[("HEXPIRE", f"{tag}hash", 100_000, "FIELDS", 1, 0)] * self.fields_expire,
        ])
        # fmt: on
        if isinstance(dump := execute(self.client, [("DUMP", f"{tag}hash")])[0], bytes):
            self.client.call("RESTORE", f"{tag}restored", 100_000_000, dump, "REPLACE")
        self.rounds += 1

    def run(self):
        while not self.ending:
            self.write()
            time.sleep(0.01)
        self.is_done = True

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, failure, *_):
        self.ending = True
        self.join()
        assert failure or self.is_done, "the writes failed"


def values(client: Client, keys: list, optional: set) -> list:
    """Type, value and expiry of keys. Redis 6 tells only whether a key expires."""
    kinds = execute(client, [("TYPE", key) for key in keys])
    assert "none" not in kinds, f"{keys[kinds.index('none')]} is missing"
    found = execute(client, [(READS[kind][0], key, *READS[kind][1:]) for key, kind in zip(keys, kinds)])
    if "PEXPIRETIME" in optional:
        times = execute(client, [("PEXPIRETIME", key) for key in keys])
    else:
        times = [ttl > 0 for ttl in execute(client, [("PTTL", key) for key in keys])]
    for at, (key, kind, value) in enumerate(zip(keys, kinds, found)):
        if kind == "set":
            value.sort()
        elif kind == "hash":
            has_times = "HPEXPIRETIME" in optional and key.startswith(b"{")
            found[at] = dict(zip(value[::2], value[1::2])), has_times and client.call("HPEXPIRETIME", key, "FIELDS", 2, 0, 1)
        elif kind == "zset":
            value[1::2] = map(float, value[1::2])
        elif kind == "stream":
            for _, name, _, _, _, _, _, last_id, *_ in client.call("XINFO", "GROUPS", key):
                value.append((name, last_id, client.call("XPENDING", key, name)))
        elif kind == "string" and value.startswith(b"HYLL"):
            # Its header caches the count.
            found[at] = value[16:]
    return list(zip(keys, kinds, found, times))


def compare(sources: list, target, databases: int = 1) -> int:
    """The target has all keys of the sources and no others. Returns their number."""
    total = 0
    optional = {name for name in ("PEXPIRETIME", "HPEXPIRETIME") if sources[0].call("COMMAND", "INFO", name) != [None]}
    with target.client() as ours:
        for db in range(databases):
            ours.call("SELECT", db)
            count = 0
            for source in sources:
                with source.client() as theirs:
                    keys = execute(theirs, [("SELECT", db), ("KEYS", "*")])[1]
                    count += len(keys)
                    for some in (keys[first : first + BATCH] for first in range(0, len(keys), BATCH)):
                        for wanted, found in zip(values(theirs, some, optional), values(ours, some, optional)):
                            assert wanted == found, f"{str(wanted)[:300]} became {str(found)[:300]}"
            assert ours.call("DBSIZE") == count, f"database {db} has {ours.call('DBSIZE')} keys, not {count}"
            total += count
    return total
