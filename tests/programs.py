"""Runs a program as a test, or as a part of one."""

import os
import re
import shlex
import signal
import subprocess
import tempfile
from contextlib import suppress

import pytest
from harness import CANNOT_RUN, ROOT, cache_dir, start_process

# How long a program may take to clean up after each signal.
GRACE_S = 10
# A make that a test starts must not inherit the job server, which is closed by then, or the ARGS meant for pytest.
NOT_INHERITED = ("MAKEFLAGS", "MFLAGS", "ARGS")
SKIP_LINE = re.compile(r"^ *SKIPPED\b *(.*)", re.MULTILINE)
# Linux may divide the CPU among sessions before it looks at a process's priority; see "autogroup" in sched(7).
AT_LOW_PRIORITY = ["sh", "-c", 'echo 19 2>/dev/null >/proc/self/autogroup; exec nice -n 19 "$@"', "sh"]
# The commits of the releases whose stored data some tests need, by feature level.
RELEASE_OF_LEVEL = {4: "12815b5", 5: "e482f425", 7: "ef2a18c1"}


def released_program(commit):
    """The path of a release's server. Skips the current test if it is not built."""
    program = cache_dir() / "releases" / commit / "kvorum"
    return str(program) if program.is_file() else pytest.skip(f"release {commit} is not built; run `make release-build`")


def program_of_level(level):
    """The server of the release with this feature level. Mark the test `slow`."""
    return released_program(RELEASE_OF_LEVEL[level])


def run_program(*command, environment=None, limit_s=None, low_priority=False):
    """Runs a command in the repository's root, and returns its output. Fails or skips the current test as the program
    did. The test's own timeout also kills the program."""
    command = list(map(str, command))
    status, output = run_in_group(AT_LOW_PRIORITY + command if low_priority else command, environment or {}, limit_s)
    if status not in (0, CANNOT_RUN):
        ending = f"was killed after {limit_s} s" if status is None else f"exited with status {status}"
        pytest.fail(f"`{shlex.join(command)}` {ending}", pytrace=False)
    reasons = SKIP_LINE.findall(output)
    if reasons or status == CANNOT_RUN:
        extent = "did not run" if status == CANNOT_RUN else "skipped some checks"
        pytest.skip(f"{command[0]} {extent}: {'; '.join(reasons) or 'no reason given'}")
    return output


def run_in_group(command, additions, limit_s):
    """Runs a command in its own process group and prints its output. Returns its status, or None at the limit, and
    the output."""
    environment = {name: value for name, value in os.environ.items() if name not in NOT_INHERITED}
    # Otherwise a program that is killed loses the lines that say where it was.
    environment["PYTHONUNBUFFERED"] = "1"
    environment |= {name: str(value) for name, value in additions.items()}
    # A file, because a pipe would stay open for as long as any process that the program left behind.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        process = start_process(command, cwd=ROOT, env=environment, start_new_session=True, **streams)
        try:
            status = process.wait(limit_s)
        except subprocess.TimeoutExpired:
            status = None
        except KeyboardInterrupt:
            # Ctrl-C does not reach another process group.
            signal_group(process, signal.SIGINT)
            raise
        finally:
            # SIGTERM first: on it, the harness kills the children that have groups of their own.
            signal_group(process, signal.SIGTERM)
            signal_group(process, signal.SIGKILL)
            log.seek(0)
            output = log.read()
            print(output, end="")
    return status, output


def signal_group(process, number):
    with suppress(ProcessLookupError, subprocess.TimeoutExpired):
        os.killpg(process.pid, number)
        process.wait(GRACE_S)
