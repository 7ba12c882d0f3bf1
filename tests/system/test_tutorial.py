"""Follows docs/start/tutorial.md in a shell, with free ports in place of the page's, and checks the output that it shows."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from harness import HOST, ROOT, cache_dir, free_port, kvorum_binary, started, wait_until

sys.path.append(str(ROOT / "tests" / "clients"))

from libraries import install_python

PAGE = ROOT / "docs/start/tutorial.md"
DIRECTORY = "/tmp/kvorum-tutorial"
PORT = re.compile(r"\b1?700\d\b")
# A fenced block, and the name of the file to save it as.
BLOCK = re.compile(r"(?:`([\w.]+)`:\n\n)?^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def is_shown(printed, shown):
    """Whether a command printed what the page shows. `…` stands for part of a line or, by itself, for any lines."""
    lines = (
        r"(?:.*\n)*" if line == "…" else ".+".join(map(re.escape, line.split("…"))) + r"\n"
        for line in shown.splitlines()
    )
    return re.fullmatch("".join(lines), printed) is not None


class Daemon:
    """A node that has left the test's process group. Its working directory tells it from a later user of its ID."""

    def __init__(self, pidfile, home):
        self.pid, self.home = int(pidfile.read_text()), home

    def poll(self):
        """None while it runs, like `Popen.poll`."""
        with suppress(OSError):
            if Path(f"/proc/{self.pid}/cwd").readlink().is_relative_to(self.home):
                return None
        return 0


class Terminal:
    """Runs each command in a new shell, after the earlier commands that changed the directory or the environment."""

    def __init__(self, home):
        self.home, self.directory = home, home / "tutorial"
        self.state, self.daemons = [], {}
        programs = {
            "kvorum": [os.path.abspath(kvorum_binary())],
            "python3": [install_python(cache_dir() / "clients" / "python")],
            # Replies are formatted as on a terminal.
            "redis-cli": [shutil.which("redis-cli"), "--no-raw"],
        }
        (home / "bin").mkdir()
        for name, command in programs.items():
            (home / "bin" / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
            (home / "bin" / name).chmod(0o700)
        # Until the page names a node, `kvorum` must not fall back to the default port.
        self.environment = {
            "PATH": f"{home / 'bin'}:{os.environ['PATH']}",
            "TMPDIR": str(home),
            "KVORUM_NODE": f"{HOST}:{free_port()}",
        }

    def run(self, line):
        options = {"cwd": self.home, "env": self.environment, "stdin": subprocess.DEVNULL, "timeout": 120}
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        try:
            return subprocess.run(["sh", "-ec", "\n".join([*self.state, line])], check=False, **options, **streams)
        finally:
            self.adopt_daemons()

    def adopt_daemons(self):
        for pidfile in self.directory.glob("*/kvorum.pid"):
            with suppress(FileNotFoundError, ValueError):
                daemon = Daemon(pidfile, self.home)
                if self.daemons.setdefault(daemon.pid, daemon) is daemon:
                    started.append((daemon, False))

    def running(self):
        return [daemon for daemon in self.daemons.values() if daemon.poll() is None]

    def follow(self, line, shown):
        assert not line.startswith("redis-cli") or line.startswith("redis-cli -p "), "this would use the default port"
        if line == "kvorum cluster status":
            self.wait_for_status(line, shown)
            return
        done = self.run(line)
        assert done.returncode == 0 and is_shown(done.stdout, shown), f"$ {line}\n{done.stdout}"
        if line.startswith(("cd ", "export ")):
            self.state.append(line)

    def wait_for_status(self, line, shown):
        """The page has its reader wait for elections and for nodes to catch up."""

        def has_settled():
            printed = self.run(line).stdout
            print(printed)
            return is_shown(printed, shown)

        wait_until(f"the status is\n{shown}", has_settled)


@pytest.fixture
def terminal(tmp_path):
    made = Terminal(tmp_path.resolve())
    yield made
    for daemon in made.running():
        with suppress(ProcessLookupError):
            os.kill(daemon.pid, signal.SIGKILL)


@pytest.mark.peer
def test_the_tutorial_works(terminal):
    page = PAGE.read_text()
    ports = {port: str(free_port()) for port in set(PORT.findall(page))}
    page = PORT.sub(lambda port: ports[port[0]], page).replace(DIRECTORY, str(terminal.directory))
    for name, language, text in BLOCK.findall(page):
        if name:
            (terminal.directory / name).write_text(text)
            continue
        assert language == "console" and text.startswith("$ "), f"this test cannot run:\n{text}"
        for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
            terminal.follow(*step.split("\n", 1))
    assert len(terminal.daemons) == 5, "four nodes were started, one of them twice"
    wait_until("the last command has stopped all nodes", lambda: not terminal.running())


def test_other_output_is_noticed():
    assert is_shown("a\nb\nc: 12 keys\n", "a\n…\nc: … keys\n")
    assert not is_shown('"90"\n', '"100"\n')
    assert not is_shown("OK\n(error) ERR\n", "OK\n")
    assert not is_shown("a: 1\nb keys\n", "a: … keys\n")
    assert not is_shown("a warning\n", "")
