"""Writes the corpora "memory-…" of 0.6.0, whose search indexes take more memory in later releases.

    KVORUM_BIN=path/to/0.6.0 python3 tests/system/corpus_memory.py [VARIANT…]

Scripts make the keys, and no snapshot is taken, so that many megabytes of data need only a short log.
"""

import sys
import tempfile
from pathlib import Path

# Comes first, because it extends the search path.
from corpus import new_fixture, newest_level, pack  # isort: skip
from corpus_cluster import SETTINGS, form, nodes_in
from harness import Server

LEVEL = 6
KEYS_PER_SCRIPT = 100
WORDS = """local words = {} for i = 1, 40 do words[i] = ('%x'):format(40 * n + i) end
    redis.call('hset', key, 't', table.concat(words, ' '))"""
VECTOR = """local parts = {} for i = 1, 8 do parts[i] = struct.pack('<f', math.random()) end
    redis.call('hset', key, 'v', table.concat(parts))"""
# The definition of the index, the number of keys, and the script that writes key number `n`.
DATA = {
    # The keys take about 4 MB, and their index more than 30 MB.
    "text": ("SCHEMA t TEXT NOSTEM", 12_000, WORDS),
    # The keys and their index take about 13 MB.
    "vectors": ("SCHEMA v VECTOR HNSW 8 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2 EF_CONSTRUCTION 20", 30_000, VECTOR),
    # The keys take 50 MB, and their index is empty.
    "cache": ("PREFIX 1 none: SCHEMA t TEXT", 12_500, "redis.call('set', key, ('x'):rep(4000))"),
}


def fill(node, variant):
    definition, count, write = DATA[variant]
    node.call("FT.CREATE", "i", *definition.split())
    script = f"for n = ARGV[1], ARGV[1] + {KEYS_PER_SCRIPT - 1} do local key = KEYS[1] .. n {write} end"
    for first in range(0, count, KEYS_PER_SCRIPT):
        node.call("EVAL", script, 1, f"{{{first}}}", first)
    assert (found := node.call("DBSIZE")) == count, found
    return {"keys": count}


def main():
    assert newest_level() == LEVEL
    for variant in sys.argv[1:] or (*DATA, "cluster"):
        path = new_fixture(LEVEL, f"memory-{variant}")
        with tempfile.TemporaryDirectory(prefix="kvorum-corpus-") as work:
            written = Path(work) / "written"
            if variant == "cluster":
                with nodes_in(written, LEVEL, SETTINGS) as made:
                    made.nodes[0].call("DEL", *form(made, LEVEL))
                    expected = fill(made.nodes[0], "text")
                    made.check_replicas(120)
            else:
                with Server("kvorum", written, SETTINGS) as server:
                    expected = fill(server, variant)
            pack(written, expected, path)
            print(f"{path.name}: {path.stat().st_size // 1024} KiB")


if __name__ == "__main__":
    main()
