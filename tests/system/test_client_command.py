"""CLIENT's fields and filters beside Redis 8 and Valkey 9, and secrets and names that only those servers know."""

from contextlib import ExitStack

import pytest
from harness import ReplyError, wait_until

FILTERS = """
    ID {a} | ID {a} {b} NAME b | NOT-ID {a} {b} | TYPE pubsub | NOT-TYPE normal | TYPE primary | USER u | NOT-USER u
    ADDR {addr} | NOT-ADDR {addr} | LADDR {laddr} | NOT-LADDR {laddr} | SKIPME yes | MAXAGE 1000 | IDLE 1000
    NAME a | name A | NOT-NAME a | NAME a NAME b | LIB-NAME lib | NOT-LIB-NAME lib | LIB-VER 1 | NOT-LIB-VER 1
    DB 1 | NOT-DB 1 | FLAGS N | FLAGS eT | FLAGS eP | NOT-FLAGS N | CAPA r | NOT-CAPA r | IP 127.0.0.1 | IP 127.0.0
    NOT-IP 127.0.0.1 | DB 1 NOT-NAME a | DB 16 | NOT-DB x | FLAGS z | NOT-FLAGS z | CAPA z | NOT-CAPA z | IDLE 0
    MAXAGE x | USER nobody | TYPE what | SKIPME what | NOT-IDLE 1 | NAME a DB | NOT-ID 0 | WHAT 1
"""


def fields(line: bytes) -> dict:
    return dict(pair.split("=", 1) for pair in line.decode().split())


@pytest.mark.peer
def test_filters_choose_what_valkey_chooses(server):
    def chosen(node):
        with ExitStack() as stack:
            a, b, c, own = (stack.enter_context(node.client()) for _ in range(4))
            own.call("ACL", "SETUSER", "u", "on", "nopass", "+@all")
            for client, lines in {
                a: ["CLIENT SETNAME a", "SELECT 1", "CLIENT NO-EVICT on", "CLIENT NO-TOUCH on", "CLIENT CAPA x REDIRECT"],
                b: ["CLIENT SETNAME b", "AUTH u any", "CLIENT SETINFO LIB-NAME lib", "CLIENT SETINFO LIB-VER 1"],
                c: ["CLIENT SETNAME c", "SUBSCRIBE channel"],
            }.items():
                for line in lines:
                    client.call(*line.split())
            wait_until("no other client is left", lambda: len(own.call("CLIENT", "LIST").splitlines()) == 4)
            values = {"a": a.call("CLIENT", "ID"), "b": b.call("CLIENT", "ID"), **fields(a.call("CLIENT", "INFO"))}
            results = {}
            for line in FILTERS.strip().replace("\n", "|").split("|"):
                [reply] = own.pipeline([["CLIENT", "LIST", *line.format(**values).split()]])
                is_error = isinstance(reply, ReplyError)
                results[line] = str(reply) if is_error else [fields(row)["name"] for row in reply.splitlines()]
            kills = ["NAME", ""], ["ID", values["a"], values["b"], "NOT-DB", 1], ["NOT-NAME", "c"]
            results["killed"] = [own.call("CLIENT", "KILL", *words) for words in kills]
            return results

    ours = chosen(server())
    assert ours == chosen(server(kind="valkey"))
    assert ours["killed"] == [0, 1, 1]


@pytest.mark.peer
def test_counters_and_errors_are_those_of_redis(server):
    def seen(node):
        with node.client() as client:
            client.call("SET", "k", "v")
            client.call("WATCH", "a", "b")
            line = fields(client.call("CLIENT", "INFO"))
            wrong = "LIST ID x", "LIST ID 1 x", "LIST ID 0", "LIST ID", "KILL ID x", "KILL ID 0", "KILL ID 10 x"
            replies = [str(reply) for reply in client.pipeline([["CLIENT", *words.split()] for words in wrong])]
            return [line[name] for name in ("watch", "tot-net-in", "tot-net-out", "tot-cmds")], replies

    assert seen(server()) == seen(server(kind="redis8"))


def test_secrets_are_redacted_under_any_name(server):
    with server({"slowlog-log-slower-than": 0}).client() as client:
        names = "primaryauth", "MASTERAUTH", "tls-key-file-pass", "tls-client-key-file-pass", "requirepas"
        client.pipeline([*(("CONFIG", "SET", name, "hunter2") for name in names), ("CONFIG", "SET", "hz", 1, "hunter2")])
        logged = str(client.call("SLOWLOG", "GET", 100))
        assert "primaryauth" in logged and "hunter2" not in logged


@pytest.mark.peer
def test_acl_rules_may_name_every_command_of_the_peers(server, tmp_path):
    names = set()
    for kind in "redis8", "valkey":
        peer = server(kind=kind)
        names |= {*peer.call("COMMAND", "LIST"), *(b"@" + name for name in peer.call("ACL", "CAT"))}
    users = tmp_path / "users.acl"
    users.write_bytes(b"\xef\xbb\xbfuser app on >pw ~* +@all -@ARRAY -json.get\r\n")
    with server({"aclfile": users}).client() as client:
        replies = client.pipeline([("ACL", "SETUSER", "u", b"-" + name) for name in [*names, b"@nothing", b"nothing"]])
        assert [name for name, reply in zip(names, replies, strict=False) if reply != "OK"] == []
        assert all(isinstance(reply, ReplyError) for reply in replies[-2:])
        assert client.call("ACL", "LIST")[0].endswith(b"+@all -@array -json.get")
