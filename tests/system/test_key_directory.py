"""The LSM engine's key directory spares writes their reads, changes no result, and keeps to its share of the memory."""

import random

from harness import info, wait_until
from test_lsm_cost import bytes_read
from test_slow_disk import SETTINGS, restart

KEYS = 6000
VALUE = random.Random(1).randbytes(4000)


def directory(node):
    """Returns the bytes of the directories, and the number of shards without a complete one."""
    with node.client() as client:
        fields = info(client, "engines")
    return int(fields["lsm_key_directory_bytes"]), int(fields["lsm_key_directories_missing"])


def fill(node, value):
    with node.client(60) as client:
        client.pipeline([("SET", f"key:{number}", value, *(("EX", 9000) if number % 2 else ())) for number in range(KEYS)])


def test_commands_that_ignore_the_old_value_read_no_file(server):
    # At level 8 there is no value log, whose cleaner would read files too.
    node = server(SETTINGS | {"shards": 1, "lsm-block-cache-bytes": "1mb", "max-feature-level": 8}, "lsm")
    fill(node, VALUE)
    restart([node])
    cases = [
        (("SET", "%s", "new"), "OK"),
        (("SET", "%s", "new", "XX", "KEEPTTL"), "OK"),
        (("SETEX", "%s", 9000, "new"), "OK"),
        (("SETNX", "%s", "new"), 0),
        (("MSET", "%s", "new"), "OK"),
        (("DEL", "%s"), 1),
        (("EXISTS", "%s"), 1),
        (("TYPE", "%s"), "string"),
        (("STRLEN", "%s"), len(VALUE)),
    ]
    with node.client(60) as client:
        for place, (command, reply) in enumerate(cases):
            keys, before = [f"key:{number}" for number in range(place * 600, place * 600 + 600)], bytes_read(node)
            assert set(client.pipeline([[key if part == "%s" else part for part in command] for key in keys])) == {reply}
            # The values of these keys take 2.4 MB, and the count includes requests and the reads of /proc.
            assert (bytes_read(node) - before > 1 << 20) == (command[0] == "STRLEN"), command
        assert info(client, "keyspace")["db0"].startswith(f"keys={KEYS - 600},expires={KEYS // 2 - 600},")


def test_the_directory_gives_way_to_maxmemory_and_is_rebuilt_with_the_same_results(server, tmp_path):
    config = tmp_path / "two.toml"
    config.write_text('[[keyspace]]\nname = "memory"\nprefix = "memory:"\nengine = "hash"\n')
    node, model = server({"shards": 2, "config": config}, "lsm"), server({"shards": 2})
    chosen = random.Random(1)

    def write_both():
        def command():
            key = f"key:{chosen.randrange(KEYS)}"
            options = [("SET", key, 1), ("SET", key, 2, "PXAT", 1 << 45), ("DEL", key), ("PEXPIRETIME", key), ("SADD", key, 1)]
            return chosen.choice([*options, ("PERSIST", key), ("SETNX", key, 3), ("TYPE", key)])

        commands = [command() for _ in range(500)] + [("DBSIZE",)]
        with node.client(60) as ours, model.client(60) as theirs:
            assert list(map(str, ours.pipeline(commands))) == list(map(str, theirs.pipeline(commands)))

    for it in (node, model):
        with it.client(60) as client:
            client.pipeline([("SET", f"key:{number}", 0) for number in range(KEYS)])
    wait_until("the directories have the keys", lambda: directory(node)[0] >= 12 * (KEYS - 600))
    assert directory(node)[0] <= 24 * KEYS
    write_both()
    node.call("CONFIG", "SET", "maxmemory", 1 << 50)
    wait_until("the directories are dropped", lambda: write_both() or directory(node) == (0, 2))
    node.call("CONFIG", "SET", "maxmemory", 0)
    wait_until("the directories are complete", lambda: write_both() or directory(node)[1] == 0)
    write_both()
    assert node.call("FLUSHALL") == "OK"
    wait_until("the flushed keys are forgotten", lambda: node.call("SAVE") and directory(node) == (0, 0))
