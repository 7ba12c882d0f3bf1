"""Indexes take more memory than in 0.6.0. An upgrade that would evict keys for them stops, and names the limit that it needs."""

import random
import re
import struct

import pytest
from harness import info, wait_until

# The check must last long enough for the leader to try to raise the level.
DOCUMENTS = 12_000
OLD = {"max-feature-level": 6, "maxmemory-policy": "allkeys-lru"}


def field(node, name):
    with node.client() as client:
        return int(info(client)[name])


def fill(node):
    """The keys take about 4 MB, and their index more than 30 MB."""
    node.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "NOSTEM")
    with node.client() as client:
        client.pipeline([("HSET", f"d{n}", "t", " ".join(f"{40 * n + it:x}" for it in range(40))) for n in range(DOCUMENTS)])
    assert node.call("FT.SEARCH", "i", "*", "LIMIT", 0, 0) == [DOCUMENTS]


def upgrade(node, is_from_release=True, **settings):
    """This build at level 6 stands in for 0.6.0, which would have rewritten the lock file and nothing else of the check."""
    node.stop()
    if is_from_release:
        for lock in node.directory.rglob("VERSION"):
            lock.with_name("LOCK").touch()
    node.settings.pop("max-feature-level", None)
    node.settings |= settings
    node.start()


@pytest.mark.heavy
@pytest.mark.parametrize("nodes", [1, 3])
def test_an_upgrade_that_would_evict_stops_and_names_the_limit(server, cluster, nodes):
    *others, last = [server(OLD)] if nodes == 1 else cluster(settings=OLD).nodes
    without_index = field(last, "used_memory") + 15_000_000
    fill(last)
    for node in others:
        upgrade(node)
    with pytest.raises(RuntimeError, match="this upgrade would evict keys") as refusal:
        upgrade(last, maxmemory=without_index)
    assert [it.read_text().strip() for node in (*others, last) for it in node.directory.rglob("VERSION")] == ["6"] * nodes
    assert all(field(node, "feature_level") == 6 for node in others)

    upgrade(last, maxmemory=re.search(r"Start with maxmemory (\d+mb)", str(refusal.value))[1])
    wait_until("the level rises", lambda: field(last, "feature_level") > 6)
    assert last.call("FT.SEARCH", "i", "*", "LIMIT", 0, 0) == [DOCUMENTS]
    assert field(last, "evicted_keys") == 0


@pytest.mark.heavy
def test_a_server_that_is_held_back_is_checked_only_once(server):
    node = server(OLD)
    without_index = field(node, "used_memory") + 15_000_000
    fill(node)
    upgrade(node, maxmemory="1gb", **OLD)
    upgrade(node, is_from_release=False, **OLD)
    upgrade(node, is_from_release=False, maxmemory=without_index, **OLD)
    wait_until("the lower limit evicts", lambda: field(node, "evicted_keys") > 0)


@pytest.mark.heavy
def test_data_that_this_build_has_written_is_not_checked(server):
    node = server(OLD)
    without_index = field(node, "used_memory") + 15_000_000
    fill(node)
    upgrade(node, is_from_release=False, maxmemory=without_index, **OLD)
    wait_until("the lower limit evicts", lambda: field(node, "evicted_keys") > 0)


@pytest.mark.heavy
def test_vectors_that_fit_are_upgraded(server):
    node, draw = server(OLD), random.Random(1)
    empty = field(node, "used_memory")
    schema = ("v", "VECTOR", "HNSW", 8, "TYPE", "FLOAT32", "DIM", 8, "DISTANCE_METRIC", "L2", "EF_CONSTRUCTION", 20)
    node.call("FT.CREATE", "i", "SCHEMA", *schema)
    with node.client() as client:
        client.pipeline([("HSET", n, "v", struct.pack("8f", *(draw.random() for _ in range(8)))) for n in range(30_000)])
    # The keys and their index take about 13 MB.
    upgrade(node, maxmemory=empty + 18_000_000)
    assert field(node, "feature_level") > 6 and node.call("DBSIZE") == 30_000


def test_a_full_cache_with_a_negligible_index_is_upgraded(server):
    node = server(OLD | {"maxmemory": "40mb"})
    node.call("FT.CREATE", "i", "PREFIX", 1, "none:", "SCHEMA", "t", "TEXT")
    with node.client() as client:
        for batch in range(50):
            client.pipeline([("SET", f"{batch}:{n}", "x" * 4000) for n in range(250)])
    assert field(node, "evicted_keys") > 0
    upgrade(node)
    assert field(node, "feature_level") > 6
