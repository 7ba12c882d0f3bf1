"""On the disk engines, no command exhausts the memory, although one value is larger than the memory limit."""

import contextlib
import hashlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import wait_until
from test_large_collections import DISK_ENGINES, fill, load_into, seeing_limit

LIMIT_MB = 80
# The replies in a logged script may take `script-max-memory` plus 16 MiB, however little memory is free.
SCRIPT_REPLY_MB = 20
# A start reads each segment of the log whole.
SETTINGS = {"enable-debug-command": "yes", "log-segment-bytes": "2mb", "script-max-memory": "4mb", "shards": 1}
ELEMENTS, ELEMENT_BYTES = 4400, 20_000
LAST_BIT = ((LIMIT_MB + 32) << 23) - 1
HUGE = 4_000_000_000_000
ADD = {
    "list": lambda key, number, item: ("RPUSH", key, item),
    "set": lambda key, number, item: ("SADD", key, item),
    "sorted-set": lambda key, number, item: ("GEOADD", key, number / ELEMENTS, 0, item),
    "hash": lambda key, number, item: ("HSET", key, number, item),
    "stream": lambda key, number, item: ("XADD", key, f"{number + 1}-0", "field", item),
}
LENGTH = {"string": "STRLEN", "list": "LLEN", "set": "SCARD", "sorted-set": "ZCARD", "hash": "HLEN", "stream": "XLEN"}
# By the name of an argument, the words that make a command cover a whole value. Any other number is huge.
WIDEST = {
    ("numkeys", "numfields", "numids"): [1],
    ("start",): [0, "-"],
    ("stop", "end"): [-1, "+"],
    ("min",): ["-inf", "-", 0],
    ("max",): ["+inf", "+", -1],
    ("cursor", "offset", "longitude", "latitude", "threshold", "min-idle-time"): [0],
    ("id", "ID"): [">", 0],
    ("timeout", "milliseconds", "db", "destination-db"): [1],
    ("destination", "destkey", "newkey", "dst"): ["other"],
}


class Limited:
    """A server that sees a memory limit. Nothing enforces the limit, so `check` compares it with the highest use."""

    def __init__(self, server, tmp_path, engine, directory=None, has_conditions=False, **settings):
        self.node = server(SETTINGS | settings, engine, prefix=seeing_limit(tmp_path, LIMIT_MB), directory=directory, start=False)
        if has_conditions:
            # With faster syncs, the client's own thread would sync, and a hung disk would block it.
            self.node.impose(sync_ms=1)
        self.start()

    def start(self):
        self.peak_bytes = 0
        self.node.launch()
        threading.Thread(target=self.sample, args=(self.node.process,), daemon=True).start()
        wait_until("the server has replayed its log", lambda: self.node.call("EXISTS", "absent") == 0, within_s=300)
        self.client = self.node.client(300)
        self.check("the start")

    def sample(self, process):
        while process.poll() is None:
            with contextlib.suppress(OSError, StopIteration):
                self.peak_bytes = max(self.peak_bytes, self.node.resident_bytes("RssAnon"))
            time.sleep(0.003)

    def check(self, what):
        assert self.peak_bytes < (LIMIT_MB + SCRIPT_REPLY_MB) << 20, what

    def send(self, *requests):
        """The reply to the last request, which may be an error."""
        reply = self.client.pipeline(requests)[-1]
        self.check(requests)
        return reply

    def restart(self):
        self.node.kill()
        self.start()

    def fill(self, kind, key, elements=ELEMENTS, element_bytes=ELEMENT_BYTES):
        if kind == "string":
            self.send(("SETBIT", key, LAST_BIT, 1))
            return
        for first in range(0, elements, 20):
            self.client.pipeline([ADD[kind](key, it, (b"%d" % it).ljust(element_bytes)) for it in range(first, first + 20)])
        if kind == "stream":
            self.client.call("XGROUP", "CREATE", key, "word", 0)
        # The buffers of a burst of writes, and of its replay, depend on the disk's speed. So both are left out.
        self.client.call("DEBUG", "LOADAOF")
        self.node.stop()
        self.start()


