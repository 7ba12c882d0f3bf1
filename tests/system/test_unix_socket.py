"""The Unix socket: its file, its clients, and `port 0`."""

import grp
import os
import socket
import stat
import subprocess
import tempfile
from pathlib import Path

import pytest
from harness import Client, free_port, info, kvorum_binary, wait_until


class UnixClient(Client):
    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(30)
        self.socket.connect(str(path))
        self.buffer, self.at = bytearray(), 0


@pytest.fixture
def path():
    """pytest's own directories can be too deep for a socket address."""
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory) / "k.sock"


def answers(path) -> bool:
    with UnixClient(path) as client:
        return client.call("PING") == "PONG"


def refusal(node) -> str:
    done = subprocess.run(node.command(), capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1, done
    return done.stderr


def test_clients_are_served_and_described(server, path):
    node = server({"unixsocket": path, "slowlog-log-slower-than": 0})
    with UnixClient(path) as client, node.client() as monitor:
        value = os.urandom(3_000_000)
        assert client.pipeline([("SET", "k", value), ("GET", "k"), ("GET", "k")]) == ["OK", value, value]
        line = client.call("CLIENT", "INFO").decode()
        assert f" addr={path}:0 laddr={path}:0 " in line and " flags=U " in line
        assert client.call("SLOWLOG", "GET", 1)[0][4] == f"{path}:0".encode()
        assert info(client, "server")["listener2"] == f"name=unix,bind={path}"
        monitor.call("MONITOR")
        client.call("PING")
        assert monitor.read().endswith(f'[0 unix:{path}] "PING"')
        client.send(b"BLPOP list 0\r\n")
        node.call("RPUSH", "list", "x")
        assert client.read() == [b"list", b"x"]
        assert node.call("CLIENT", "KILL", "ADDR", f"{path}:0") == 1
        assert client.socket.recv(1) == b""
    assert node.stop() == 0 and not path.exists()


def test_port_0_opens_no_tcp_port_and_clients_are_local(server, path):
    node = server({"unixsocket": path, "port": 0, "enable-debug-command": "local"}, start=False)
    node.launch()
    wait_until("the socket answers", lambda: answers(path))
    links = Path(f"/proc/{node.process.pid}/fd")
    descriptors = wait_until("no descriptor is closed meanwhile", lambda: set(map(os.readlink, links.iterdir())))
    tables = [table for table in (Path("/proc/net/tcp"), Path("/proc/net/tcp6")) if table.exists()]
    tcp = {f"socket:[{line.split()[9]}]" for table in tables for line in table.read_text().splitlines()[1:]}
    assert not descriptors & tcp
    with UnixClient(path) as client:
        assert info(client, "server")["tcp_port"] == "0"
        assert client.call("DEBUG", "SLEEP", 0) == "OK"
    clustered = {"unixsocket": f"{path}2", "port": 0, "cluster-enabled": "yes", "cluster-port": free_port()}
    assert "needs a TCP port" in refusal(server(clustered, start=False))


@pytest.mark.parametrize("lines", ["port 0", 'bind ""'])
def test_a_redis_file_can_leave_nothing_to_listen_on(tmp_path, lines):
    (tmp_path / "redis.conf").write_text(f"bind 127.0.0.1\nport {free_port()}\n{lines}\n")
    command = [kvorum_binary(), "server", "redis.conf"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 1 and "listen nowhere" in done.stderr, done


def test_permissions_and_group(server, path):
    groups = grp.getgrall() if os.geteuid() == 0 else map(grp.getgrgid, [os.getegid(), *os.getgroups()])
    group = list(groups)[-1]
    node = server({"unixsocket": path, "unixsocketperm": "760", "unixsocketgroup": group.gr_name})
    assert (stat.S_IMODE(path.stat().st_mode), path.stat().st_gid) == (0o760, group.gr_gid)
    node.stop()
    node = server({"unixsocket": path}, prefix=["sh", "-c", 'umask 007 && exec "$@"', "sh"])
    assert stat.S_IMODE(path.stat().st_mode) == 0o770
    node.stop()
    assert "no group 'no-such'" in refusal(server({"unixsocket": path, "unixsocketgroup": "no-such"}, start=False))
    assert not path.exists()


def test_only_a_stale_socket_is_replaced(server, path):
    first = server({"unixsocket": path})
    second = server({"unixsocket": path}, start=False)
    assert "another process is listening" in refusal(second) and answers(path)
    first.kill()
    assert path.exists()
    second.start()
    assert answers(path)
    # A file that has taken its place is neither removed at exit nor at the next start.
    path.unlink()
    path.write_text("data")
    second.stop()
    assert "is not a socket" in refusal(second) and path.read_text() == "data"


def test_a_relative_path_is_in_dir_however_long_that_is(server, tmp_path, monkeypatch):
    node = server({"unixsocket": "k.sock"}, directory=tmp_path / ("d" * 120))
    monkeypatch.chdir(node.directory)
    assert answers("k.sock")
    assert "longer than 107 bytes" in refusal(server({"unixsocket": "s" * 108}, start=False))
