"""COMMAND INFO and COMMAND DOCS beside those of Redis 8 and Valkey 9. Where the two differ, Redis is the reference."""

import pytest
from harness import Server

ANNOUNCED = (7, 4)
# What differs on purpose, by command and field.
KNOWN = {
    ("cluster|shards", "arity"): "it takes RAFT",
    ("delex", "key specs"): "it always needs the permission to read",
    ("delifeq", "key specs"): "it reveals the value, so it needs the permission to read",
    ("pfcount", "key specs"): "it does not write a cached count",
    ("psubscribe", "flags"): "as SUBSCRIBE",
    ("ssubscribe", "flags"): "as SUBSCRIBE",
    ("migrate", "flags"): "MIGRATE waits for another server, so it cannot be part of a log entry",
    ("migrate", "key specs"): "it has no flag `incomplete`",
    ("replicaof", "arity"): "NO ONE takes FORCE",
    ("replicaof", "flags"): "an import cannot start in a transaction",
    ("restore-asking", "flags"): "kvorum sends no ASK redirects, so it has no flag `asking`",
    ("slaveof", "arity"): "as REPLICAOF",
    ("slaveof", "flags"): "as REPLICAOF",
    ("sort", "key specs"): "STORE is found by its keyword, and patterns are not declared",
    ("sort_ro", "key specs"): "patterns are not declared",
    ("subscribe", "flags"): "it is allowed above maxmemory, as in Valkey",
    ("xackdel", "key specs"): "it has no flag `update`, which needs the same permission as `delete`",
}
# Options that the documentation leaves out, because kvorum refuses them or the whole command.
UNSUPPORTED = {
    "bgsave": {"CANCEL"},
    "cluster|replicate": {"NO", "ONE"},
    "cluster|reset": {"HARD", "SOFT"},
    "cluster|setslot": {"IMPORTING", "MIGRATING", "NODE", "STABLE", "TIMEOUT"},
    "module|loadex": {"ARGS", "CONFIG"},
    "script|debug": {"SYNC", "YES"},
    "shutdown": {"FAILOVER", "SAFE"},
}


def pairs(flat) -> dict:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def tokens(arguments) -> set:
    found = set()
    for argument in map(pairs, arguments):
        found |= {argument.get(b"token", b"").decode().upper(), *tokens(argument.get(b"arguments", []))}
    return found - {""}


def table(node) -> dict:
    """What a server says of each command and subcommand."""
    docs = {name: pairs(entry) for name, entry in pairs(node.call("COMMAND", "DOCS")).items()}
    for container in list(docs.values()):
        docs |= {name: pairs(entry) for name, entry in pairs(container.get(b"subcommands", [])).items()}
    commands = {}
    for name, arity, flags, first, last, step, categories, tips, specs, _ in (
        entry for command in node.call("COMMAND") for entry in [command, *command[9]]
    ):
        commands[name.decode()] = {
            "arity": arity,
            "flags": set(flags),
            "keys": (first, last, step),
            "categories": set(categories),
            "tips": set(tips),
            "key specs": [(set(it[b"flags"]), it[b"begin_search"], it[b"find_keys"]) for it in map(pairs, specs)],
            "options": tokens(docs[name].get(b"arguments", [])),
            "since": tuple(map(int, docs[name].get(b"since", b"99").split(b"."))),
        }
    return commands


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    def of(kind):
        with Server(kind, tmp_path_factory.mktemp(kind)) as node:
            return table(node)

    return of("kvorum"), of("redis8"), of("valkey")


@pytest.mark.peer
def test_shared_commands_are_described_alike(tables):
    ours, redis, valkey = tables
    reference = valkey | redis
    shared = ours.keys() & reference.keys()
    assert len(shared) > 380
    differences = {
        (name, field): (ours[name][field], reference[name][field])
        for name in sorted(shared)
        for field in ("arity", "flags", "keys", "categories", "tips", "key specs")
        if ours[name][field] != reference[name][field]
    }
    assert {where: values for where, values in differences.items() if where not in KNOWN} == {}
    assert KNOWN.keys() <= differences.keys()


@pytest.mark.peer
def test_all_options_are_documented(tables):
    ours, *peers = tables
    missing = {}
    for name, command in ours.items():
        theirs = {option for peer in peers for option in peer.get(name, command)["options"]}
        if lacking := theirs - command["options"]:
            missing[name] = lacking
    assert missing == UNSUPPORTED


@pytest.mark.peer
def test_the_announced_version_has_all_its_commands(tables, server):
    ours, redis, _ = tables
    assert pairs(server().call("HELLO"))[b"version"] == b"%d.%d.0" % ANNOUNCED
    assert [name for name, command in redis.items() if command["since"][:2] <= ANNOUNCED and name not in ours] == []