def fields(flat):
    return {name.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


def forms(argument, style):
    """The ways to write an argument of COMMAND DOCS. `style` chooses among the words of `WIDEST`."""
    argument = fields(argument)
    kind, name = argument["type"].decode(), argument["name"].decode()
    if kind == "oneof":
        ways = [way for part in argument["arguments"] for way in forms(part, style)]
    elif kind == "block":
        ways = sequences(argument["arguments"], style)
    elif kind == "pure-token":
        ways = [[]]
    else:
        usual = {"key": "large", "string": "word", "pattern": "*"}.get(kind, HUGE)
        words = next((words for names, words in WIDEST.items() if name in names), [usual])
        ways = [[words[style % len(words)]]]
    ways = [[argument["token"].decode(), *way] for way in ways] if "token" in argument else ways
    return [[], *ways] if "optional" in argument.get("flags", []) else ways


def sequences(arguments, style):
    """The shortest way to write the arguments, and those that differ from it in one of them."""
    each = [forms(argument, style) for argument in arguments]
    shortest = [ways[0] for ways in each]
    changed = [[*shortest[:at], way, *shortest[at + 1 :]] for at, ways in enumerate(each) for way in ways[1:]]
    return [list(itertools.chain(*parts)) for parts in [shortest, *changed]]


def requests_of_the_table(node, groups):
    """Requests that name the key `large`, for each command and subcommand of these groups, or of all."""
    requests = {}
    for name, docs in sorted(fields(node.call("COMMAND", "DOCS")).items()):
        docs = fields(docs)
        if name != "migrate" and (groups is None or docs["group"].decode() in groups):
            subcommands = {name: fields(docs) for name, docs in fields(docs.get("subcommands", [])).items()}
            for (words, entry), style in itertools.product((subcommands or {name: docs}).items(), range(3)):
                requests |= {(*words.split("|"), *args): None for args in sequences(entry.get("arguments", []), style)}
    return [request for request in requests if "large" in request]


def in_logged_script(request):
    return ("EVAL", f"redis.call('DEL', KEYS[2]) redis.call({', '.join(repr(str(it)) for it in request)})", 2, "large", "other")


def kinds_on_engines():
    """The engines share the code of the commands, so CI runs each kind of collection on only one of them."""
    for kind, engine in itertools.product(LENGTH, ("lsm", "btree")):
        is_in_ci = kind == "string" or (engine == "lsm") == (kind == "hash")
        yield pytest.param(kind, engine, marks=[] if is_in_ci else [pytest.mark.slow])


@pytest.mark.heavy
@pytest.mark.parametrize(("kind", "engine"), list(kinds_on_engines()))
def test_every_command_fits_and_the_server_restarts(server, tmp_path, engine, kind):
    limited = Limited(server, tmp_path, engine)
    limited.fill(kind, "large")
    length = limited.send((LENGTH[kind], "large"))
    can_be_copied = limited.send(("COPY", "large", "original")) == 1
    assert can_be_copied == (kind != "stream")
    groups = None if kind == "string" else {kind, "generic", "server", "geo"}
    requests, refused = requests_of_the_table(limited.node, groups), set()
    if not can_be_copied:
        # These treat all collections alike, and refilling the stream after each is slow.
        requests = [it for it in requests if it[0] not in ("del", "unlink", "move", "rename", "renamenx")]
    for request in requests:
        for sent in (request, in_logged_script(request)):
            if str(limited.send(sent)).startswith("OOM"):
                refused.add(request[0])
            if limited.send(("DEL", "other"), ("PERSIST", "large"), (LENGTH[kind], "large")) in range(length - 100, length + 100):
                continue
            limited.send(("SELECT", 1), ("FLUSHDB",), ("SELECT", 0), ("DEL", "large"))
            if can_be_copied:
                assert limited.send(("COPY", "original", "large")) == 1
            else:
                limited.restart()
                limited.fill(kind, "large")
    whole_reads = {"string": "get", "list": "lrange", "set": "smembers", "sorted-set": "zrange", "hash": "hgetall", "stream": "xrange"}
    assert {"dump", whole_reads[kind]} <= refused
    length = limited.send(("DEL", "original"), (LENGTH[kind], "large"))
    limited.restart()
    assert limited.send((LENGTH[kind], "large")) == length
    assert len(limited.send(("DEBUG", "DIGEST"))) == 40
    assert limited.send(("SAVE",)) == "OK"
    assert "serializedlength" in limited.send(("DEBUG", "OBJECT", "large"))


@pytest.mark.heavy
@DISK_ENGINES
def test_a_write_of_a_long_string_is_refused_on_every_path(server, tmp_path, engine):
    config = tmp_path / "two.toml"
    config.write_text('[[keyspace]]\nname = "memory"\nprefix = "memory:"\nengine = "hash"\n')
    limited = Limited(server, tmp_path, engine, shards=4, config=config, **{"script-max-steps": 10**10})
    limited.fill("string", "large")
    others = [("SET", f"key:{it}", 1) for it in range(8)]
    for requests in [
        [("GETDEL", "large")],
        [("SET", "large", 1, "GET")],
        [("RENAME", "large", "memory:{large}")],
        [("MULTI",), ("SETBIT", "new", LAST_BIT, 1), ("BITOP", "NOT", "{new}not", "new"), ("EXEC",)],
        [("MULTI",), *others, ("GETDEL", "large"), ("EXEC",)],
        [("MULTI",), *others, ("BITOP", "NOT", "{large}not", "large"), ("EXEC",)],
        [("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('GETDEL', KEYS[2])", 2, "key:0", "large")],
        [("EVAL", "redis.call('BITOP', 'NOT', '{large}not', 'large')", 0)],
        [("EVAL", "redis.call('BITOP', 'NOT', KEYS[1], 'large')", 1, "{large}not")],
        [("EVAL", f"redis.call('SETBIT', KEYS[1], {LAST_BIT}, 1) redis.call('BITOP', 'NOT', KEYS[1], KEYS[1])", 1, "new")],
    ]:
        assert "free memory" in str(limited.send(*requests)), requests
    limited.restart()
    assert (limited.send(("DBSIZE",)), limited.send(("BITPOS", "large", 1))) == (1, LAST_BIT)


@pytest.mark.heavy
@DISK_ENGINES
def test_a_write_is_refused_however_it_reaches_its_values(server, tmp_path, engine):
    limited = Limited(server, tmp_path, engine, **{"script-max-steps": 10**10})
    limited.fill("string", "large")
    medium, copies = ("SETBIT", "medium", 8 << 20, 1), [f"copy:{it}" for it in range(150)]
    negations = [("BITOP", "NOT", copy, "medium") for copy in copies]
    assert "free memory" in str(limited.send(("MULTI",), medium, *negations, ("EXEC",)))
    limited.send(medium)
    for requests in [
        [("MULTI",), *negations, ("EXEC",)],
        [("EVAL", "for at = 2, #KEYS do redis.call('BITOP', 'NOT', KEYS[at], KEYS[1]) end", 151, "medium", *copies)],
        [("EVAL", "redis.call('DBSIZE') redis.call('BITOP', 'NOT', KEYS[2], KEYS[1])", 2, "large", "not")],
        [("EVAL", "redis.call(ARGV[1] and 'BITOP' or 'PING', 'NOT', KEYS[2], KEYS[1])", 2, "large", "not", "yes")],
        [("SELECT", 1), ("MULTI",), ("SWAPDB", 0, 1), ("BITOP", "NOT", "not", "large"), ("EXEC",)],
        [("EVAL", f"redis.call('FLUSHALL') redis.call('SETBIT', 'a', {LAST_BIT}, 1) redis.call('BITOP', 'NOT', 'b', 'a')", 0)],
    ]:
        assert "free memory" in str(limited.send(*requests)), requests
    limited.restart()
    assert (limited.send(("DBSIZE",)), limited.send(("BITPOS", "large", 1))) == (2, LAST_BIT)


@pytest.mark.heavy
@DISK_ENGINES
def test_a_transaction_across_shards_copies_only_what_fits(server, tmp_path, engine):
    limited, keys = Limited(server, tmp_path, engine, shards=4), [f"{{a}}{it}" for it in range(40)]
    limited.send(*[("SETBIT", key, 3 << 23, 1) for key in keys])
    for request in [("BITOP", "OR", "b", *keys), ("PFCOUNT", "b", *keys)]:
        assert "an eighth of the memory" in str(limited.send(request))


@pytest.mark.heavy
def test_a_blocked_pop_takes_only_what_fits(server, tmp_path):
    limited = Limited(server, tmp_path, "lsm")
    limited.fill("list", "large")
    with limited.node.client(120) as popper:
        for source, is_refused in [("large", True), ("small", False)]:
            popper.send(popper.encode(("BLMPOP", 0, 1, f"{source}-queue", "LEFT", "COUNT", 10**6)))
            wait_until("it is blocked", lambda: b"blocked_clients:1" in limited.node.call("INFO", "clients"))
            limited.send(("RPUSH", "small", 1), ("RENAME", source, f"{source}-queue"))
            reply = popper.read()
            assert "free memory" in str(reply) if is_refused else reply == [b"small-queue", [b"1", b"1"]]
    assert limited.send(("LLEN", "large-queue")) == ELEMENTS


@pytest.mark.heavy
@DISK_ENGINES
@pytest.mark.parametrize(
    ("kind", "pops"),
    [
        ("list", ["LPOP large {}", "RPOP large {}", "LMPOP 1 large LEFT COUNT {}", "BLMPOP 0 1 large LEFT COUNT {}"]),
        ("set", ["SPOP large {}"]),
        ("sorted-set", ["ZPOPMIN large {}", "BZMPOP 0 1 large MAX COUNT {}"]),
        ("stream", [f"XREADGROUP GROUP word reader COUNT {{}} {it} STREAMS large >" for it in ("", "BLOCK 0")]),
    ],
    ids=["list", "set", "sorted-set", "stream"],
)
def test_a_pop_of_a_few_long_elements_takes_only_what_fits(server, tmp_path, engine, kind, pops):
    limited = Limited(server, tmp_path, engine)
    limited.fill(kind, "large", elements=300, element_bytes=200_000)
    for pop in pops:
        assert "free memory" in str(limited.send(pop.format(300).split())), pop
    assert limited.send((LENGTH[kind], "large")) == 300
    for pop in pops:
        assert isinstance(limited.send(pop.format(2).split()), list), pop


@pytest.mark.heavy
@DISK_ENGINES
def test_the_writes_of_many_clients_fit_together(server, tmp_path, engine):
    limited, value_bytes = Limited(server, tmp_path, engine, has_conditions=True), 1 << 20
    node = limited.node
    limited.send(("SETBIT", "medium", value_bytes * 8 - 1, 1))
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.client(300)) for _ in range(2 * LIMIT_MB)]
        # Without commits, all the writes gather for one entry.
        node.impose(is_disk_hung=True)
        for number, client in enumerate(clients):
            client.send(client.encode(("BITOP", "NOT", f"copy:{number}", "medium")))
        wait_until("the requests are read", lambda: node.call("CLIENT", "LIST").count(b" cmd=bitop ") == len(clients))
        node.impose(is_disk_hung=False)
        assert [client.read() for client in clients] == [value_bytes] * len(clients)
    limited.check("the writes")


