"""Runs the examples of docs/develop/search.md on a free port, and checks the output that the page shows."""

import re
import shlex
import subprocess
import sys

import pytest
from harness import HOST, ROOT, cache_dir

sys.path.append(str(ROOT / "tests" / "clients"))

from libraries import EMBEDDING_PACKAGES, install_python

PAGE = ROOT / "docs/develop/search.md"
ADDRESS = 'host="127.0.0.1", port=6379'


def blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)


def output_of(*command):
    done = subprocess.run(command, check=False, capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=400)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_commands_print_what_is_shown(server):
    node = server()
    steps = re.split(r"^\$ ", "".join(blocks("console")), flags=re.MULTILINE)[1:]
    assert steps, "no example was found"
    for step in steps:
        line, shown = step.split("\n", 1)
        program, *command = shlex.split(line)
        assert program == "redis-cli" and not command[0].startswith("-"), f"this test cannot run `{line}`"
        assert output_of(program, "--no-raw", "-h", HOST, "-p", str(node.port), *command) == shown, line


@pytest.mark.peer
def test_the_program_prints_what_is_shown(server):
    [program], [shown] = blocks("python"), blocks("text")
    assert set(blocks("sh")[0].removeprefix("pip install").split()) == set(EMBEDDING_PACKAGES)
    assert ADDRESS in program, "the program would connect to another server"
    program = program.replace(ADDRESS, f"host={HOST!r}, port={server().port}")
    assert output_of(install_python(cache_dir() / "clients" / "embedding", EMBEDDING_PACKAGES), "-c", program) == shown
