"""`hash-tag-prefixes` keeps keys in one slot, and no data is ever opened under other rules."""

import pytest
from backups import Archive, contents, kvorum, wait_for_full_backup
from clusters import status
from harness import wait_until

RULES = {"hash-tag-prefixes": "bull:*: rq:"}
ADD = "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', ARGV[1] .. id, 'n', id) return redis.call('RPUSH', KEYS[2], id)"


def add_jobs(node, count):
    for prefix in (f"bull:{queue}:" for queue in "abcdef"):
        with node.client() as client:
            replies = client.pipeline([("EVAL", ADD, 2, prefix + "id", prefix + "wait", prefix)] * count)
        assert replies == list(range(replies[0], replies[0] + count))


def test_jobs_need_no_transaction_and_survive_resharding_and_a_restore(cluster, server, engine, tmp_path):
    archive = Archive(tmp_path)
    cluster = cluster(nodes=4, shards=3, settings=RULES | archive.settings, engine=engine)
    node = cluster.nodes[0]
    add_jobs(node, 5)
    wait_for_full_backup(node)
    cluster.cli("shards", "4", "--node", node.address)
    add_jobs(cluster.nodes[3], 5)
    assert [cluster.total("stats", f"cross_shard_{name}") for name in ("commits", "undone_scripts")] == [0, 0]
    expected = contents(node)
    assert len(expected) == 6 * 12
    kvorum("backup", "mark", "filled", "--node", node.address)
    target = server({"shards": 2, "hash-tag-prefixes": "bull:"})
    assert "hash-tag-prefixes" in archive.restore(target, "--mark", "filled")
    assert contents(target) == expected


def test_cluster_clients_are_not_redirected_to_a_slot_that_they_do_not_compute(cluster):
    cluster = cluster(nodes=4, shards=4, settings=RULES | {"cluster-routing": "redirect"})
    for count, node in enumerate(cluster.nodes, 1):
        with node.client() as client:
            block = [("WATCH", "rq:a"), ("MULTI",), ("INCR", "rq:a"), ("RPUSH", "{rq:a}:list", count), ("EXEC",)]
            assert client.pipeline(block)[-1] == [count, 1]
            assert client.call("BLPOP", "{rq:a}:list", 0)[1] == client.call("GET", "rq:a")
            # For a client these keys share a slot.
            client.call("MSET", "bull:sms:0", "a", "user:374", "b")
            assert client.call("MGET", "bull:sms:0", "user:374") == [b"a", b"b"]
            assert client.call("DEL", "bull:sms:0", "user:374") == 2


@pytest.mark.parametrize(("first", "second"), [("", "bull:"), ("bull:", ""), ("bull:*:", "bull:")])
def test_a_directory_with_data_keeps_its_rules(server, first, second):
    node = server({"shards": 2, "hash-tag-prefixes": first})
    node.call("SET", "bull:a:1", "kept")
    node.stop()
    with pytest.raises(RuntimeError, match=f'hash-tag-prefixes is "{second}", but'):
        server({"shards": 2, "hash-tag-prefixes": second}, directory=node.directory)
    assert node.start().call("GET", "bull:a:1") == b"kept"


def test_a_node_with_other_rules_joins_only_once_they_are_corrected(cluster):
    first, other = cluster(nodes=1, settings=RULES).nodes[0], cluster(nodes=1, start=False).nodes[0].start()
    join = ("cluster", "add-node", other.address, "--node", first.address)
    assert "hash-tag-prefixes" in kvorum(*join, code=1)
    other.stop()
    other.settings.update(RULES)
    other.start()
    kvorum(*join)


def test_status_suggests_a_rule(cluster):
    nodes = cluster(shards=3, settings={"cross-shard-max-ms": 30000}).nodes
    with nodes[1].client() as client:
        client.pipeline([("MSET", *(word for at in range(8) for word in (f"bull:mail:{at}", 1)))] * 600)
    wait_until("the rule is suggested", lambda: 'hash-tag-prefixes "bull:*:"' in " ".join(status(nodes[0])["notes"]))


@pytest.mark.parametrize("rules", ["bull:*: # one slot for a queue", "“bull:*:”", "'rq:' bull:"])
def test_a_comment_or_a_quote_becomes_no_rule(server, rules):
    node = server({"hash-tag-prefixes": rules}, start=False)
    with pytest.raises(RuntimeError, match="hash-tag-prefixes"):
        node.start()
    node.settings["hash-tag-prefixes"] = "bull:*:"
    assert node.start().call("CONFIG", "GET", "hash-tag-prefixes")[1] == b"bull:*:"
