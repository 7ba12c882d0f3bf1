"""kvorum as a Redis server's master, replica and MIGRATE source."""

import socketserver
import subprocess
import threading

import pytest
from harness import HOST, Client, ReplyError, free_port, info, start_process, wait_until


def replication(node):
    with node.client() as client:
        return info(client, "replication")


@pytest.mark.peer
def test_replicas_attached_at_different_times_can_follow_each_other(server):
    master = server({"repl-ping-replica-period": 3600})
    early, late = (server({"repl-diskless-sync-delay": 0}, kind="redis") for _ in range(2))
    for replica in (early, late):
        replica.call("REPLICAOF", HOST, master.port)
        wait_until("the copy", lambda replica=replica: replication(replica)["master_link_status"] == "up")
        with master.client() as client:
            total = client.pipeline([("INCR", "counter")] * 20)[-1]
        wait_until("the stream", lambda replica=replica, total=total: replica.call("GET", "counter") == b"%d" % total)
    wait_until("the stream", lambda: early.call("GET", "counter") == b"40")
    early.call("REPLICAOF", "NO", "ONE")
    early.call("SET", "promoted", 1)
    late.call("REPLICAOF", HOST, early.port)
    wait_until("the new master's data", lambda: late.call("GET", "promoted") == b"1")
    assert late.call("GET", "counter") == b"40"


@pytest.mark.peer
def test_sentinel_promotes_the_real_replica_during_an_import(server, tmp_path):
    master = server({"repl-diskless-sync-delay": 0}, kind="redis")
    # Sentinel prefers lower numbers, and assumes 100 where INFO has none.
    replica, importer = server({"replica-priority": 101}, kind="redis"), server()
    for node in (replica, importer):
        node.call("REPLICAOF", HOST, master.port)
        wait_until("the copy", lambda node=node: replication(node)["master_link_status"] == "up")
    port, config = free_port(), tmp_path / "sentinel.conf"
    config.write_text(
        f"port {port}\nbind {HOST}\ndir {tmp_path}\nsentinel monitor main {HOST} {master.port} 1\n"
        "sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 5000\n"
    )

    def ask(*args):
        try:
            with Client(port) as client:
                return client.call("SENTINEL", *args, "main")
        except ConnectionRefusedError:
            return []

    def offered():
        fields = [dict(zip(each[::2], each[1::2], strict=True)) for each in ask("REPLICAS")]
        return [(int(each[b"port"]), each[b"slave-priority"]) for each in fields]

    sentinel = start_process([master.program, config, "--sentinel"], stdout=subprocess.DEVNULL)
    try:
        wait_until("Sentinel offers only the real replica", lambda: offered() == [(replica.port, b"101")], 30)
        master.kill()
        wait_until("a new master", lambda: int(ask("GET-MASTER-ADDR-BY-NAME")[1]) == replica.port)
    finally:
        sentinel.kill()
        sentinel.wait()


@pytest.fixture
def scripted_master():
    """`scripted_master(copy, commands)` plays a master that sends a copy and a stream. It returns the port."""
    started = []

    def start(copy, commands):
        stream, history = b"".join(map(Client.encode, commands)), b"a" * 40
        facts = b"role:master\r\nmaster_replid:%s\r\nmaster_repl_offset:%d\r\n" % (history, len(stream))
        replies = {
            b"INFO": b"$%d\r\n%s\r\n" % (len(facts), facts),
            b"PSYNC": b"+FULLRESYNC %s 0\r\n$%d\r\n%s%s" % (history, len(copy), copy, stream),
        }

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                while header := self.rfile.readline():
                    args = [self.rfile.readline().strip() for _ in range(2 * int(header[1:]))][1::2]
                    if args[:2] != [b"REPLCONF", b"ACK"]:
                        self.wfile.write(replies.get(args[0], b"+OK\r\n"))

        listener = socketserver.ThreadingTCPServer((HOST, 0), Handler)
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=(0.02,), daemon=True).start()
        started.append(listener)
        return listener.server_address[1]

    yield start
    for listener in started:
        listener.shutdown()
        listener.server_close()


def import_until_settled(node, port):
    node.call("REPLICAOF", HOST, port)
    # A late poll of the source turns "level" into "behind" again.
    return wait_until("the import settles", lambda: (now := replication(node))["import_state"] in ("level", "stopped") and now)


def test_import_takes_field_options_in_the_order_of_redis_8_8(server, scripted_master):
    node, time = server(), 4_000_000_000_000
    commands = [
        f"hsetex h FIELDS 2 a 1 b 2 PXAT {time}",
        "hsetex h FNX FIELDS 1 FIELDS 3 KEEPTTL",
        f"hpexpireat h {time + 1} FIELDS 1 FIELDS NX",
        f"HPEXPIREAT h {time + 2} FIELDS 1 b GT GT",
    ]
    status = import_until_settled(node, scripted_master(b"REDIS0014\xff" + bytes(8), map(str.split, commands)))
    assert status["import_state"] == "level", status["import_problem"]
    assert node.call("HPEXPIRETIME", "h", "FIELDS", 3, "a", "FIELDS", "b") == [time, time + 1, time + 2]


def test_import_names_a_key_that_it_cannot_read(server, scripted_master):
    node = server()
    status = import_until_settled(node, scripted_master(b"REDIS0014\xfe\x02\x1c\x05array\xff" + bytes(8), []))
    assert "key array in database 2" in status["import_problem"]
    with pytest.raises(ReplyError, match="key array"):
        node.call("REPLICAOF", "NO", "ONE")


@pytest.mark.peer
def test_a_tracking_client_hears_of_its_own_migrate(server):
    node, target = server(), server(kind="redis")
    node.call("SET", "key", 1)
    with node.client(10) as client:
        client.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "key")])
        client.send(Client.encode(("MIGRATE", HOST, target.port, "key", 0, 10000)))
        received = b""
        while b"+OK" not in received or b"invalidate\r\n*1\r\n$3\r\nkey" not in received:
            received += client.socket.recv(4096) or pytest.fail("the connection closed")
