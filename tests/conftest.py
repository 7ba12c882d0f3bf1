"""Sets up the queue, measures each test, and prints the summary. The fixtures for servers are in `system/conftest.py`."""

import json
import os
import tempfile
import time
from pathlib import Path

import pytest
from harness import alone
from programs import run_program
from scheduling import Controller, Worker, read_times, write_times

CPU_BEFORE_S = pytest.StashKey[float]()
SUMMARY = pytest.StashKey[list]()


def pytest_addoption(parser):
    parser.addoption("--record-times", action="store_true", help="write the times of this run to tests/times.txt")


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(Worker())
        return
    directory = tempfile.TemporaryDirectory(prefix="kvorum-queue-")
    config.add_cleanup(directory.cleanup)
    config.pluginmanager.register(Controller(Path(directory.name) / "jobs.json"))
    config.pluginmanager.register(Report(config))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    collected = list(items)
    result = yield
    # Otherwise the tests that `-k` selects would run on the server of an earlier build.
    if config.option.keyword:
        items[:0] = [item for item in collected if item.name == "test_server_compiles" and item not in items]
    for item in items:
        # In a run of selected tests, the first of these waits for the compiler.
        if "rust_tests" in item.fixturenames:
            item.add_marker(pytest.mark.timeout(5400), append=False)
    return result


def cpu_s():
    """The CPU time of this process, and of all that it has waited for."""
    return sum(os.times()[:4])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    item.stash[CPU_BEFORE_S] = cpu_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.skipped and item.get_closest_marker("required_in_ci") and os.environ.get("CI"):
        report.outcome, report.longrepr = "failed", f"CI must run this case, but it was skipped: {call.excinfo.value}"
    # A report takes its attributes along from a worker to the controller.
    if call.when == "teardown":
        report.cpu_s = cpu_s() - item.stash.get(CPU_BEFORE_S, cpu_s())
        report.summary = item.stash.get(SUMMARY, [])
    return report


class Report:
    """Collects times and summary lines."""

    def __init__(self, config):
        self.config = config
        self.begun = time.monotonic()
        self.times = {}
        self.ended = set()
        self.not_passed = set()
        self.lines = []

    def pytest_runtest_logreport(self, report):
        wall_s, _ = self.times.get(report.nodeid, (0, 0))
        self.times[report.nodeid] = (wall_s + report.duration, getattr(report, "cpu_s", 0))
        self.lines += getattr(report, "summary", [])
        if not report.passed and not hasattr(report, "wasxfail"):
            self.not_passed.add(report.nodeid)
        if report.when == "teardown" or report.failed:
            self.ended.add(report.nodeid)
        if report.failed:
            self.config.get_terminal_writer().line(f"\nfailed: {report.nodeid}\n{report.longreprtext[-2000:]}")

    def pytest_terminal_summary(self, terminalreporter):
        if self.lines:
            terminalreporter.section("notes")
            terminalreporter.line("\n".join(self.lines))
        if len(self.times) > 1:
            terminalreporter.section("slowest tests")
            for name, (wall_s, cpu_s) in sorted(self.times.items(), key=lambda row: row[1], reverse=True)[:10]:
                terminalreporter.line(f"{wall_s:5.0f} s, CPU {cpu_s:5.0f} s  {name}")
            total_cpu_s = sum(cpu_s for _, cpu_s in self.times.values())
            terminalreporter.line(f"{time.monotonic() - self.begun:5.0f} s, CPU {total_cpu_s:5.0f} s  the whole run")

    def pytest_sessionfinish(self, session):
        if self.config.option.record_times:
            option, recorded = self.config.option, read_times()
            ran_all = not option.keyword and self.config.args == ["tests"] and len(self.ended) >= session.testscollected
            kept = {name: times for name, times in recorded.items() if name in self.times or not ran_all}
            write_times(kept | {name: self.times[name] for name in self.ended - self.not_passed})


@pytest.fixture
def summary(request):
    """Lines to print at the end of the run."""
    return request.node.stash.setdefault(SUMMARY, [])


@pytest.fixture
def rust_tests(request, tmp_path_factory):
    """Builds the Rust tests and the differential client, once for each run. Returns nextest's list of the binaries."""
    shared = tmp_path_factory.getbasetemp()
    shared = shared.parent if hasattr(request.config, "workerinput") else shared
    listing, begun = shared / "rust-tests.json", shared / "rust-tests-begun"
    with alone("build-tests"):
        if not begun.exists():
            begun.touch()
            run_program("scripts/build-tests", listing, low_priority=True)
    if not listing.exists():
        pytest.fail("the Rust tests did not compile", pytrace=False)
    return listing


@pytest.fixture
def rust_test_binary(rust_tests):
    """`rust_test_binary(name)` is the path of the program that was built from `tests/NAME.rs`."""
    return lambda name: json.loads(rust_tests.read_text())["rust-binaries"][f"kvorum::{name}"]["binary-path"]
