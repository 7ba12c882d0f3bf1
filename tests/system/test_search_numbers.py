"""Numbers keep their digits through every step of a search."""

import json

import pytest
from test_search import found
from test_search_options import last_values

ID = 1_234_567_890_123_456_789
# Neighbours share a double. The keys are in the opposite order, so a tie shows.
NUMBERS = [-ID - 1, -ID, 7, 2**53, 2**53 + 1, ID - 1, ID, ID + 1, 2**64 - 2, 2**64 - 1]
KEYS = [f"d:{9 - at}" for at in range(len(NUMBERS))]


def put(node, on, key, number):
    node.call(*(("HSET", key, "n", str(number)) if on == "HASH" else ("JSON.SET", key, "$", json.dumps({"n": number}))))


def fill(node, on, schema):
    node.call("FT.CREATE", "i", "ON", on, *schema.split())
    for key, number in zip(KEYS, NUMBERS, strict=True):
        put(node, on, key, number)


@pytest.mark.parametrize(
    ("on", "schema", "load"),
    [
        ("HASH", "n NUMERIC", ""),
        ("HASH", "n NUMERIC SORTABLE", "LOAD 1 @n"),
        ("HASH", "n TAG", "APPLY to_number(@n) AS n"),
        ("JSON", "$.n AS n NUMERIC", ""),
        ("JSON", "$.other AS other TAG", "LOAD 3 $.n AS n"),
    ],
    ids=["indexed", "loaded", "text", "json-indexed", "json-loaded"],
)
def test_steps_tell_long_integers_apart(server, on, schema, load):
    fill(node := server({"shards": 3}), on, f"SCHEMA {schema}")
    for steps, expected in {
        "SORTBY 1 @n": NUMBERS,
        "SORTBY 1 @n MAX 4": NUMBERS[:4],
        "GROUPBY 1 @n SORTBY 2 @n DESC DIALECT 3": NUMBERS[::-1],
        f"FILTER @n=={ID}||@n==-{ID}": [ID, -ID],
        f"FILTER @n>'{ID}'&&@n!=$last PARAMS 2 last {2**64 - 1}": [2**64 - 2, ID + 1],
        "SORTBY 1 @n APPLY abs(floor(@n))%1000 AS x": [abs(it) % 1000 for it in NUMBERS],
        f"SORTBY 1 @n APPLY (@n-{ID})*4/2+1 AS x": [(it - ID) * 2 + 1 for it in NUMBERS],
        f"FILTER @n=={ID} APPLY format('%s%s',@n,lower(@n)) AS x": [f"{ID}{ID}"],
        "GROUPBY 0 REDUCE MIN 1 @n": NUMBERS[:1],
        "GROUPBY 0 REDUCE MAX 1 @n": NUMBERS[-1:],
        "GROUPBY 0 REDUCE SUM 1 @n": [sum(NUMBERS)],
        "GROUPBY 0 REDUCE QUANTILE 2 @n 0.65": [ID],
        "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @n": [len(NUMBERS)],
        "GROUPBY 0 REDUCE FIRST_VALUE 3 @n BY @n": NUMBERS[:1],
    }.items():
        assert last_values(node, f"{load} {steps}") == [str(it) for it in expected], steps
    if "NUMERIC" in schema:
        reply = node.call("FT.SEARCH", "i", "*", "SORTBY", "n", "WITHSORTKEYS", "RETURN", 1, "n")
        assert list(zip(reply[2::3], reply[3::3], strict=True)) == [(b"#%d" % it, [b"n", b"%d" % it]) for it in NUMBERS]
    for replacement in -ID - 2, -1.2345678901234567e30, 0.12345678901234566:
        put(node, on, KEYS[0], replacement)
        assert replacement in map(json.loads, last_values(node, f"{load} GROUPBY 1 @n"))


@pytest.mark.parametrize("on", ["HASH", "JSON"])
def test_the_filter_of_an_index_takes_one_id(server, on):
    fill(node := server(), on, f"FILTER @n=={ID} SCHEMA $.other TAG")
    assert found(node) == [KEYS[NUMBERS.index(ID)]]
