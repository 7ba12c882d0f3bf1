"""Frameworks that search, unchanged."""

import sys

import pytest
from harness import ROOT, cache_dir
from programs import run_program

sys.path.append(str(ROOT / "tests" / "clients"))

from libraries import LANGCHAIN_PACKAGES, LLAMA_INDEX_PACKAGES, REDISVL_PACKAGES, install_node, install_python

PROGRAMS = ROOT / "tests" / "clients" / "search"


@pytest.fixture
def url(server):
    return f"redis://{server({'shards': 2}).address}"


@pytest.mark.peer
def test_langchain_and_node_redis_4(url):
    modules = install_node(cache_dir() / "programs" / "langchain", LANGCHAIN_PACKAGES)
    run_program("node", PROGRAMS / "with_langchain.cjs", url, environment={"NODE_PATH": modules})


@pytest.mark.peer
def test_llama_index(url):
    python = install_python(cache_dir() / "programs" / "llama", LLAMA_INDEX_PACKAGES, "--no-compile")
    run_program(python, PROGRAMS / "with_llama_index.py", url)


@pytest.mark.peer
def test_redisvl(url):
    run_program(install_python(cache_dir() / "programs" / "redisvl", REDISVL_PACKAGES, "--no-compile"), PROGRAMS / "with_redisvl.py", url)
