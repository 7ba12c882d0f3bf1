"""A search in a MULTI block or a script sees the writes before it, and no others."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import ReplyError
from test_search import blob, create, found, put, random_query

ALL = ("FT.SEARCH", "i", "*", "NOCONTENT")
CALL = "return redis.call(unpack(ARGV))"


def block(client, *commands):
    return client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


class Recorder(list):
    def call(self, *command):
        self.append(command)


@pytest.mark.parametrize("on", ["HASH", "JSON"])
def test_a_block_gets_the_replies_of_its_commands_in_a_row(server, sharded, on):
    rng = random.Random(1)
    with server().client() as plain, server(None, "lsm").client() as single, sharded[0].client() as spread:
        for client in plain, single, spread:
            create(client, on)
        for _ in range(8):
            commands = Recorder()
            for _ in range(4):
                key, other, third = (f"d:{number}" for number in rng.sample(range(30), 3))
                commands.call("DEL", key)
                put(commands, rng, key, on)
                commands.call(*rng.choice([("RENAME", key, other), ("COPY", key, other), ("SET", third, 1), ("DEL", third)]))
                commands.call("FT.SEARCH", "i", random_query(rng)[0], "WITHSCORES", "RETURN", 1, "t", "DIALECT", 2)
                commands.call("FT.SEARCH", "i", "*=>[KNN 3 @v $q]", "NOCONTENT", "PARAMS", 2, "q", blob(9, 9), "DIALECT", 2)
                commands.call("FT.AGGREGATE", "i", "*", "GROUPBY", 1, "@g", "REDUCE", "SUM", 1, "@n", "SORTBY", 1, "@g")
                commands.call("FT.TAGVALS", "i", "g")
            assert block(single, *commands) == block(spread, *commands) == plain.pipeline(commands)


def test_scripts_claim_each_job_once(server, sharded):
    claim = """
        local job = redis.call('FT.SEARCH', 'i', '@g:{open}', 'NOCONTENT')[2]
        if job then redis.call('HSET', job, 'g', 'taken') end
        return job"""
    jobs = sorted(b"d:%d" % number for number in range(20))
    for nodes in [server()] * 4, sharded:
        create(nodes[0])
        for job in jobs:
            nodes[0].call("HSET", job, "g", "open")
        with ThreadPoolExecutor() as pool:
            claimed = pool.map(lambda node: list(iter(lambda: node.call("EVAL", claim, 0), None)), nodes)
            assert sorted(job for own in claimed for job in own) == jobs
        assert nodes[1].call("EVAL_RO", CALL, 0, *ALL)[0] == len(jobs)


def test_definitions_and_watches_in_a_block(server):
    node, define = server(), ("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    with node.client() as client:
        assert block(client, define, ("HSET", "a", "n", 1), ALL, ("DEL", "a"), ALL) == ["OK", 1, [1, b"a"], 1, [0]]
        assert block(client, ("FLUSHALL",), define, ("HSET", "b", "n", 1), ALL) == ["OK", "OK", 1, [1, b"b"]]
        client.call("WATCH", "w")
        node.call("INCR", "w")
        assert block(client, ALL, ("DEL", "b")) is None
        client.call("WATCH", "w")
        assert block(client, ("EVAL", CALL, 0, *ALL), ("DEL", "b")) == [[1, b"b"], 1]
        pipelined = [("HSET", "c", "n", 1), ("MULTI",), ("EVAL", CALL, 0, *ALL), ("EXEC",), ("EVAL", CALL, 0, "FT._LIST")]
        assert client.pipeline(pipelined)[-2:] == [[[1, b"c"]], [b"i"]]
        for late in [("EVAL", CALL, 0, *ALL)], [("FT.DROPINDEX", "i", "DD"), ("HSET", "d", "n", 1)]:
            assert "EXECABORT" in str(block(client, ("MEMORY", "USAGE", "c"), ("FT.ALIASADD", "alias", "i"), *late))
        for script, cause in [
            ("redis.call('FT.DROPINDEX', 'i')", "not allowed"),
            ("redis.call('F' .. 'T.INFO', 'i')", "must name the command"),
        ]:
            with pytest.raises(ReplyError, match=cause):
                client.call("EVAL", script, 0)
        assert found(client) == ["c"]


def test_blocks_and_scripts_need_access_to_the_index(server):
    node = server()
    create(node)
    node.call("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~other:*")
    with node.client() as client:
        client.call("AUTH", "u", "")
        assert ["NOPERM" in str(reply) for reply in block(client, ALL, ("EVAL", CALL, 0, *ALL))] == [True, True]
        node.call("ACL", "SETUSER", "u", "~d:*")
        assert block(client, ALL, ("EVAL", CALL, 0, *ALL)) == [[0], [0]]


def test_a_block_that_waits_for_a_build_takes_effect_once(server):
    with server().client() as client:
        client.pipeline([("HSET", f"d:{number}", "n", number) for number in range(10_000)])
        create(client)
        while isinstance(reply := block(client, ("INCR", "runs"), (*ALL, "LIMIT", 0, 0)), ReplyError):
            assert str(reply).startswith("LOADING")
        assert reply == [1, [10_000]]


def test_a_flush_in_a_script_drops_the_indexes(server, sharded):
    for node in server(), sharded[0]:
        with node.client() as client:
            for flush in ("EVAL", CALL, 0, "FLUSHDB"), ("EVAL", "return redis.call('flushall')", 0):
                create(client)
                client.call("EVAL", "redis.pcall('flushall', 'x') redis.call('select', 1) redis.call('flushdb')", 0)
                assert client.pipeline([("FT._LIST",), flush, ("FT._LIST",)]) == [[b"i"], "OK", []]
                create(client)
                assert (block(client, flush, ("SET", "k", 1)), client.call("FT._LIST")) == (["OK", "OK"], [])