@pytest.mark.heavy
def test_a_write_that_enlarges_and_pops_does_not_deadlock_with_a_trial(server, tmp_path):
    limited = Limited(server, tmp_path, "lsm")
    limited.send(("SETBIT", "medium", 12 << 20, 1), ("RPUSH", "queue", *[b"x" * 2000] * 400))

    def repeat(requests):
        with limited.node.client(120) as client:
            return [client.pipeline(requests(number)) for number in range(100)]

    with ThreadPoolExecutor() as pool:
        tried = pool.submit(repeat, lambda _: [("BITOP", "NOT", "not", "medium")])
        enlarging = pool.submit(repeat, lambda it: [("LPOP", "queue", 4), ("SETBIT", f"new:{it}", LAST_BIT, 1)])
        assert tried.result() == [[(12 << 17) + 1]] * 100
        assert enlarging.result() == [[[b"x" * 2000] * 4, 0]] * 100


@pytest.mark.heavy
@pytest.mark.parametrize("rewind", ["XGROUP SETID queue word 0", "RENAME large queue"])
def test_a_blocked_group_read_takes_only_what_fits(server, tmp_path, rewind):
    limited = Limited(server, tmp_path, "lsm")
    limited.fill("stream", "large", elements=300, element_bytes=200_000)
    limited.fill("stream", "queue", elements=300, element_bytes=200_000)
    limited.send(("XGROUP", "SETID", "queue", "word", "$"))
    with limited.node.client(120) as reader:
        reader.send(reader.encode(("XREADGROUP", "GROUP", "word", "reader", "BLOCK", 0, "STREAMS", "queue", ">")))
        wait_until("it is blocked", lambda: b"blocked_clients:1" in limited.node.call("INFO", "clients"))
        assert limited.send(rewind.split()) == "OK"
        assert "free memory" in str(reader.read())
    assert limited.send(("XPENDING", "queue", "word"))[0] == 0


