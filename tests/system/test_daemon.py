"""`daemonize` and `pidfile`."""

import os
import signal
import socket
import stat
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from harness import info, kvorum_binary, wait_until
from test_restored import grown_from_one, restore, write

DAEMON = {"daemonize": "yes", "pidfile": "k.pid"}


@pytest.fixture
def start():
    """`start(node, configuration=None)` runs the command that starts a daemon, which is killed when the test ends."""
    pidfiles = []

    def run(node, configuration=None):
        pidfiles.append(node.directory / "k.pid")
        command = [kvorum_binary(), "server", "-"] if configuration else node.command()
        # This returns only if the daemon has let go of the pipes.
        return subprocess.run(command, input=configuration, capture_output=True, text=True, timeout=60, check=False)

    yield run
    for pidfile in set(pidfiles):
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(pidfile.read_text()), signal.SIGKILL)


def test_a_daemon_is_ready_when_its_command_returns(server, start, tmp_path):
    node = server({**DAEMON, "logfile": tmp_path / "log"}, start=False)
    done = start(node)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert node.call("SET", "k", "v") == "OK"
    pidfile = node.directory / "k.pid"
    pid = int(pidfile.read_text())
    with node.client() as client:
        assert int(info(client, "server")["process_id"]) == pid == os.getsid(pid)
    assert {os.readlink(f"/proc/{pid}/fd/{number}") for number in range(3)} == {"/dev/null"}
    assert any(name.read_text().startswith("jemalloc_bg") for name in Path(f"/proc/{pid}/task").glob("*/comm"))

    again = start(node)
    assert again.returncode == 1 and "Address already in use" in again.stderr
    assert "Address already in use" in (tmp_path / "log").read_text()
    assert int(pidfile.read_text()) == pid

    os.kill(pid, signal.SIGTERM)
    wait_until("the PID file is removed", lambda: not pidfile.exists())
    assert start(node).returncode == 0 and node.call("GET", "k") == b"v"


def test_a_failed_start_leaves_no_pidfile(server, start):
    node = server({**DAEMON, "unixsocket": "absent/k.sock"}, start=False)
    done = start(node)
    assert done.returncode == 1 and "unixsocket" in done.stderr and "log is discarded" in done.stdout
    assert not (node.directory / "k.pid").exists()


def test_systemd_keeps_the_process_in_the_foreground(server):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        name = f"kvorum-test-{os.getpid()}"
        systemd.bind(f"\0{name}")
        node = server(DAEMON, prefix=["env", f"NOTIFY_SOCKET=@{name}", "sh", "-c", 'umask 022 && exec "$@"', "sh"])
        pidfile = node.directory / "k.pid"
        assert pidfile.read_text() == f"{node.process.pid}\n"
        assert stat.S_IMODE(pidfile.stat().st_mode) == 0o644
        assert node.stop() == 0 and not pidfile.exists()


def test_other_files_are_not_taken_for_the_pidfile(server, tmp_path):
    pidfile = tmp_path / "k.pid"
    pidfile.write_text("data")
    node = server({"pidfile": pidfile})
    assert "is not a PID file" in node.log_tail()
    assert node.stop() == 0 and pidfile.read_text() == "data"
    pidfile.write_text("12345678\n")
    node.start()
    assert int(pidfile.read_text()) == node.process.pid
    pidfile.write_text("12345678\n")
    assert node.stop() == 0 and pidfile.exists()


@pytest.mark.heavy
def test_a_daemon_restarts_itself_with_its_pid_and_its_standard_input(cluster, start, tmp_path):
    """A node restarts itself when it learns that its directory is an old copy."""
    made, backup = grown_from_one(cluster, "files")
    first, *others = made.nodes
    for node in others:
        node.kill()
    restore(first, backup)
    log, pidfile = tmp_path / "log", first.directory / "k.pid"
    own = {"bind": first.host, "port": first.port, "dir": first.directory, "appendonly": "yes", "logfile": log}
    lines = [f'{name} "{value}"\n' for name, value in {**first.settings, **own, **DAEMON}.items()]
    assert start(first, "".join(lines)).returncode == 0
    pid = pidfile.read_text()
    write(first, "fork")
    for node in others:
        node.start()
    wait_until("the node has restarted", lambda: log.read_text().count("Ready to accept connections") == 2)
    with first.client() as client:
        assert pidfile.read_text() == pid == info(client, "server")["process_id"] + "\n"
