"""A change of a stream's metadata fails no WATCH, but is atomic like any other."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import ReplyError

SETUP = """FLUSHALL; XADD a 1 f v; XADD a 2 f v; XADD a 3 f v; XGROUP CREATE a g 0; XGROUP CREATE a other 0;
    XREADGROUP GROUP g c COUNT 2 STREAMS a >; XDEL a 2"""
WRITES = """XGROUP CREATE a h 0; XGROUP CREATE new h 0 MKSTREAM; XGROUP SETID a g 0; XGROUP DESTROY a g;
    XGROUP CREATECONSUMER a g d; XGROUP DELCONSUMER a g c; XACK a g 1; XCLAIM a g d 0 1; XAUTOCLAIM a g d 0 0;
    XNACK a g FAIL IDS 1 1; XSETID a 9 ENTRIESADDED 9; XCFGSET a IDMP-DURATION 5; XIDMPRECORD a p i 1-0;
    XREADGROUP GROUP g d STREAMS a >; XACKDEL a g ACKED IDS 1 1; XACKDEL a g IDS 1 1; XDELEX a DELREF IDS 1 2;
    XDEL a 1; XTRIM a MAXLEN 1; XADD a MAXLEN 2 * f v; EXPIRE a 1000"""


def split(text):
    return [command.split() for command in text.split(";")]


@pytest.mark.peer
def test_a_watch_fails_when_it_does_in_redis(server, engine):
    def outcomes(node):
        with node.client() as writer, node.client() as watcher:
            for write in split(WRITES):
                script = ("EVAL", "return redis.call(unpack(ARGV))", 1, "a", *write)
                for commands in [[write], [script], [("MULTI",), write, ("INCR", "b"), ("EXEC",)]]:
                    writer.pipeline(split(SETUP))
                    watcher.call("WATCH", "a", "new")
                    assert not isinstance(writer.pipeline(commands)[-1], ReplyError)
                    yield commands, watcher.pipeline(split("MULTI; SET c 1; EXEC"))[-1]

    assert list(outcomes(server({"shards": 4}, engine))) == list(outcomes(server({}, kind="redis8")))


def test_a_read_across_shards_sees_all_of_a_change_of_groups_or_nothing(sharded):
    def write():
        with sharded[0].client() as client:
            for number in range(40):
                client.pipeline([("MULTI",), *(("XGROUP", "SETID", key, "g", number) for key in "ab"), ("EXEC",)])

    script = """
        local first = redis.call('XINFO', 'GROUPS', KEYS[1])
        for _ = 1, 300000 do end
        return {first, redis.call('XINFO', 'GROUPS', KEYS[2])}"""
    with ThreadPoolExecutor() as pool, sharded[1].client() as reader:
        reader.pipeline([("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in "ab"])
        writing = pool.submit(write)
        while not writing.done():
            first, second = reader.call("EVAL_RO", script, 2, "a", "b")
            assert first == second
        writing.result()