def test_a_blocked_pop_of_many_keeps_its_turn(server):
    node = server(SETTINGS, "lsm")
    with node.client() as popper, node.client() as pusher:
        popper.send(popper.encode(("BLMPOP", 0, 1, "queue", "LEFT", "COUNT", 5000)))
        wait_until("it is blocked", lambda: b"blocked_clients:1" in node.call("INFO", "clients"))
        assert pusher.pipeline([("RPUSH", "queue", 1), ("LPOP", "queue")]) == [1, None]
        assert popper.read() == [b"queue", [b"1"]]


def test_a_script_on_keys_in_memory_is_not_refused(server, tmp_path):
    config = tmp_path / "two.toml"
    config.write_text('[[keyspace]]\nname = "memory"\nprefix = "memory:"\nengine = "hash"\n')
    limited = Limited(server, tmp_path, "lsm", config=config, **{"script-max-steps": 10**10})
    limited.send(("SET", "memory:a", 1))
    script = f"""if redis.call('EXISTS', 'memory:a') == 1 then return 'kept' end
        redis.call('SETBIT', 'memory:a', {LAST_BIT}, 1) redis.call('BITOP', 'NOT', 'memory:a', 'memory:a')"""
    assert [limited.send(("EVAL", script, *keys)) for keys in [(0,), (1, "memory:a")]] == [b"kept"] * 2


