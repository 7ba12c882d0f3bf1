"""A loaded cluster is upgraded node by node from each earlier release. `make upgrade` builds those and runs this."""

import itertools
import json
import re
import subprocess
import time
from contextlib import nullcontext
from random import Random

import pytest
from atomicity.bank import Bank
from atomicity.load import Load, Workload
from atomicity.session import Session
from backups import Archive, kvorum
from cluster_settings import ENCODINGS, key_of_each_shard, set_all, shown, values, without_effect
from harness import ROOT, ReplyError, Violation, wait_until
from programs import released_program
from recording import Recorder, Terms, check_all, check_histories, two_engines
from upgrading import FENCE_LEVEL, level

RELEASES = re.search(r"^RELEASES := (.+)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1].split()
LIBRARY = "#!lua name=jobs\nredis.register_function('size', function(keys) return redis.call('llen', keys[1]) end)"
# Stores the order of a table with long keys, which depends on the level of the log entry.
ORDER_OF_PAIRS = """
local seen, order = {}, {}
for i = 1, 40 do seen[string.rep('x', 100) .. i .. string.rep('y', 100)] = i end
for _, i in pairs(seen) do order[#order + 1] = i end
return redis.call('rpush', KEYS[1], table.concat(order, ' '))"""
# In a database of their own, apart from the keys of the recorded clients.
VALUES = [
    command
    for n in range(40)
    for command in (
        ("SET", f"string:{n}", "v" * 100 * n, "EX", 86400),
        ("HSET", f"hash:{n}", *range(20 * n + 2)),
        ("RPUSH", f"list:{n}", *range(20 * n + 1)),
        ("SADD", f"set:{n}", *range(20 * n + 1)),
        ("ZADD", f"zset:{n}", *range(20 * n + 2)),
        ("XADD", f"stream:{n}", "*", "field", n),
    )
]
# Commands by the level that brought them.
COMMANDS = {
    5: [("JSON.SET", "document", "$", "[1]"), ("BF.ADD", "filter", "item")],
    6: [("FT.CREATE", "notes", "PREFIX", 1, "note:", "SCHEMA", "text", "TEXT")],
    7: [("CONFIG", "SET", "search-timeout", 6000)],
    8: [("CLUSTER", "UNSET", "stream-idmp-maxsize")],
}
# Settings that are changed through the release, and through the new build in the mixed cluster.
SET_BEFORE, SET_MIXED = ({name: ENCODINGS[name]} for name in ("zset-max-listpack-value", "hll-sparse-max-bytes"))
# The first level with JSON, Bloom filters, transactions across shards and backups.
TRANSACTIONS_LEVEL = 5
SEARCH_LEVEL = 6

pytestmark = pytest.mark.slow


class Documents(Workload):
    """Adds each number to several JSON documents and a Bloom filter in one transaction."""

    clients = 2

    def __init__(self, prefix):
        super().__init__(prefix)
        self.documents, self.filter = self.names("document", 4), f"{self.prefix}:filter"
        self.numbers, self.acknowledged = itertools.count(), []

    def prepare(self, session):
        for key in self.documents:
            session.call("JSON.SET", key, "$", "[]", "NX")

    def operations(self):
        return [self.add, self.check]

    def add(self, session):
        number = next(self.numbers)
        session.multi([*(["JSON.ARRAPPEND", key, "$", number] for key in self.documents), ["BF.ADD", self.filter, number]])
        self.acknowledged.append(number)

    def check(self, session, count=None):
        """Expects the first `count` acknowledged numbers, or all of them."""
        expected = self.acknowledged[:count]
        numbers, *others = map(json.loads, session.call("JSON.MGET", *self.documents, "."))
        if any(other != numbers for other in others) or len(set(numbers)) != len(numbers):
            raise Violation(f"a transaction was executed in part or twice: {[numbers, *others]}")
        if lost := set(expected) - set(numbers):
            raise Violation(f"the documents lack acknowledged numbers: {lost}")
        if numbers and not all(session.call("BF.MEXISTS", self.filter, *numbers)):
            raise Violation("the filter lacks a number that the documents have")


@pytest.fixture(params=RELEASES)
def released(request):
    return released_program(request.param)


def digests_of_values(node):
    with node.client() as client:
        client.call("SELECT", 1)
        return [client.call("DEBUG", "DIGEST-VALUE", key) for _, key, *_ in VALUES]


def index_products(node):
    node.call("FT.CREATE", "products", "PREFIX", 1, "product:", "SCHEMA", "price", "NUMERIC")
    for price in range(40):
        node.call("HSET", f"product:{price}", "price", price)


def check_search(node):
    query = ("FT.SEARCH", "products", "@price:[10 29]", "NOCONTENT", "SORTBY", "price", "LIMIT", 0, 40)
    found = wait_until("the index is built", lambda: node.call(*query))
    assert found == [20, *(b"product:%d" % price for price in range(10, 30))]


def newest_level(server, program):
    """A standalone server works at the newest level of its build."""
    node = server(start=False)
    node.program = program
    with node:
        return level(node)


def test_node_by_node(tmp_path, cluster, server, engine, released):
    old_level, new_level = newest_level(server, released), newest_level(server, None)
    has_transactions, has_search = old_level >= TRANSACTIONS_LEVEL, old_level >= SEARCH_LEVEL
    archive, bank, documents = Archive(tmp_path), Bank("upgrade"), Documents("upgrade")
    # For each mark, how many numbers were acknowledged before it.
    marks = {}
    settings = {"enable-debug-command": "yes", "config": two_engines(tmp_path, engine), "snapshot-log-bytes": "1mb"}
    if has_transactions:
        settings |= archive.settings
    made = cluster(shards=4, settings=settings, engine=engine, start=False)
    first, second, third = made.nodes
    for node in made.nodes:
        node.program = released
    made.start().wait_healthy()
    assert level(first) == old_level
    with first.client() as client:
        for command in [("SELECT", 1), *VALUES, ("FUNCTION", "LOAD", LIBRARY), ("ACL", "SETUSER", "app", "on", ">secret")]:
            client.call(*command)
    if has_search:
        index_products(first)
    set_all(first, SET_BEFORE)
    digests = digests_of_values(first)
    load = Load(made.nodes, [bank, documents], seed=1) if has_transactions else None

    def work():
        made.wait_healthy(lag=10_000)
        for node in made.nodes:
            wait_until("a script runs", lambda node=node: node.call("EVAL", ORDER_OF_PAIRS, 1, "orders"))
            node.call("BGREWRITEAOF")
            if has_search:
                check_search(node)
        time.sleep(1)
        if has_transactions:
            load.wait_for_successes(3)

    def mark(name):
        if has_transactions:
            marks[name] = len(documents.acknowledged)
            wait_until(f"the mark '{name}' is restorable", lambda: archive.mark(first, name))

    def restart(node, program):
        assert node.stop() == 0
        node.program = program
        node.start()
        work()

    def upgrade():
        work()
        mark("released")
        # Until the last node is upgraded, each can go back. Slots migrate between the two builds meanwhile.
        restart(first, None)
        restart(second, None)
        made.cli("shards", 5, "--node", first.address)
        if has_transactions:
            kvorum("backup", "now", "--node", second.address)
        restart(first, released)
        restart(first, None)
        set_all(first, SET_MIXED)
        assert not without_effect(third, SET_MIXED, key_of_each_shard(first))
        mark("mixed")
        assert [level(node) for node in made.nodes] == [old_level] * 3
        assert len(set(first.call("LRANGE", "orders", 0, -1))) == 1, "a new build ran an old level's script its own way"
        assert bool(first.call("MODULE", "LIST")) == has_transactions
        new_commands = [command for since in COMMANDS if since > old_level for command in COMMANDS[since]]
        for command in new_commands:
            with pytest.raises(ReplyError, match="feature level"):
                first.call(*command)
        if has_transactions:
            # After a rollback, the release has to read what the new build has archived.
            verify = [released, "backup", "verify", archive.url, "--replay", "--work-dir", archive.work_dir]
            subprocess.run(verify, check=True, timeout=300)
        restart(third, None)
        wait_until("the level rises", lambda: all(level(node) == new_level for node in made.nodes))
        work()
        for command in new_commands:
            assert first.call(*command)
        # A log with entries of both levels is replayed.
        second.kill()
        second.start()
        work()
        mark("upgraded")

    recorder = Recorder(made.nodes, seed=1, think_s=0.01, knows_time=True, expects_fence=old_level >= FENCE_LEVEL)
    terms = Terms(made.nodes)
    terms.start()
    recorder.start()
    try:
        with load or nullcontext():
            upgrade()
    finally:
        recorder.finish()
        terms.done.set()

    if has_transactions:
        load.finish()
        assert len(archive.list()["chains"]) == 1, "the archive has a gap"
    for name, count in marks.items():
        with server({"enable-debug-command": "yes"}, engine, start=False) as target:
            archive.restore(target, "--mark", name)
            session = Session([target], Random(1))
            bank.check(session)
            documents.check(session, count)
            assert digests_of_values(target) == digests, name
            if has_search:
                check_search(target)
    assert len(recorder.acknowledged) > 100, "there was no load"
    (histories := tmp_path / "histories").mkdir()
    check_all(made, recorder, terms, histories / "upgrade.jsonl")
    assert check_histories(histories) == 0
    for node in made.nodes:
        # DEBUG does not wait for a leader, and leaders may still be returning to their nodes.
        assert wait_until("the values can be read", lambda node=node: digests_of_values(node)) == digests
        assert node.call("FCALL", "size", 1, "orders") >= 24
        assert shown(node, changed := SET_BEFORE | SET_MIXED) == values(changed)
        assert not without_effect(node, changed, key_of_each_shard(node))
        assert node.call("AUTH", "app", "secret") == "OK"
        assert "panicked" not in node.log_path.read_text()
    wait_until("the cluster is healthy", lambda: made.status()["healthy"])

    assert third.stop() == 0
    third.program = released
    with pytest.raises(RuntimeError, match="feature level"):
        third.start()
