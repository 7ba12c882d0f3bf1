"""A row matches its query even if the document changes between the rounds of a search."""

import struct
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

NEAR, FAR = struct.pack("<f", 0), struct.pack("<f", 9)
VECTOR = ["PARAMS", 2, "q", NEAR]
LOAD = ["LOAD", 1, "@note"]
QUERIES = {
    "hybrid": ["FT.HYBRID", "i", "SEARCH", "@owner:{ann}", "VSIM", "@v", "$q", "FILTER", "@owner:{ann}", *LOAD, *VECTOR],
    "text side": ["FT.HYBRID", "i", "SEARCH", "@owner:{ann}", "VSIM", "@v", "$q", "FILTER", "@owner:{nobody}", *LOAD, *VECTOR],
    "range": ["FT.HYBRID", "i", "SEARCH", "nothing", "VSIM", "@v", "$q", "RANGE", 2, "RADIUS", 1, *LOAD, *VECTOR],
    "deep page": ["FT.SEARCH", "i", "@owner:{ann|all}", "SORTBY", "owner", "LIMIT", 40, 5],
    "cursor": ["FT.AGGREGATE", "i", "@owner:{ann}", *LOAD, "WITHCURSOR"],
}


@pytest.mark.heavy
@pytest.mark.parametrize("query", QUERIES)
def test_no_row_shows_a_version_that_fails_the_filter(server, query):
    node, done = server({"appendfsync": "no"}), Event()
    node.call(*"FT.CREATE i SCHEMA owner TAG note TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2".split())

    def hand_back_and_forth():
        with node.client() as client:
            while not done.is_set():
                client.call("HSET", "d", "owner", "ann", "note", "visible", "v", NEAR)
                client.call("HSET", "d", "owner", "bob", "note", "private", "v", FAR)

    with node.client() as client, ThreadPoolExecutor() as pool:
        client.pipeline([("HSET", number, "owner", "all") for number in range(40)])
        writing, found = pool.submit(hand_back_and_forth), 0
        try:
            while found < 100 and not writing.done():
                reply = str(client.call(*QUERIES[query]))
                assert "private" not in reply
                found += "visible" in reply
        finally:
            done.set()
        writing.result()
