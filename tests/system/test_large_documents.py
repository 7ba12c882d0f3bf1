"""Large JSON documents are edited in memory, undone from a journal, and written to the disk engines late."""

import json
from random import Random

from harness import ReplyError

LARGE = json.dumps({"n": 0, "list": [], "wide": {f"f{number}": number for number in range(8000)}})
# It runs the commands in ARGV[1], and is undone and repeated if it then reads a key that it has not declared.
SCRIPT = """for _, it in ipairs(cjson.decode(ARGV[1])) do redis.pcall(unpack(it)) end
if ARGV[2] then redis.call('GET', ARGV[2]) end --"""


def edit(chance):
    key, other = chance.sample(["{d}a", "{d}b"], 2)
    field = f"f{chance.randrange(8000)}"
    small = [
        ["JSON.NUMINCRBY", key, "$.n", "1"],
        ["JSON.ARRAPPEND", key, "$.list", "1", f'"{field}"'],
        ["JSON.DEL", key, f"$.wide.{field}"],
        ["JSON.MERGE", key, "$.wide", json.dumps({field: None, "new" + field: {"a": 1}})],
    ]
    large = [["JSON.CLEAR", key, "$.wide"], ["JSON.SET", key, "$.wide", LARGE], ["JSON.SET", key, "$", LARGE]]
    return chance.choice(small * 5 + large + [["COPY", key, other, "REPLACE"]])


def test_edits_equal_those_of_a_server_that_undoes_nothing(server, engine):
    chance, model, node = Random(3), server(), server({"shards": 2, "cross-shard-max-ms": 60000}, engine)
    for each in (model, node):
        each.call("JSON.MSET", "{d}a", "$", LARGE, "{d}b", "$", LARGE)
    for step in range(60):
        edits = json.dumps([edit(chance) for _ in range(chance.choice([1, 1, 3, 3, 8, 80]))])
        script = ["EVAL", f"{SCRIPT} {step}", 2, "{d}a", "{d}b", edits, *["elsewhere"][: chance.randrange(2)]]
        commands = [edit(chance), script, edit(chance)]
        for each in (model, node):
            with each.client() as client:
                assert not any(isinstance(reply, ReplyError) for reply in client.pipeline(commands)), step
        if step % 12 == 11:
            size = node.call("MEMORY", "USAGE", "{d}a")
            node.stop() if step % 24 == 11 else node.kill()
            assert node.start().call("MEMORY", "USAGE", "{d}a") == size
        is_equal = node.call("JSON.MGET", "{d}a", "{d}b", "$") == model.call("JSON.MGET", "{d}a", "{d}b", "$")
        assert is_equal, step
