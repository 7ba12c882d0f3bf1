"""On `btree`, new keys do not cost a page each, and every walk by slot still finds them."""

import pytest
from test_absence import written_bytes

VALUE = "v" * 100


def name(number):
    return b"order:%010d" % number


def load(node, numbers):
    with node.client() as client:
        for first in numbers[::500]:
            client.call("MSET", *(word for number in range(first, first + 500) for word in (name(number), VALUE)))


def scanned(node):
    cursor, found = 0, []
    with node.client() as client:
        while cursor != b"0":
            cursor, keys = client.call("SCAN", cursor, "COUNT", 5000)
            found += keys
    return sorted(found)


@pytest.mark.heavy
def test_an_ordered_load_writes_at_most_eight_bytes_for_each_byte(server):
    # The tree is what is measured. A log that syncs each write also writes the zeros that its segments begin with.
    node = server({"shards": 1, "appendfsync": "everysec"}, "btree")
    load(node, range(200_000))
    before = written_bytes(node)
    load(node, range(200_000, 400_000))
    assert written_bytes(node) - before <= 8 * 200_000 * len(name(0) + VALUE.encode())


def test_a_scan_finds_new_keys_after_a_crash_and_a_restart(server):
    node = server({"shards": 1}, "btree")
    load(node, range(40_000))
    assert node.call("DEL", *map(name, range(0, 40_000, 2))) == 20_000
    expected = list(map(name, range(1, 40_000, 2)))
    for end in (node.kill, node.stop):
        assert scanned(node) == expected
        end()
        node.start()
        load(node, more := range(len(expected) * 10, len(expected) * 10 + 10_000))
        expected += map(name, more)
    assert scanned(node) == expected
