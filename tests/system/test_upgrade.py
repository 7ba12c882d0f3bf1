"""Upgrades of a loaded cluster from the releases' own binaries. `make upgrade` builds those and runs this.

The last release is upgraded node by node. For an earlier one, all nodes are stopped.
"""

import itertools
import json
import re
import subprocess
from random import Random

import pytest
from atomicity.bank import Bank
from atomicity.load import Load, Workload
from atomicity.session import Session
from backups import Archive, kvorum
from cluster_settings import ENCODINGS, key_of_each_shard, set_all, shown, values, without_effect
from corpus import level_of, newest_level
from harness import ROOT, Violation, wait_until
from programs import released_program
from recording import Recorder, Terms, check_all, check_histories, two_engines

LAST_RELEASE = re.search(r"^RELEASES := .*?(\w+)$", (ROOT / "Makefile").read_text(), re.MULTILINE)[1]
# The commit of each earlier release, and the engine with which it is tested.
EARLIER = {"0.5.0": ("e482f425", "btree"), "0.6.0": ("99a7d003", "lsm"), "0.7.0": ("ef2a18c1", "hash")}
LIBRARY = "#!lua name=jobs\nredis.register_function('size', function(keys) return redis.call('llen', keys[1]) end)"
# Its write stays up to level 8, and is undone from level 9.
OVER_ITS_LIMIT = "redis.call('incr', KEYS[1]) while true do end"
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
# Settings that are changed through the release, and through the new build in the mixed cluster.
SET_BEFORE, SET_MIXED = ({name: ENCODINGS[name]} for name in ("zset-max-listpack-value", "hll-sparse-max-bytes"))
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


class Upgrade:
    """A release's cluster with data, a backup archive and a load, and the checks of all three."""

    def __init__(self, tmp_path, cluster, server, commit, engine):
        self.released, self.server, self.engine = released_program(commit), server, engine
        self.old_level, self.new_level = newest_level(self.released), newest_level()
        self.archive, self.bank, self.documents = Archive(tmp_path), Bank("upgrade"), Documents("upgrade")
        # For each mark, how many numbers were acknowledged before it.
        self.marks = {}
        settings = {"enable-debug-command": "yes", "config": two_engines(tmp_path, engine), "snapshot-log-bytes": "1mb"}
        self.cluster = cluster(shards=4, settings=settings | self.archive.settings, engine=engine, start=False)
        self.nodes = self.cluster.nodes
        for node in self.nodes:
            node.program = self.released
            node.start()
        self.released_cli("cluster", "create", "--nodes", ",".join(self.cluster.addresses()), "--shards", 4)
        self.cluster.wait_healthy()
        self.wait_for_level(self.old_level)
        self.fill(self.nodes[0])
        self.load = Load(self.nodes, [self.bank, self.documents], seed=1)

    def released_cli(self, *arguments):
        subprocess.run([self.released, *map(str, arguments)], check=True, timeout=300)

    def fill(self, node):
        with node.client() as client:
            for command in [("SELECT", 1), *VALUES, ("FUNCTION", "LOAD", LIBRARY), ("ACL", "SETUSER", "app", "on", ">secret")]:
                client.call(*command)
        if self.old_level >= SEARCH_LEVEL:
            index_products(node)
        set_all(node, SET_BEFORE)
        self.digests = digests_of_values(node)

    def wait_for_level(self, level):
        wait_until(f"the level is {level}", lambda: all(level_of(node) == level for node in self.nodes))

    def work(self):
        self.cluster.wait_healthy(lag=10_000)
        for node in self.nodes:
            wait_until("a script runs", lambda node=node: node.call("EVAL", "return redis.call('rpush', KEYS[1], 1)", 1, "jobs"))
            node.call("BGREWRITEAOF")
            if self.old_level >= SEARCH_LEVEL:
                check_search(node)
        self.load.wait_for_successes(3)

    def mark(self, name):
        self.marks[name] = len(self.documents.acknowledged)
        wait_until(f"the mark '{name}' is restorable", lambda: self.archive.mark(self.nodes[0], name))

    def restart(self, node, program):
        assert node.stop() == 0
        node.program = program
        node.start()
        self.work()

    def check(self):
        """Checks the nodes and each mark, once the load has ended."""
        self.load.finish()
        assert len(self.archive.list()["chains"]) == 1, "the archive has a gap"
        for name, count in self.marks.items():
            with self.server({"enable-debug-command": "yes"}, self.engine, start=False) as target:
                self.archive.restore(target, "--mark", name)
                self.check_data(target, count)
        for node in self.nodes:
            self.check_data(node)
            assert wait_until("the function runs", lambda node=node: node.call("FCALL", "size", 1, "jobs"))
            assert node.call("AUTH", "app", "secret") == "OK"
            assert "panicked" not in node.log_path.read_text()
        self.cluster.check_replicas()
        wait_until("the cluster is healthy", lambda: self.cluster.status()["healthy"])

    def check_settings(self, changed):
        for node in self.nodes:
            assert shown(node, changed) == values(changed)
            assert not without_effect(node, changed, key_of_each_shard(node))

    def check_data(self, node, count=None):
        session = Session([node], Random(1))
        self.bank.check(session)
        self.documents.check(session, count)
        # DEBUG does not wait for a leader, and leaders may still be returning to their nodes.
        assert wait_until("the values can be read", lambda: digests_of_values(node)) == self.digests
        if self.old_level >= SEARCH_LEVEL:
            check_search(node)

    def check_release_is_locked_out(self):
        node = self.nodes[-1]
        assert node.stop() == 0
        node.program = self.released
        with pytest.raises(RuntimeError, match="feature level"):
            node.start()


