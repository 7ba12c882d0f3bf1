"""The builds, the lints and the Rust tests, as entries of the queue.

cargo locks its build directory, so the lints wait for the server. The Rust tests have a directory of their own.
"""

import re
import sys

import pytest
from harness import ROOT, cache_dir
from programs import run_program

sys.path.append(str(ROOT / "tests" / "clients"))

import libraries

# At low priority, a command may get little of the CPU for most of a run.
pytestmark = pytest.mark.timeout(5400)
# The Rust tests that compute much and wait for nothing.
COMPUTING = (
    "(test(/^(storage|types|cluster::metadata::ring|shard::slots::model)::/) - test(/^storage::rows::/))"
    " | binary(engine_conformance) | binary(faults) | binary(walks)"
)


@pytest.mark.builds("server")
@pytest.mark.needs
def test_server_compiles():
    run_program("make", "build")


@pytest.mark.builds("client_libraries")
@pytest.mark.needs
def test_client_libraries_install():
    """Beside the build, so that no test spends its time limit on a download."""
    clients, programs = cache_dir() / "clients", cache_dir() / "programs"
    libraries.install_python(clients / "python")
    libraries.install_python(clients / "embedding", libraries.EMBEDDING_PACKAGES)
    libraries.install_python(clients / "glide", libraries.GLIDE_PACKAGES)
    libraries.install_python(programs / "python", libraries.PYTHON_PROGRAMS)
    libraries.install_python(programs / "arq", libraries.ARQ_PACKAGES)
    assert (libraries.install_node(clients / "node") / "ioredis").is_dir()
    assert (libraries.install_node(programs / "node", libraries.NODE_PROGRAMS) / "bullmq").is_dir()


@pytest.mark.builds("rust_tests")
@pytest.mark.needs
@pytest.mark.low_priority
def test_rust_tests_compile(rust_test_binary):
    assert rust_test_binary("golden")


@pytest.mark.needs
@pytest.mark.parametrize("part", ["timed", pytest.param("computing", marks=pytest.mark.low_priority)])
def test_rust_tests_pass(rust_tests, summary, part):
    chosen = COMPUTING if part == "computing" else f"not ({COMPUTING})"
    # Given the binaries, nextest does not wait for cargo's lock.
    output = run_program("cargo", "nextest", "run", "--binaries-metadata", rust_tests, "-E", chosen, low_priority=part == "computing")
    summary += [f"Rust tests, {part}: {line}" for line in re.findall(r"Summary \[.*\] (.*?)(?:, \d+ skipped)?$", output, re.MULTILINE)]


@pytest.mark.low_priority
@pytest.mark.needs
@pytest.mark.parametrize("target", ["lint-format", "lint-scripts", "lint-dependencies"])
def test_lint(target, summary):
    output = run_program("make", target, low_priority=True)
    summary += re.findall(r"(?m)^(?:NOTE|advisories):.*", output)


@pytest.mark.low_priority
@pytest.mark.needs("server")
def test_lint_with_the_compiler():
    run_program("make", "--keep-going", "lint-clippy", "lint-rustdoc", "lint-fuzz", low_priority=True)
