"""The audit trail in the server's log."""

import re

import pytest
from harness import Client, wait_until

LINE = re.compile(r'(?m)^\S+ +INFO audit event=(\w+) outcome=(\w+) user="(.*)" address=127.0.0.1:\d+ command="(.*)"$')


def trail(node):
    return LINE.findall(node.log_path.read_text())


def test_each_change_has_one_line_without_secrets(sharded):
    node = sharded[-1]
    steps = {
        "AUTH ann hunter2": ("login", "failed", "(redacted)", "AUTH"),
        "AUTH hunter2 default": ("login", "failed", "(redacted)", "AUTH"),
        "HELLO 2 AUTH ann hunter2": ("login", "failed", "(redacted)", "AUTH"),
        "ACL SETUSER ann hunter2": ("users", "failed", "default", "ACL SETUSER"),
        "CONFIG SET masterauth hunter2": ("settings", "ok", "default", "CONFIG SET masterauth (redacted)"),
        "CONFIG SET loglevel warning": ("settings", "ok", "default", "CONFIG SET loglevel warning"),
        "FT.CONFIG SET TIMEOUT 100": ("settings", "ok", "default", "FT.CONFIG SET TIMEOUT 100"),
        "FT.CONFIG GET TIMEOUT": None,
        "CONFIG GET maxmemory": None,
        "CLUSTER STATUS": None,
        "CLUSTER REMOVE-NODE nobody": ("membership", "failed", "default", "CLUSTER REMOVE-NODE"),
        "SET key hunter2": None,
        "FLUSHALL": ("flush", "submitted", "default", "FLUSHALL"),
        "MULTI": None,
        "SWAPDB 0 1": ("flush", "submitted", "default", "SWAPDB 0 1"),
        "EXEC": None,
        "FLUSHDB NOW": ("flush", "failed", "default", "FLUSHDB NOW"),
        "RESTORING BEGIN today": ("restore", "ok", "default", "RESTORING BEGIN today"),
    }
    with node.client() as client:
        client.pipeline([step.split() for step in steps])
    assert trail(node) == [line for line in steps.values() if line]
    assert "hunter2" not in node.log_path.read_text()


@pytest.mark.heavy
def test_text_stays_text_and_a_flood_hides_no_other_event(server):
    node = server()
    with node.client() as client:
        client.call("ACL", "SETUSER", name := 'x"\x1b' + "y" * 10_000)
        client.pipeline([("AUTH", name, "wrong")] * 300)
        client.pipeline([("ACL", "SETUSER", "ann", "on", ">hunter2", "+@all"), ("AUTH", "ann", "hunter2"), ("FLUSHDB",)])
    _, *logins, users, flush = trail(node)
    assert len(logins) == 100 and logins[0][2].startswith(r"x\"\x1byy") and len(logins[0][2]) < 600
    assert (users[3], flush[2]) == ("ACL SETUSER ann on (redacted) +@all", "ann")
    wait_until("the rest is counted", lambda: "audit event=login suppressed=200" in node.log_path.read_text())


def test_a_script_is_logged_once_if_it_flushes_and_not_if_it_only_could(sharded):
    library = "#!lua name=app\nredis.register_function('hit', function(keys) return redis.call('INCR', keys[1]) end)\n"
    library += "redis.register_function('reset', function() return redis.call('FLUSHDB') end)"
    with sharded[-1].client() as client:
        client.call("FUNCTION", "LOAD", library)
        assert client.pipeline([("FCALL", "hit", 1, "count")] * 3 + [("FCALL", "reset", 0)]) == [1, 2, 3, "OK"]
    assert [line for node in set(sharded) for line in trail(node) if line[0] == "flush"] == [("flush", "ok", "default", "FLUSHDB in FCALL reset")]


def test_a_forwarded_script_names_its_client_and_keeps_its_denials(cluster):
    made = cluster()
    made.nodes[0].call("ACL", "SETUSER", "ann", "on", "nopass", "+@all", "-flushall")
    for node in made.nodes:
        with node.client() as client:
            client.call("AUTH", "ann", "any")
            assert "User ann has no" in str(client.pipeline([("EVAL", "redis.call('flushdb') redis.call('flushall')", 0)]))
    assert [line[:3] for node in made.nodes for line in trail(node) if line[0] == "flush"] == [("flush", "ok", "ann")] * 3


def test_no_change_is_suppressed(server):
    node = server()
    with node.client() as client:
        client.pipeline([("ACL", "SETUSER", "ann", "nonsense")] * 120 + [("ACL", "SETUSER", f"user{n}") for n in range(130)])
    assert [line[1] for line in trail(node)] == ["failed"] * 100 + ["ok"] * 130


def test_a_client_that_leaves_at_once_is_logged(cluster):
    node = cluster().nodes[1]
    with node.client() as client:
        client.send(Client.encode(("CONFIG", "SET", "timeout", 900)))
    wait_until("the line", lambda: [line[0] for line in trail(node)] == ["settings"])
