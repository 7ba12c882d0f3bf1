"""Search goes on beside builds, migrations and slow queries, and its cost follows its result."""

import random
import select
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Client, ReplyError, info, wait_until
from test_search import create, found

RNG = random.Random(1)
TEXTS = [" ".join(f"w{RNG.randrange(20_000)}" for _ in range(200)) for _ in range(100)]


def load(node, count, texts=TEXTS):
    with node.client(120) as client:
        commands = [("HSET", f"d:{n}", "t", texts[n % len(texts)], "g", f"sku{n}", "n", n, "late", n) for n in range(count)]
        return [reply for at in range(0, count, 500) for reply in client.pipeline(commands[at : at + 500])]


def count_of(node, query="*"):
    return node.call("FT.SEARCH", "i", query, "LIMIT", 0, 0, "TIMEOUT", 0)[0]


def figure(node, name):
    return int(info(node, "search")[f"search_{name}"])


def test_pages_and_cursors_need_memory_only_for_their_rows(server):
    node, count = server({"shards": 2, "search-max-query-memory": "6mb"}), 12_000
    create(node)
    load(node, count, ["x" * 2000])
    assert count_of(node, "@g:{sku*}") == count
    with pytest.raises(ReplyError, match="6 MiB"):
        node.call("FT.SEARCH", "i", "*", "LIMIT", 0, count)
    assert node.call("FT.SEARCH", "i", "*", "SORTBY", "n", "LIMIT", 11_000, 2)[1::2] == [b"d:11000", b"d:11001"]
    keys = sorted(b"d:%d" % number for number in range(count))
    for steps, expected in {"LOAD *": keys, "FILTER @n%5000==1": [b"d:1", b"d:10001", b"d:5001"], "LIMIT 9000 700": keys[9000:9700]}.items():
        (_, *rows), cursor = node.call("FT.AGGREGATE", "i", "*", "LOAD", 1, "@__key", *steps.split(), "WITHCURSOR", "COUNT", 300)
        while cursor:
            (_, *more), cursor = node.call("FT.CURSOR", "READ", "i", cursor)
            rows += more
        assert [row[1] for row in rows] == expected
    assert node.call("FT.AGGREGATE", "i", "*", "FILTER", "@n<3", "WITHCURSOR")[0][0] == 3
    assert figure(node, "cursors") == 0


def open_export(node, steps=""):
    return node.call("FT.AGGREGATE", "i", "*", "LOAD", 2, "@n", "@t", *steps.split(), "WITHCURSOR", "COUNT", 10, "TIMEOUT", 0)


def finish_export(node, first):
    """The counts in all replies, and the numbers in all rows."""
    (count, *rows), cursor = first
    counts = {count}
    while cursor:
        (count, *more), cursor = node.call("FT.CURSOR", "READ", "i", cursor, "COUNT", 100)
        counts.add(count)
        rows += more
    return counts, [int(row[1]) for row in rows]


def test_a_cursor_is_a_snapshot_while_its_rows_fit(server):
    create(node := server({"shards": 2, "search-max-query-memory": "16mb"}))
    load(node, 800, ["x" * 5000])
    numbers = sorted(range(800), key=str)
    whole, filtered = open_export(node), open_export(node, "FILTER @n>=50")
    # Abandoned cursors use up the room for snapshots, and none is refused.
    for _ in range(20):
        open_export(node)
    streamed, limited = open_export(node, "FILTER @n>=50"), open_export(node, "LIMIT 5 700")
    node.call("HSET", f"d:{numbers[-1]}", "n", 5000)
    passing = [it for it in numbers if it >= 50]
    assert finish_export(node, whole) == ({800}, numbers)
    assert finish_export(node, filtered) == ({750}, passing)
    assert finish_export(node, streamed) == ({750}, [*passing[:-1], 5000])
    assert finish_export(node, limited) == ({800}, numbers[5:705])


def test_a_deep_page_has_no_row_that_has_moved_away(server):
    create(node := server({"shards": 4}))
    load(node, 100, ["red"])
    with ThreadPoolExecutor() as pool, node.client() as client:
        moves = pool.submit(lambda: [client.call("HSET", "d:52", "n", n) for n in (9999, 52) * 1000])
        while not moves.done():
            page = node.call("FT.SEARCH", "i", "*", "SORTBY", "n", "RETURN", 1, "n", "LIMIT", 51, 2)
            assert [int(row[1]) for row in page[2::2]] in ([51, 52], [51, 53])
        moves.result()


