"""Chooses the quick suite, sets up the queue, measures each test, and prints the summary. The fixtures for servers are in `system/conftest.py`."""

import json
import os
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import pytest
from cases import SEED
from harness import alone, debug_binary
from programs import run_program
from progress import Progress
from scheduling import Controller, Worker, read_times, write_times

CPU_BEFORE_S = pytest.StashKey[float]()
SUMMARY = pytest.StashKey[list]()
# A case belongs to the quick suite unless it has one of these marks.
NOT_QUICK = ("heavy", "peer", "quiet", "root", "slow")

# Container images often turn the bytecode cache off. Every worker and test program would then compile its modules anew.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False


def pytest_addoption(parser):
    parser.addoption("--record-times", action="store_true", help="write the times of this run to tests/times.txt")


def pytest_report_header():
    return f"seed of the fault rounds: KVORUM_SEED={SEED}"


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(Worker())
        return
    directory = tempfile.TemporaryDirectory(prefix="kvorum-queue-")
    config.add_cleanup(directory.cleanup)
    config.pluginmanager.register(Controller(Path(directory.name) / "jobs.json"))
    config.pluginmanager.register(Report(config))
    # Workers and test programs inherit these.
    os.environ["KVORUM_RUST_TESTS"] = f"{directory.name}/rust-tests.json"
    os.environ["KVORUM_SUITE"] = config.option.markexpr
    if config.option.numprocesses:
        config.pluginmanager.register(Progress(Path(os.environ["KVORUM_RUST_TESTS"])))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    collected = list(items)
    for item in items:
        if not any(map(item.get_closest_marker, NOT_QUICK)):
            item.add_marker("quick")
    result = yield
    if using_rust_tests := [item for item in items if "rust_tests" in item.fixturenames]:
        # The queue orders these cases and the compiler's lints after this build, in whichever suite.
        items[:0] = [item for item in collected if item.name == "test_rust_tests_compile" and item not in items]
    for item in using_rust_tests:
        # Without the queue, the first of these waits for the compiler.
        item.add_marker(pytest.mark.timeout(5400), append=False)
    return result


def cpu_s():
    """The CPU time of this process, and of all that it has waited for."""
    return sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    item.stash[CPU_BEFORE_S] = cpu_s()
    return (yield)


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
        self.skipped = defaultdict(list)

    def pytest_runtest_logreport(self, report):
        wall_s, _ = self.times.get(report.nodeid, (0, 0))
        self.times[report.nodeid] = (wall_s + report.duration, getattr(report, "cpu_s", 0))
        self.lines += getattr(report, "summary", [])
        if not report.passed and not hasattr(report, "wasxfail"):
            self.not_passed.add(report.nodeid)
            if report.skipped:
                self.skipped[report.longrepr[2].removeprefix("Skipped: ")].append(report.nodeid)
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
        if self.skipped:
            terminalreporter.section("skipped")
        for reason, cases in sorted(self.skipped.items()):
            names = cases if len(cases) <= 3 else {case.partition("::")[0] for case in cases}
            terminalreporter.line(f"{len(cases):4} x {reason}\n       {', '.join(sorted(names))}")
        if self.config.option.markexpr == "quick":
            terminalreporter.line("\nThis was the quick suite. `make test-rest` runs the lints and the longer system tests.")

    def pytest_sessionfinish(self, session):
        if self.config.option.record_times:
            option, recorded = self.config.option, read_times()
            chose_all = not option.keyword and option.markexpr in ("", "not slow") and self.config.args == ["tests"]
            ran_all = chose_all and len(self.ended) >= session.testscollected
            kept = {name: times for name, times in recorded.items() if name in self.times or not ran_all}
            write_times(kept | {name: self.times[name] for name in self.ended - self.not_passed})


@pytest.fixture
def summary(request):
    """Lines to print at the end of the run."""
    return request.node.stash.setdefault(SUMMARY, [])


@pytest.fixture
def rust_tests():
    """Builds the Rust tests, the differential client and the debug build, once for each run. Returns the test binaries by name."""
    listing = Path(os.environ["KVORUM_RUST_TESTS"])
    begun = listing.with_suffix(".begun")
    with alone("build-tests"):
        if not begun.exists():
            begun.touch()
            run_program("scripts/build-tests", listing, low_priority=True)
    if not listing.exists():
        pytest.fail("the Rust tests did not compile", pytrace=False)
    messages = map(json.loads, listing.read_text().splitlines())
    return {it["target"]["name"]: it["executable"] for it in messages if it.get("profile", {}).get("test")}


@pytest.fixture
def debug_build(rust_tests, monkeypatch):
    """Gives the test's servers and programs the build that has DEBUG PLANT. It is several times slower."""
    monkeypatch.setenv("KVORUM_BIN", str(debug_binary()))
