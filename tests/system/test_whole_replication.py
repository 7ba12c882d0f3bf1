"""A live import or export has all data or fails, and nobody reads half of it."""

import os
import socketserver
import threading

import pytest
import test_redis_replication
from backups import Archive
from harness import HOST, Client, ReplyError, info, wait_until
from test_copy_sources import encode
from test_extension_transfer import FILTER
from test_redis_files import aux, rdb, string
from test_redis_replication import import_until_settled, replication
from test_switching import text
from test_whole_copies import INDEXES, LONG_NUMBER, define, module_data

scripted_master = test_redis_replication.scripted_master

FILE = rdb(string(b"first"), *(b"\0" + text(b"%d" % number) + text(os.urandom(100_000)) for number in range(60)), string(b"last"))


@pytest.fixture
def master():
    """`master(file, answer)` returns a port, and an event that releases the file's last bytes. `answer` serves FT.*."""
    started = []

    def start(file, answer=None):
        released = threading.Event()

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                for header in filter(bytes.strip, self.rfile):
                    args = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(header[1:]))]
                    if args[0] == b"PSYNC":
                        self.wfile.write(b"+FULLRESYNC one 0\r\n$%d\r\n" % len(file) + file[:-15])
                        released.wait()
                        self.wfile.write(file[-15:])
                    elif args[0] == b"INFO":
                        self.wfile.write(encode(b"role:master\r\nmaster_replid:one\r\nmaster_repl_offset:0\r\n"))
                    elif args[:2] != [b"REPLCONF", b"ACK"]:
                        self.wfile.write(encode(answer(args) if args[0].startswith(b"FT.") else "OK"))

        listener = socketserver.ThreadingTCPServer((HOST, 0), Handler)
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=(0.02,), daemon=True).start()
        started.append((listener, released))
        return listener.server_address[1], released

    yield start
    for listener, released in started:
        released.set()
        listener.shutdown()
        listener.server_close()


def begin_load(node, port):
    node.call("REPLICAOF", HOST, port)
    wait_until("the first keys", lambda: replication(node)["import_copied_keys"] != "0")


def assert_closed(client):
    for command in (["GET", "first"], ["DBSIZE"], ["SCAN", 0], ["EVAL_RO", "return 1", 0], ["SAVE"]):
        with pytest.raises(ReplyError, match="LOADING"):
            client.call(*command)
    with pytest.raises(ReplyError, match="READONLY"):
        client.call("SET", "key", 1)


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.heavy)])
def test_no_node_serves_a_half_loaded_full_sync(server, cluster, master, count):
    nodes = cluster(shards=2).nodes if count > 1 else [server()]
    port, released = master(FILE)
    with nodes[-1].client() as earlier:
        assert earlier.call("GET", "first") is None
        begin_load(nodes[0], port)
        for client in (earlier, *nodes):
            assert_closed(client)
        released.set()
        wait_until("the import", lambda: replication(nodes[0])["import_state"] == "level")
        assert earlier.call("EXISTS", "first", "last") == 2


def test_a_half_loaded_full_sync_stays_closed_until_it_is_accepted(server, master):
    node = server()
    begin_load(node, master(FILE)[0])
    node.kill()
    assert_closed(node.start())
    node.call("REPLICAOF", "NO", "ONE", "FORCE")
    assert node.call("MGET", "first", "last") == [b"v", None]


def test_a_half_loaded_full_sync_does_not_replace_the_last_save(server, master):
    node = server({"appendonly": "no", "save": "1 1"})
    node.call("SAVE")
    saved = (node.directory / "dump.rdb").read_bytes()
    begin_load(node, master(FILE)[0])
    loaded_at = int(info(node, "server")["uptime_in_seconds"])
    wait_until("the save point is overdue", lambda: int(info(node, "server")["uptime_in_seconds"]) > loaded_at + 2)
    assert node.stop() == 0
    assert (node.directory / "dump.rdb").read_bytes() == saved


def test_a_half_loaded_full_sync_gets_no_backup_mark(server, master, tmp_path):
    archive = Archive(tmp_path)
    node = server(archive.settings)
    wait_until("a mark", lambda: archive.mark(node, "empty"))
    port, released = master(FILE)
    begin_load(node, port)
    with pytest.raises(ReplyError, match="only some keys"):
        node.call("BACKUP", "MARK", "half")
    released.set()
    wait_until("a mark", lambda: archive.mark(node, "whole"))
    archive.restore(target := server(), "--mark", "whole")
    assert target.call("EXISTS", "first", "last") == 2


LOSSES = {
    "filter": (rdb(FILTER), [["RENAME", "seen", "other"]], "key seen"),
    "number": (rdb(LONG_NUMBER), [], "123456789012345678901"),
    "module data": (rdb(module_data("scdtype00", b"\x02\x01")), [], "scdtype00"),
    "command": (rdb(aux(b"redis-ver", b"8")), [["TS.ADD", "series", 1, 1]], "TS.ADD series"),
    "index": (rdb(), [["FT._CREATEIFNX", "odd", "SCHEMA", "n", "MYSTERY"]], " odd "),
    "streamed number": (rdb(), [["JSON.SET", "pi", ".", "3.14159265358979323846"]], "3.14159"),
}


