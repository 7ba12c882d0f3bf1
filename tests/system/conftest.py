"""Fixtures of the system tests. Whatever a fixture starts or mounts is removed when the test ends."""

import itertools
import os
import signal
import subprocess

import pytest
from harness import ENGINES, Cluster, Server
from network import Network
from network import make as make_behind


def pytest_runtest_setup(item):
    if item.get_closest_marker("root") and os.geteuid() != 0:
        pytest.skip("needs root")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of each server's log to the report of a failed test."""
    report = yield
    if report.failed and call.when == "call":
        for node in item.funcargs.get("servers", []):
            if hasattr(node, "log_path"):
                report.sections.append((f"log of {node.directory.name}", node.log_tail()))
    return report


@pytest.fixture(params=ENGINES)
def engine(request):
    """Runs the test once for each storage engine."""
    return request.param


@pytest.fixture
def small_disk(tmp_path):
    """`small_disk(mib, path=None)` mounts a tmpfs of that size and returns its path. Mark the test `root`."""
    mounted = []

    def mount(mib, path=None):
        path = path or tmp_path / f"disk-{len(mounted) + 1}"
        path.mkdir(parents=True, exist_ok=True)
        command = ["mount", "-t", "tmpfs", "-o", f"size={mib}m,mode=700", "kvorum-test", path]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            pytest.skip(f"cannot mount a tmpfs: {done.stderr.strip()}")
        mounted.append(path)
        return path

    yield mount
    for path in reversed(mounted):
        subprocess.run(["umount", "--lazy", path], check=True)


@pytest.fixture
def servers():
    """The servers to kill when the test ends. Append those that the factories below did not make."""
    nodes = []
    yield nodes
    for node in nodes:
        if node.alive:
            node.process.send_signal(signal.SIGCONT)
        node.kill()


@pytest.fixture
def server(tmp_path, servers):
    """`server(settings, engine, kind="kvorum", directory=None, start=True, conditions=None)` makes a `harness.Server`."""
    numbers = itertools.count(1)

    def make(settings=None, engine=None, *, kind="kvorum", directory=None, start=True, conditions=None, **options):
        node = Server(kind, directory or tmp_path / f"{kind}-{next(numbers)}", settings, engine, **options)
        servers.append(node)
        if conditions is not None:
            node.impose(**conditions)
        return node.start() if start else node

    return make


@pytest.fixture
def cluster(tmp_path, servers, request):
    """`cluster(nodes=3, shards=1, replicas=3, settings=None, engine=None, start=True)` makes a `harness.Cluster`.

    With `conditions`, even `{}`, the nodes accept `impose`, and the bus goes through the proxies in `.network`.
    """
    numbers = itertools.count(1)

    def make(nodes=3, shards=1, replicas=3, settings=None, engine=None, *, start=True, conditions=None):
        made = Cluster(tmp_path / f"cluster-{next(numbers)}", nodes, shards, replicas, settings, engine)
        servers.extend(made.nodes)
        if conditions is not None:
            made.network = Network(made.impose(**conditions).nodes)
            request.addfinalizer(made.network.close)
            if start:
                make_behind(made, made.network)
                made.wait_healthy()
        elif start:
            made.start().wait_healthy()
        return made

    return make


@pytest.fixture(params=["server", "cluster"])
def sharded(request, server, cluster):
    """Four entrances to four shards: one server four times, or the nodes of a cluster with more nodes than replicas."""
    if request.param == "server":
        return [server({"shards": 4})] * 4
    return cluster(nodes=4, shards=4, settings={"cluster-balance": "off"}).nodes
