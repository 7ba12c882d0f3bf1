"""Indexes take more memory than in 0.6.0. An upgrade that would evict keys for them stops, and names the limit that it needs.

`corpus_memory.py` wrote the directories.
"""

import re

import pytest
from corpus import fixture
from corpus_cluster import nodes_in, unpack_nodes
from corpus_memory import LEVEL
from harness import info, wait_until

EVICTING = {"maxmemory-policy": "allkeys-lru"}
# Enough for the keys of the corpus "text", but not for their index.
TEXT_KEYS_BYTES = 15_000_000

pytestmark = pytest.mark.heavy


def field(node, name):
    with node.client() as client:
        return int(info(client)[name])


@pytest.fixture
def empty_bytes(server):
    with server(start=False) as node:
        return field(node, "used_memory")


@pytest.fixture
def released(tmp_path, server):
    """`released(variant, maxmemory)` returns a server on that corpus, not yet started, and its number of keys."""

    def make(variant, maxmemory):
        keys = unpack_nodes(fixture(LEVEL, f"memory-{variant}"), tmp_path)["keys"]
        return server(EVICTING | {"maxmemory": maxmemory}, directory=tmp_path / "data", start=False), keys

    return make


def needed_limit(node):
    """Expects the start to fail, and returns the limit that it names."""
    # The log of an earlier start must not pass for this one's.
    (node.directory / "server.log").unlink(missing_ok=True)
    with pytest.raises(RuntimeError, match="this upgrade would evict keys") as refusal:
        node.start()
    return re.search(r"Start with maxmemory (\d+mb)", str(refusal.value))[1]


def assert_all_indexed(node, keys):
    assert wait_until("the index is built", lambda: node.call("FT.SEARCH", "i", "*", "LIMIT", 0, 0)) == [keys]
    assert field(node, "evicted_keys") == 0


def test_the_check_is_repeated_until_it_has_passed(released, empty_bytes):
    node, keys = released("text", too_low := empty_bytes + TEXT_KEYS_BYTES)
    needed_limit(node)
    node.settings["maxmemory"] = needed_limit(node)
    assert_all_indexed(node.start(), keys)

    assert node.stop() == 0
    node.settings["maxmemory"] = too_low
    node.start()
    wait_until("the lower limit evicts", lambda: field(node, "evicted_keys") > 0)


def test_a_node_is_checked_after_the_others_have_upgraded(tmp_path, servers, empty_bytes):
    keys = unpack_nodes(fixture(LEVEL, "memory-cluster"), tmp_path)["keys"]
    with nodes_in(tmp_path / "data", LEVEL, EVICTING) as made:
        servers.extend(made.nodes)
        first, second, last = made.nodes
        first.launch()
        assert_all_indexed(second.start(), keys)
        last.settings["maxmemory"] = empty_bytes + TEXT_KEYS_BYTES
        needed_limit(last)
        last.settings["maxmemory"] = needed_limit(last)
        last.start()
        wait_until("the level rises", lambda: field(last, "feature_level") > LEVEL)
        for node in made.nodes:
            assert_all_indexed(node, keys)


def test_vectors_that_fit_are_upgraded(released, empty_bytes):
    node, keys = released("vectors", empty_bytes + 18_000_000)
    assert node.start().call("DBSIZE") == keys


def test_a_full_cache_with_a_negligible_index_is_upgraded(released):
    node, _ = released("cache", "40mb")
    node.start()
    wait_until("the limit evicts", lambda: field(node, "evicted_keys") > 0)
