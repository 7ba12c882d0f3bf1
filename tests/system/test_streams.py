"""Streams as in Redis 8.8: released entries, CLAIM and idempotent producers, compared with Redis and kept over restarts."""

import itertools
import os
import random
import time

import pytest
from harness import Client, ReplyError, info, wait_until

# Entries of this time get the same automatic IDs on every server, and their idempotent IDs never expire.
FUTURE = 9_000_000_000_000
# Only released entries, and those claimed with a TIME in 1970, are idle for so long.
LONG_MS = 10**9
SETTINGS = {"stream-node-max-entries": 3, "stream-idmp-maxsize": 4, "enable-debug-command": "yes"}
ROUNDS = int(os.environ.get("STREAM_ROUNDS", "4"))


def random_commands(seed, count):
    """Commands on the stream `s` whose effects depend on no clock."""
    rng, times, top = random.Random(seed), itertools.count(1), 0
    pick = rng.choice

    def maybe(*words, chance=0.4):
        return words if rng.random() < chance else ()

    def entry():
        return f"{FUTURE}-{rng.randint(max(0, top - 12), top + 1)}"

    def ids():
        return [entry() for _ in range(rng.randint(1, 4))]

    def counted():
        named = ids()
        return "IDS", len(named), *named

    def references():
        return maybe(pick(["KEEPREF", "DELREF", "ACKED"]), chance=0.7)

    def trim():
        strategy, threshold = pick([("MAXLEN", rng.randint(3, 14)), ("MINID", f"{FUTURE}-{max(0, top - rng.randint(3, 14))}")])
        return pick([(strategy, threshold), (strategy, "~", threshold, *maybe("LIMIT", rng.randint(0, 6)))])

    yield "DEL", "s"
    yield "XADD", "s", f"{FUTURE}-0", "f", "v"
    yield "XGROUP", "CREATE", "s", "g", 0
    for _ in range(count):
        group, consumer, producer, key = pick("gggh"), pick("abc"), pick("pq"), pick("uvwxyz")
        origin = pick([(), (), ("IDMP", producer, key), ("IDMPAUTO", producer)])
        reader = ("XREADGROUP", "GROUP", group, consumer, *maybe("COUNT", rng.randint(0, 3), chance=0.8))
        weighted = [
            (14, ("XADD", "s", *references(), *origin, *maybe(*trim(), chance=0.1), "*", *rng.sample(["f", "f", key, key], 4))),
            (8, (*reader, *maybe("CLAIM", LONG_MS), *maybe("NOACK", chance=0.1), "STREAMS", "s", pick([">", ">", ">", 0]))),
            (5, ("XNACK", "s", group, pick(["SILENT", "FAIL", "FATAL"]), *counted(), *maybe("RETRYCOUNT", 7), *maybe("FORCE"))),
            (2, ("XCLAIM", "s", group, consumer, pick([0, LONG_MS]), entry(), "TIME", next(times), *maybe("FORCE"))),
            (1, ("XAUTOCLAIM", "s", group, consumer, LONG_MS, entry(), "COUNT", 2, *maybe("JUSTID"))),
            (2, ("XACK", "s", group, *ids())),
            (1, ("XDEL", "s", entry())),
            (1, ("XDELEX", "s", *references(), *counted())),
            (1, ("XACKDEL", "s", group, *references(), *counted())),
            (1, ("XTRIM", "s", *trim(), *references())),
            (1, ("XGROUP", pick(["CREATE", "SETID"]), "s", group, entry(), *maybe("ENTRIESREAD", rng.randint(0, top + 5)))),
            (0.4, ("XGROUP", "DELCONSUMER", "s", group, consumer)),
            (0.2, ("XGROUP", "DESTROY", "s", "h")),
            (0.3, ("XSETID", "s", entry())),
            (0.3, ("XCFGSET", "s", *maybe("IDMP-MAXSIZE", rng.randint(0, 3), chance=0.8), *maybe("IDMP-DURATION", 9))),
            (1, ("XIDMPRECORD", "s", producer, key, entry())),
            (1, ("XREAD", "STREAMS", "s", "+")),
            (2, ("XINFO", "GROUPS", "s")),
            (1, ("XINFO", "STREAM", "s")),
            (1, ("XPENDING", "s", group, *maybe("IDLE", LONG_MS, "-", "+", 9, chance=0.7))),
        ]
        command = rng.choices([command for _, command in weighted], [weight for weight, _ in weighted])[0]
        top += command[0] == "XADD" and not origin
        top += command[0] == "XADD" and bool(origin) and rng.random() < 0.6
        yield command
    yield "XINFO", "STREAM", "s", "FULL", "COUNT", 0