def test_a_script_that_is_killed_in_its_trial_does_not_run(cluster):
    settings = {"script-max-steps": 10**12, "busy-reply-threshold": 100}
    [node] = cluster(nodes=1, shards=1, replicas=1, settings=settings, engine="lsm").nodes
    with node.client(60) as client:
        client.send(client.encode(("EVAL", "redis.call('GETDEL', 'undeclared') while true do end", 0)))
        wait_until("the script is killed", lambda: node.call("SCRIPT", "KILL"))
        assert "killed" in str(client.read())


@pytest.mark.heavy
@DISK_ENGINES
@pytest.mark.parametrize("enlargement", [("SETBIT", "new", LAST_BIT, 1), ("RENAME", "large", "new")], ids=lambda it: it[0])
def test_a_write_is_judged_by_what_a_write_in_flight_leaves(server, tmp_path, engine, enlargement):
    limited = Limited(server, tmp_path, engine, has_conditions=True)
    limited.fill("string", "large")
    node, requests = limited.node, [enlargement, ("BITOP", "NOT", "not", "new")]
    with node.client(120) as first, node.client(120) as second:
        node.impose(is_disk_hung=True)
        for client, request in zip((first, second), requests, strict=True):
            client.send(client.encode(request))
            wait_until("the request is read", lambda it=request: f" cmd={it[0].lower()} ".encode() in node.call("CLIENT", "LIST"))
        node.impose(is_disk_hung=False)
        assert first.read() in (0, "OK")
        # BITOP finds no key if it has overtaken the first write.
        assert (reply := second.read()) == 0 or "free memory" in str(reply)
    limited.check(requests)