def test_a_slow_query_holds_up_no_other(server):
    node = server()
    create(node)
    load(node, 20_000, ["red"])
    with node.client() as slow:
        steps = ("APPLY", "+".join(["strlen(@t)"] * 20_000), "AS", "x", "GROUPBY", 1, "@x", "TIMEOUT", 0)
        busy_at = node.cpu_seconds() + 0.5
        slow.send(Client.encode(("FT.AGGREGATE", "i", "*", *steps)))
        wait_until("the slow query runs", lambda: node.cpu_seconds() > busy_at)
        node.call("HSET", "d:1", "t", "blue")
        assert found(node, "blue") == ["d:1"]
        assert not select.select([slow.socket], [], [], 0)[0]
    node.kill()


def test_a_full_server_searches_after_a_restart(server):
    node = server({"maxmemory": "8mb"})
    create(node)
    wait_until("the server is full", lambda: "OOM" in str(load(node, 8000)))
    before = count_of(node)
    node.stop()
    node.settings["maxmemory"] = "2mb"
    assert count_of(node.start()) == before > 0


def test_migrated_keys_are_indexed_before_the_hand_over(cluster, engine):
    made = cluster(nodes=1, replicas=1, shards=1, engine=engine)
    create(node := made.nodes[0])
    load(node, 3000)
    # Its value spans several chunks of an image.
    node.call("HSET", "d:1", *(word for number in range(3000) for word in (number, "x" * 300)))
    assert count_of(node) == 3000
    with ThreadPoolExecutor() as pool:
        for shards in (2, 1):
            resharding = pool.submit(made.cli, "shards", shards, "--node", node.address)
            while not resharding.done():
                search = pool.submit(count_of, node, "@n:[0 +inf]")
                # A new shard walks its empty store, so only a merge has no build at all.
                while shards == 1 and not search.done():
                    assert figure(node, "indexing") == 0
                assert search.result() == 3000
            resharding.result()
    wait_until("lost slots have left the indexes", lambda: figure(node, "documents") == 3000)
    assert found(node, "@g:{sku1}") == ["d:1"]


@pytest.mark.parametrize("step", ["before-give", "give-applied"])
def test_each_document_counts_once_after_an_interrupted_migration(cluster, step):
    made = cluster(shards=1, settings={"enable-debug-command": "yes"})
    create(made.nodes[0])
    load(made.nodes[0], 500)
    victim, survivor, _ = made.nodes
    victim.call("DEBUG", "FAIL", step, "KILL")
    with ThreadPoolExecutor() as pool:
        resharding = pool.submit(made.cli, "shards", 2, "--node", survivor.address)
        while victim.process.poll() is None:
            assert count_of(survivor) == 500 and not resharding.done()
        victim.start()
        while not resharding.done():
            assert count_of(survivor) == 500
        resharding.result()
    assert [count_of(node) for node in made.nodes] == [500] * 3


@pytest.mark.heavy
def test_a_replica_that_builds_its_index_asks_another(cluster):
    nodes = cluster(shards=1, settings={"read-policy": "follower"}).nodes
    create(nodes[0])
    load(nodes[0], 6000)
    nodes[0].call("FT.ALTER", "i", "SCHEMA", "ADD", "late", "NUMERIC")
    assert [count_of(node, "@late:[0 +inf]") for node in nodes] == [6000] * 3
    nodes[2].kill()
    nodes[2].start()

    def search():
        # Too short for a build. On a busy machine it may time out, which is another error.
        (reply,) = client.pipeline([("FT.SEARCH", "i", "@g:{sku7}", "NOCONTENT", "TIMEOUT", 20)])
        assert "being built" not in str(reply)
        return reply == [1, b"d:7"]

    wait_until("the restart", lambda: nodes[2].call("HGET", "d:7", "n") and not any(figure(it, "backlog") for it in nodes[:2]))
    with nodes[2].client() as client:
        wait_until("an answer", search)


@pytest.mark.heavy
def test_a_search_beside_plain_pipelines_locks_nothing(server):
    node = server({"shards": 4})
    create(node)
    load(node, 200)

    def write():
        with node.client() as client:
            for _ in range(300):
                client.pipeline([("HINCRBY", f"d:{number}", "n", 1) for number in range(20)])

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write) for _ in range(3)]
        while not all(writer.done() for writer in writers):
            assert len(found(node, "w1*")) == 200
    assert (found(node, "@n:[900 900]"), figure(node, "locked_queries_total")) == (["d:0"], 0)