@pytest.mark.parametrize("loss", LOSSES)
def test_a_live_import_stops_at_a_loss_unless_it_is_accepted(server, scripted_master, loss):
    (file, commands, words), node = LOSSES[loss], server()
    port = scripted_master(file, [*commands, ["SET", "last", 1]])
    problem = import_until_settled(node, port)["import_problem"]
    assert words in problem and "accept-data-loss" in problem
    node.call("CONFIG", "SET", "accept-data-loss", "yes")
    status = import_until_settled(node, port)
    assert status["import_state"] == "level" and status["import_skipped_module_data"] != "0"
    assert node.call("GET", "last") == b"1" and words in node.log_tail(100)


@pytest.mark.parametrize("denied", [b"FT._LIST", b"FT.INFO", b"FT.ALIASLIST", None])
def test_a_live_import_needs_all_definitions(server, master, denied):
    described, node = define(server()), server()
    node.call("FT.CREATE", "shop", "SCHEMA", "outdated", "TAG")

    def answer(args):
        with described.client() as client:
            return ReplyError("NOPERM no") if args[0] == denied else client.pipeline([args])[0]

    port, released = master(rdb(INDEXES), answer)
    released.set()
    status = import_until_settled(node, port)
    if denied:
        assert status["import_state"] == "stopped" and "NOPERM" in status["import_problem"]
    else:
        assert status["import_state"] == "level" and "price" in str(node.call("FT.INFO", "store"))


def full_sync(node):
    with node.client() as client:
        client.send(Client.encode(["PSYNC", "?", "-1"]))
        with client.socket.makefile("rb") as stream:
            return next(filter(bytes.strip, stream)).decode()


@pytest.mark.parametrize(("write", "words"), [("BF.ADD seen 1", "key seen"), ("FT.CREATE shop SCHEMA n TAG", "such as shop")])
def test_a_replica_that_would_lack_data_gets_no_full_sync(server, write, words):
    node = server({"shards": 2})
    assert full_sync(node).startswith("+FULLRESYNC")
    node.call(*write.split())
    for _ in range(2):
        assert words in (reply := full_sync(node)) and "accept-data-loss" in reply
    node.call("CONFIG", "SET", "accept-data-loss", "yes")
    assert full_sync(node).startswith("+FULLRESYNC")


def is_level(node):
    line = replication(node).get("slave0", "")
    return "state=online" in line and line.endswith("lag_bytes=0")


@pytest.mark.peer
@pytest.mark.parametrize(
    ("kind", "write", "words"),
    [
        ("redis8", "BF.ADD seen 1", "key seen"),
        ("redis8", "FT.CREATE shop SCHEMA n TAG", "such as shop"),
        ("redis8", "JSON.SET order $ {}", "JSON module"),
        ("redis", "HEXPIRE hash 9000 FIELDS 1 field", "Redis 7.4"),
        ("valkey", "XDELEX stream IDS 1 1-1", "Redis 8.2"),
    ],
)
def test_a_replica_that_misses_a_write_is_cut_off(server, kind, write, words):
    node, replica = server(), server(kind=kind)
    node.call("HSET", "hash", "field", 1)
    node.call("XADD", "stream", "1-1", "field", 1)
    replica.call("REPLICAOF", HOST, node.port)
    wait_until("the replica is level", lambda: is_level(node))
    node.call(*write.split())
    assert not is_level(node)
    wait_until("the replica logs the refusal", lambda: words in replica.log_tail(100))
    assert replication(replica)["master_link_status"] == "down" and words in node.log_tail(100)


@pytest.mark.peer
@pytest.mark.parametrize("kind", ["redis8", "valkey"])
def test_a_replica_that_knows_a_newer_command_goes_on(server, kind):
    node, replica = server(), server({"propagation-error-behavior": "panic"}, kind=kind)
    replica.call("REPLICAOF", HOST, node.port)
    wait_until("the replica is level", lambda: is_level(node))
    node.call("HSETEX", "hash", "EX", 9000, "FIELDS", 1, "field", 1)
    wait_until("the replica is level", lambda: is_level(node))
    assert "failed" not in node.log_tail(100) and replica.call("HTTL", "hash", "FIELDS", 1, "field")[0] > 0
    node.call("RESTORE", "restored", 0, node.call("DUMP", "hash"))
    wait_until("the whole hash", lambda: replica.call("HTTL", "restored", "FIELDS", 1, "field")[0] > 0)


@pytest.mark.peer
def test_valkey_gets_no_stream_without_its_producers(server):
    node, replica = server(), server(kind="valkey")
    node.call("XADD", "jobs", "IDMP", "producer", "message", "*", "field", 1)
    replica.call("REPLICAOF", HOST, node.port)
    wait_until("the replica logs the refusal", lambda: "IDMP state of stream jobs" in replica.log_tail(100))