@pytest.mark.heavy
@DISK_ENGINES
def test_a_log_that_was_written_with_more_memory_is_replayed(server, tmp_path, engine):
    node = server(SETTINGS | {"max-feature-level": 8, "appendfsync": "always"}, engine)
    writes = ["GETDEL", "GETEX PERSIST", "GETSET 1", "SET 1 GET", "INCR", "INCRBYFLOAT 1", "PFADD a", "COPY copy", "DELEX IFDNE " + "0" * 16]
    with node.client(120) as client:
        for name, *args in map(str.split, writes):
            client.pipeline([("SETBIT", name, LAST_BIT, 1), (name, name, *args)])
    digest = node.call("DEBUG", "DIGEST", timeout_s=120)
    node.kill()
    limited = Limited(server, tmp_path, engine, directory=node.directory)
    assert limited.send(("DEBUG", "DIGEST")) == digest


@pytest.mark.heavy
@DISK_ENGINES
@pytest.mark.parametrize("compression", ["yes", "no"])
def test_a_long_string_is_saved_and_digested_exactly(server, tmp_path, engine, compression):
    node, model = server(SETTINGS | {"rdbcompression": compression}, engine), server(SETTINGS)
    noise = hashlib.shake_128(b"noise").digest(5 << 20)
    for it in (node, model):
        it.call("SET", "noise", noise, "PXAT", HUGE)
        it.call("SETRANGE", "sparse", 6 << 20, noise[:600_000])
        it.call("SETRANGE", "sparse", 9 << 20, "end")
    reads = [("DEBUG", "DIGEST"), ("DIGEST", "sparse"), ("GETRANGE", "sparse", 5, -2), ("GET", "noise")]
    assert all(node.call(*read) == model.call(*read) for read in reads)
    assert node.call("SAVE", timeout_s=120) == "OK"
    assert ((node.directory / "dump.rdb").stat().st_size < 7 << 20) == (compression == "yes")
    for kind in ("kvorum", "redis8"):
        loaded = load_into(server, tmp_path, node, kind)
        assert all(loaded.call(*read) == model.call(*read) for read in [*reads[2:], ("PEXPIRETIME", "noise")])


@pytest.mark.heavy
@DISK_ENGINES
def test_a_large_copy_is_exact_and_independent(server, engine):
    node, model, kinds = server(SETTINGS, engine), server(SETTINGS), ["list", "set", "zset", "hash", "string"]
    for it in (node, model):
        for kind in kinds[:-1]:
            fill(it, kind, 6)
        it.call("SETRANGE", "string", 6 << 20, "end")
        it.call("PEXPIREAT", "set", HUGE)
        it.call("SET", "list-copy", "replaced")
        for kind in kinds:
            assert it.call("COPY", kind, f"{kind}-copy", "REPLACE") == 1
        for command in ["LPOP list-copy", "DEL set", "ZPOPMIN zset-copy", "HDEL hash 5", "SETRANGE string-copy 7 x"]:
            it.call(*command.split())
    assert node.call("DEBUG", "DIGEST") == model.call("DEBUG", "DIGEST")
    node.kill()
    node.start()
    assert node.call("DEBUG", "DIGEST") == model.call("DEBUG", "DIGEST")