@pytest.fixture(params=EARLIER)
def earlier(request, tmp_path, cluster, server):
    return Upgrade(tmp_path, cluster, server, *EARLIER[request.param])


def keeps_the_write_of_an_aborted_script(node):
    node.call("CONFIG", "SET", "script-max-steps", 1_000_000)
    with node.client() as client:
        _, aborted, kept = client.pipeline([("DEL", "aborted"), ("EVAL", OVER_ITS_LIMIT, 1, "aborted"), ("EXISTS", "aborted")])
    assert "script-max-steps" in str(aborted)
    return bool(kept)


def test_node_by_node(tmp_path, cluster, server, engine):
    upgrade = Upgrade(tmp_path, cluster, server, LAST_RELEASE, engine)
    made, archive = upgrade.cluster, upgrade.archive
    first, second, third = made.nodes

    def roll():
        upgrade.work()
        upgrade.mark("released")
        # Until the last node is upgraded, each can go back. Slots migrate between the two builds meanwhile.
        upgrade.restart(first, None)
        upgrade.restart(second, None)
        made.cli("shards", 5, "--node", first.address)
        kvorum("backup", "now", "--node", second.address)
        upgrade.restart(first, upgrade.released)
        upgrade.restart(first, None)
        set_all(first, SET_MIXED)
        assert not without_effect(third, SET_MIXED, key_of_each_shard(first))
        upgrade.mark("mixed")
        assert [level_of(node) for node in made.nodes] == [upgrade.old_level] * 3
        assert keeps_the_write_of_an_aborted_script(first), "a new build ran an old level's script its own way"
        # After a rollback, the release has to read what the new build has archived.
        upgrade.released_cli("backup", "verify", archive.url, "--replay", "--work-dir", archive.work_dir)
        upgrade.restart(third, None)
        upgrade.wait_for_level(upgrade.new_level)
        upgrade.work()
        assert not keeps_the_write_of_an_aborted_script(first)
        # A log with entries of both levels is replayed.
        second.kill()
        second.start()
        upgrade.work()
        upgrade.mark("upgraded")

    recorder = Recorder(made.nodes, seed=1, think_s=0.01, knows_time=True)
    terms = Terms(made.nodes)
    terms.start()
    recorder.start()
    try:
        with upgrade.load:
            roll()
    finally:
        recorder.finish()
        terms.done.set()

    upgrade.check()
    upgrade.check_settings(SET_BEFORE | SET_MIXED)
    assert len(recorder.acknowledged) > 100, "there was no load"
    (histories := tmp_path / "histories").mkdir()
    check_all(made, recorder, terms, histories / "upgrade.jsonl")
    assert check_histories(histories) == 0
    upgrade.check_release_is_locked_out()


def test_all_nodes_together(earlier):
    with earlier.load:
        earlier.work()
        earlier.mark("released")
        earlier.work()
        for node in earlier.nodes:
            assert node.stop() == 0
        for node in earlier.nodes:
            node.program = None
            node.launch()
        earlier.wait_for_level(earlier.new_level)
        earlier.work()
        earlier.mark("upgraded")
    earlier.check()
    earlier.check_settings(SET_BEFORE)
    earlier.check_release_is_locked_out()


def test_a_mixed_cluster_is_refused(earlier):
    node = earlier.nodes[-1]
    with earlier.load:
        earlier.work()
        assert node.stop() == 0
        version = (node.directory / "VERSION").read_text()
        node.log_path.unlink()
        node.program = None
        node.launch()
        assert node.process.wait(120) != 0
        assert "stop all nodes" in node.log_tail()
        assert (node.directory / "VERSION").read_text() == version

        node.program = earlier.released
        node.start()
        earlier.work()
        earlier.mark("refused")
    assert [level_of(node) for node in earlier.nodes] == [earlier.old_level] * 3
    earlier.check()