def comparable(reply, ignored=(b"radix-tree-keys", b"radix-tree-nodes")):
    """A reply without the clock's times, and without the values of some fields."""
    if isinstance(reply, list):
        pairs = zip([None, *reply], reply, strict=False)
        return [None if before in ignored else comparable(item, ignored) for before, item in pairs]
    if isinstance(reply, int) and 10**12 < reply < FUTURE:
        return "a time"
    return str(reply) if isinstance(reply, ReplyError) else reply


def state(node, key="s"):
    return node.call("XINFO", "STREAM", key, "FULL", "COUNT", 0)


def fields(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


@pytest.mark.peer
def test_random_commands_answer_as_in_redis(server, engine):
    with server(SETTINGS, engine).client() as ours, server(SETTINGS, kind="redis8").client() as redis:
        for seed in range(ROUNDS):
            commands = list(random_commands(seed, 250))
            replies = zip(ours.pipeline(commands), redis.pipeline(commands), strict=True)
            for number, (found, expected) in enumerate(replies):
                assert comparable(found) == comparable(expected), (seed, number, commands[number])


@pytest.mark.peer
def test_errors_and_events_are_those_of_redis(server):
    lines = """
        XADD s 5 f v; XGROUP CREATE s g 0; SET text v; XDEL s 5; XSETID s 1; XADD s 6 f v
        XREAD COUNT 1 STREAMS s; XREADGROUP GROUP g c COUNT 1 STREAMS s; XREADGROUP GROUP g c STREAMS s +
        XREAD CLAIM 1 STREAMS s 0; XREAD BLOCK 9223372036854775807 STREAMS s $; XREAD BLOCK 0 STREAMS none s + +
        XREADGROUP GROUP g c CLAIM x STREAMS s >; XREADGROUP GROUP g c BLOCK 0 CLAIM -1 STREAMS s >
        XREADGROUP GROUP g c claim 0 STREAMS s >; xnack s g fail force retrycount 3 ids 1 6
        XNACK none g BAD IDS 1 1; XNACK text g FAIL IDS 1 1; XNACK s g BAD IDS 1 1; XNACK s g FAIL IDS 0 1
        XNACK s g FAIL IDS 2 1; XNACK s g FAIL IDS 1 x BAD; XNACK s g FAIL IDS 2 6 x; XNACK s g FAIL FORCE FORCE FORCE
        XNACK s g FAIL IDS 1 6 RETRYCOUNT; XNACK s g FAIL IDS 1 6 RETRYCOUNT x; XNACK s g FAIL IDS 1 6 RETRYCOUNT -1
        XCLAIM none g c 0 1; XAUTOCLAIM none g c 0 0; XACK none g 1; XPENDING s g - + 9
        XADD s IDMP p i 9 f v; XADD s IDMPAUTO p 9-* f v; XADD s IDMP p i IDMPAUTO p * f v; XADD s IDMP _ i * f v
        XADD s IDMP p _ * f v; XADD s IDMPAUTO _ * f v; XADD s IDMP p i *; XADD none NOMKSTREAM IDMP p i * f v
        XADD s REPLICATED * f v; XTRIM s MAXLEN 9 IDMPAUTO p
        XCFGSET none; XCFGSET text; XCFGSET s; XCFGSET s IDMP-DURATION; XCFGSET s IDMP-DURATION 86401; XCFGSET s A 1
        XCFGSET s IDMP-MAXSIZE 10001; XCFGSET s IDMP-MAXSIZE x; XCFGSET s IDMP-MAXSIZE 1 IDMP-MAXSIZE 1
        XCFGSET s idmp-maxsize 10000 idmp-duration 86400
        XIDMPRECORD s _ i 6; XIDMPRECORD s p _ 6; XIDMPRECORD s p i +; XIDMPRECORD s p i 5; XIDMPRECORD none p i 6
        XIDMPRECORD s p i 6"""
    commands = [line.replace("_", "").split(" ") for row in lines.strip().splitlines() for line in row.strip().split("; ")]
    seen = []
    for kind in ("kvorum", "redis8"):
        node = server({"notify-keyspace-events": "Et"}, kind=kind)
        with node.client() as client, node.client() as listener:
            listener.call("PSUBSCRIBE", "*")
            replies = comparable(client.pipeline([*commands, ("XADD", "last", 1, "f", "v")]))
            events = list(itertools.takewhile(lambda event: event[-1] != b"last", iter(listener.read, None)))
            seen.append((list(zip(commands, replies[:-1], strict=True)), events))
    assert seen[0][0] == seen[1][0]
    assert seen[0][1] == seen[1][1]


def test_state_survives_copies_snapshots_and_dumps(server, engine):
    node = server({**SETTINGS, "appendonly": "yes"}, engine)
    with node.client() as client:
        client.pipeline(list(random_commands(1, 150)))
        client.call("XADD", "s", "IDMP", "p", "last", "*", "f", "v")
        ids = [client.call("XADD", "s", "*", "f", "v") for _ in range(3)]
        client.call("XGROUP", "CREATE", "s", "new", "$")
        before_release = client.call("DEBUG", "DIGEST-VALUE", "s")
        client.call("XNACK", "s", "new", "FAIL", "FORCE", "IDS", 3, ids[2], ids[0], ids[1])
        expected, digest = state(client), client.call("DEBUG", "DIGEST-VALUE", "s")
        assert digest != before_release
        client.call("COPY", "s", "copy")
        client.call("RENAME", "copy", "renamed")
        client.call("RESTORE", "restored", 0, client.call("DUMP", "s"))
        client.call("BGREWRITEAOF")
        wait_until("the snapshot is written", lambda: info(client)["aof_rewrite_in_progress"] == "0")
    node.stop()
    node.start()
    for key in ("s", "renamed", "restored"):
        assert state(node, key) == expected, key
        assert node.call("DEBUG", "DIGEST-VALUE", key) == digest, key
        assert node.call("XADD", key, "IDMP", "p", "last", "*", "f", "v") < ids[0]
        [(_, claimed)] = node.call("XREADGROUP", "GROUP", "new", "c", "CLAIM", LONG_MS, "STREAMS", key, ">")
        assert [entry[0] for entry in claimed] == [ids[2], ids[0], ids[1]]


def test_idempotent_ids_expire_and_free_their_memory(server):
    with server().client() as client:
        client.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        client.call("XCFGSET", "s", "IDMP-DURATION", 1)
        empty = client.call("MEMORY", "USAGE", "s")
        adds = [("XADD", "s", "MAXLEN", 0, "IDMP", n % 3, n % 20, "*", "f", "v") for n in range(61)]
        # No ID expires within a transaction.
        ids = client.pipeline([("MULTI",), *adds, ("EXEC",)])[-1]
        assert ids[60] == ids[0] and len(set(ids)) == 60
        assert client.call("MEMORY", "USAGE", "s") > empty + 60 * 32
        wait_until("all have expired", lambda: fields(client.call("XINFO", "STREAM", "s"))[b"iids-tracked"] == 0)
        assert client.call("XADD", "s", "MAXLEN", 0, "IDMP", 2, 19, "*", "f", "v") not in ids
        add = ("XADD", "s", "MAXLEN", 0, "IDMP", 2, 18, "*", "f", "v")
        _, described = client.pipeline([("MULTI",), add, ("XINFO", "STREAM", "s"), ("EXEC",)])[-1]
        assert fields(described)[b"pids-tracked"] == 1
        assert client.call("MEMORY", "USAGE", "s") < empty + 60 * 32


def test_blocked_readers(server):
    node = server()

    def block(*command):
        waiter.send(Client.encode(command))
        wait_until("it is blocked", lambda: info(client)["blocked_clients"] == "1")

    with node.client() as client, node.client() as waiter:
        client.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        block("XREAD", "BLOCK", 0, "STREAMS", "s", "+")
        client.pipeline([("MULTI",), ("XADD", "s", 1, "f", "v"), ("XADD", "s", 2, "f", "v"), ("EXEC",)])
        assert waiter.read() == [[b"s", [[b"2-0", [b"f", b"v"]]]]]

        client.call("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">")
        block("XREADGROUP", "GROUP", "g", "b", "BLOCK", 0, "CLAIM", LONG_MS, "STREAMS", "s", ">")
        client.call("XNACK", "s", "g", "SILENT", "IDS", 1, 2)
        assert comparable(waiter.read()) == [[b"s", [[b"2-0", [b"f", b"v"], "a time", 0]]]]

        # Only time passes.
        client.pipeline([("XACK", "s", "g", 2), ("XCLAIM", "s", "g", "a", 0, 1)])
        [(_, [(entry, _, idle_ms, deliveries)])] = waiter.call(
            "XREADGROUP", "GROUP", "g", "b", "BLOCK", 20_000, "CLAIM", 400, "STREAMS", "s", ">"
        )
        assert (entry, deliveries) == (b"1-0", 2) and idle_ms >= 400

        block("XREADGROUP", "GROUP", "g", "b", "BLOCK", 0, "STREAMS", "s", ">")
        client.call("EVAL", "for i = 1, 1500 do redis.call('xadd', KEYS[1], '*', 'f', i) end", 1, "s")
        assert len(waiter.read()[0][1]) == 1500


def test_claiming_passes_over_trimmed_entries_once(server, engine):
    claim = ("XREADGROUP", "GROUP", "g", "b", "COUNT", 1, "CLAIM", 0, "STREAMS", "s", ">")

    def seconds_for_nil(*command):
        begun = time.monotonic()
        assert client.call(*command) is None
        return time.monotonic() - begun

    with server(engine=engine).client() as client:
        client.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        client.pipeline([("XADD", "s", n, "f", "v") for n in range(1, 5001)])
        client.pipeline([("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">"), ("XTRIM", "s", "MAXLEN", 0)])
        first = seconds_for_nil(*claim)
        if engine != "hash":
            plain = seconds_for_nil("GETSET", "other", 1)
            assert min(seconds_for_nil(*claim) for _ in range(10)) < 2 * plain + first / 5
        assert client.call("XACK", "s", "g", 1) == 1
        assert client.call("XPENDING", "s", "g")[0] == 4999

        # A trimmed ID can come back.
        client.pipeline([("XSETID", "s", 4998), ("XADD", "s", 5000, "f", "again")])
        [(_, [entry])] = client.call(*claim)
        assert entry[:2] == [b"5000-0", [b"f", b"again"]]
        assert client.call("XGROUP", "DELCONSUMER", "s", "g", "a") == 4998
        assert client.call(*claim)[0][1][0][0] == b"5000-0"


def test_a_blocked_claimer_prunes_trimmed_entries_that_become_idle(server):
    node = server()
    with node.client() as client, node.client() as waiter:
        client.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        client.pipeline([("XADD", "s", n, "f", "v") for n in range(1, 1001)])
        read = ("XREADGROUP", "GROUP", "g", "b", "CLAIM", 500, "STREAMS", "s", ">")
        *_, indexed = client.pipeline([read, ("XTRIM", "s", "MAXLEN", 0), ("MEMORY", "USAGE", "s")])
        waiter.send(Client.encode((*read[:4], "BLOCK", 0, *read[4:])))
        wait_until("the index is empty", lambda: client.call("MEMORY", "USAGE", "s") < indexed - 20_000, 10)
        assert client.call("XPENDING", "s", "g")[0] == 1000
        client.call("XADD", "s", 1001, "f", "v")
        assert waiter.read() == [[b"s", [[b"1001-0", [b"f", b"v"], 0, 0]]]]


@pytest.mark.peer
def test_a_redis_replica_reaches_the_same_state(server):
    # The replica cuts its nodes elsewhere. It has its own times for consumers, and sees no duplicates.
    ignored = (b"radix-tree-keys", b"radix-tree-nodes", b"seen-time", b"active-time", b"iids-duplicates")
    source = server(SETTINGS)
    replica = server({"stream-idmp-maxsize": 4, "propagation-error-behavior": "panic"}, kind="redis8")
    replica.call("REPLICAOF", source.host, source.port)
    with source.client() as client, replica.client() as copy:
        wait_until("the replica is linked", lambda: info(copy)["master_link_status"] == "up")
        for seed in range(ROUNDS):
            client.pipeline([*random_commands(seed, 200), ("SET", "round", seed)])
            wait_until("the replica has it all", lambda seed=seed: copy.call("GET", "round") == b"%d" % seed)
            assert comparable(state(copy), ignored) == comparable(state(client), ignored), seed
