"""The command families that are measured, and the data that they work on."""

import hashlib
import itertools
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from harness import Client, ReplyError

Command = Sequence[object]

# Above the limits of the compact encodings, so that no dimension compares two encodings.
ELEMENTS = 1000
SCRIPT = "return redis.call('incr', KEYS[1])"
SCRIPT_SHA = hashlib.sha1(SCRIPT.encode()).hexdigest()


@dataclass(frozen=True)
class Family:
    """Commands that leave the size of the data as it is. Their keys share the hash tag `{p}`."""

    name: str
    text: str
    # The dimensions with which the work itself grows.
    needs: tuple[str, ...] = ()

    def commands(self) -> list[list[str]]:
        return [shlex.split(command.replace("@", "{p}")) for command in self.text.split(";")]


FAMILIES = [
    Family("connection", "PING; SELECT 0; CLIENT SETNAME probe; CLIENT ID"),
    Family("auth", "AUTH probe secret; ACL WHOAMI"),
    Family("get", "GET @string; MGET @string @missing; STRLEN @string"),
    Family("set", "SET @string value; INCR @counter; MSET @string value @other value"),
    Family("keys", "SET @a 1; RENAME @a @b; COPY @b @a; TYPE @a; EXISTS @a; DEL @a @b"),
    Family("expiry", "SET @lease 1 EX 1000; TTL @lease; EXPIRE @lease 2000; PERSIST @lease"),
    Family("scan", "SCAN 0 COUNT 10; RANDOMKEY; DBSIZE", ("shards",)),
    Family("bits", "SETBIT @bits 77 1; GETBIT @bits 77; BITFIELD @bits INCRBY u8 0 1; BITCOUNT @bits 0 9"),
    Family("hyperloglog", "PFADD @hll a b c; PFCOUNT @hll"),
    Family("hashes", "HSET @hash new 1; HGET @hash e5; HLEN @hash; HDEL @hash new"),
    Family("hash-walks", "HSCAN @hash 0 COUNT 10; HRANDFIELD @hash"),
    Family("hash-expiry", "HEXPIRE @hash 1000 FIELDS 1 e5; HTTL @hash FIELDS 1 e5; HPERSIST @hash FIELDS 1 e5"),
    Family("lists", "RPUSH @list x; LPOP @list; LLEN @list; LINDEX @list -1; LRANGE @list 0 9"),
    Family("blocking", "RPUSH @list x; BLPOP @list 1; BLMOVE @list @list LEFT RIGHT 1"),
    Family("sets", "SADD @set new; SISMEMBER @set e5; SINTER @set @small; SREM @set new"),
    Family("set-walks", "SSCAN @set 0 COUNT 10; SRANDMEMBER @set"),
    Family("sorted-sets", "ZADD @zset -1 new; ZSCORE @zset e5; ZRANK @zset e500; ZPOPMIN @zset"),
    Family("sorted-ranges", "ZRANGE @zset 0 9; ZRANGE @zset 500 509 BYSCORE; ZCOUNT @zset 0 +inf"),
    Family("geo", "GEOADD @geo 13.4 52.5 here; GEOSEARCH @geo FROMMEMBER here BYRADIUS 1 km"),
    Family("streams", "XADD @capped MAXLEN 50 * f v; XLEN @stream; XRANGE @stream - + COUNT 10"),
    Family("groups", "XREADGROUP GROUP g c COUNT 10 STREAMS @stream 0; XPENDING @stream g - + 10; XACK @stream g 0-1"),
    Family(
        "consumers", "XGROUP CREATECONSUMER @stream g d; XINFO CONSUMERS @stream g; XGROUP DELCONSUMER @stream g d"
    ),
    Family("sort", "SORT @small ALPHA"),
    Family("transactions", "WATCH @counter; MULTI; INCR @counter; GET @string; EXEC"),
    Family("scripts", f"EVALSHA {SCRIPT_SHA} 1 @counter"),
    Family("functions", "FCALL probe 1 @counter"),
    Family("publish", "PUBLISH probe message; SPUBLISH probe message; PUBSUB NUMSUB probe", ("patterns",)),
    Family("subscribe", "SUBSCRIBE probe; UNSUBSCRIBE probe"),
    Family("tracking", "CLIENT TRACKING ON; GET @string; CLIENT TRACKING OFF"),
]


def run_all(client: Client, commands: Iterable[Command]) -> None:
    """Runs commands in pipelines. Raises the first error reply."""
    remaining = iter(commands)
    while batch := list(itertools.islice(remaining, 500)):
        for command, reply in zip(batch, client.pipeline(batch), strict=True):
            if isinstance(reply, ReplyError):
                raise ReplyError(f"{command[0]}: {reply}")


def library(name: str, filler_functions: int = 0) -> str:
    """A library with one function of its own name, and others that nobody calls."""
    filler = "".join(f"unused[{at}] = function(a) return a .. '{at}' end\n" for at in range(filler_functions))
    body = "function(keys) return unused and redis.call('incr', keys[1]) end"
    return f"#!lua name={name}\nlocal unused = {{}}\n{filler}redis.register_function('{name}', {body})"


def add_elements(numbers: range) -> Iterable[Command]:
    """Adds numbered elements to each collection. The stream's are pending."""
    for number in numbers:
        yield ["HSET", "{p}hash", f"e{number}", number]
        yield ["RPUSH", "{p}list", number]
        yield ["SADD", "{p}set", f"e{number}"]
        yield ["ZADD", "{p}zset", number, f"e{number}"]
        yield ["XADD", "{p}stream", f"{number + 1}-0", "f", "v"]
        yield ["XREADGROUP", "GROUP", "g", "c", "STREAMS", "{p}stream", ">"]


def remove_elements(numbers: range) -> Iterable[Command]:
    """Removes the oldest elements of `add_elements`."""
    for number in numbers:
        yield ["HDEL", "{p}hash", f"e{number}"]
        yield ["LPOP", "{p}list"]
        yield ["SREM", "{p}set", f"e{number}"]
        yield ["ZREM", "{p}zset", f"e{number}"]
        yield ["XACK", "{p}stream", "g", f"{number + 1}-0"]
        yield ["XDEL", "{p}stream", f"{number + 1}-0"]


def prepare(client: Client) -> None:
    """Creates what the families need."""
    once: list[Command] = [
        ["SET", "{p}string", "value"],
        ["SADD", "{p}small", "e1", "e2", "e3"],
        ["XGROUP", "CREATE", "{p}stream", "g", 0, "MKSTREAM"],
        ["SCRIPT", "LOAD", SCRIPT],
        ["FUNCTION", "LOAD", library("probe")],
        ["ACL", "SETUSER", "probe", "on", ">secret", "~*", "&*", "+@all"],
    ]
    run_all(client, itertools.chain(once, add_elements(range(ELEMENTS))))
