"""The queue: decides which test starts next when pytest runs with several workers.

Builds start first, then quiet tests, then all others, the longest first. A test starts when a worker is free, the
builds that it needs have ended, and the running tests leave room on the CPU. That is judged by `times.txt`.
"""

import json
import os
from pathlib import Path
from typing import NamedTuple

import pytest
from xdist.scheduler import LoadScheduling

TIMES = Path(__file__).with_name("times.txt")
TIMES_HEADER = "# Wall seconds, CPU seconds and name of each test. `make test-all ARGS=--record-times` updates this file.\n"
# Wall and CPU seconds that are assumed for a test without a record.
UNKNOWN_TIMES = (20.0, 10.0)
# Tests start until they keep this share of the cores busy. The loads recorded on a saturated machine add up to 1, so
# a larger share would limit nothing.
FULL_LOAD = 0.8
# The share of the cores that other tests may use beside a quiet one.
QUIET_LOAD = 0.25
# An average hides bursts. Beside a quiet test, a test counts as if it used all its CPU time within this period.
BURST_S = 10
HAS_RUN = pytest.StashKey[bool]()


def read_times(path=TIMES):
    rows = (line.split(maxsplit=2) for line in path.read_text().splitlines() if not line.startswith("#"))
    return {name: (float(wall_s), float(cpu_s)) for wall_s, cpu_s, name in rows}


def write_times(times, path=TIMES):
    rows = (f"{wall_s:6.1f} {cpu_s:6.1f} {name}\n" for name, (wall_s, cpu_s) in sorted(times.items()))
    path.write_text(TIMES_HEADER + "".join(rows))


class Job(NamedTuple):
    """What the queue knows about a test."""

    name: str
    wall_s: float
    # 0 at low priority, where it takes nothing from others.
    cpu_s: float
    is_quiet: bool = False
    builds: str | None = None
    needs: tuple[str, ...] = ()

    @classmethod
    def of(cls, item, times):
        wall_s, cpu_s = times.get(item.nodeid, UNKNOWN_TIMES)
        builds, needs = item.get_closest_marker("builds"), item.get_closest_marker("needs")
        uses_rust_tests = "rust_tests" in item.fixturenames and not builds
        return cls(
            item.nodeid,
            wall_s,
            0.0 if item.get_closest_marker("low_priority") else max(cpu_s, 0.01),
            bool(item.get_closest_marker("quiet")),
            builds and builds.args[0],
            (needs.args if needs else ("client_libraries",)) + (("rust_tests",) if uses_rust_tests else ()),
        )

    @property
    def load(self):
        """The number of cores that it keeps busy on average."""
        return self.cpu_s / max(self.wall_s, 1)

    @property
    def peak_load(self):
        return max(self.load, self.cpu_s / BURST_S)

    def rank(self):
        return not self.builds, not self.is_quiet, -self.wall_s


def next_job(waiting, running, cores):
    """The first of the waiting jobs that may start now, or None."""
    unbuilt = {job.builds for job in (*waiting, *running)}
    ready = [job for job in waiting if unbuilt.isdisjoint(job.needs)]
    quiet_job_waits = any(job.is_quiet for job in ready)

    def is_light(jobs):
        return sum(job.peak_load for job in jobs) <= QUIET_LOAD * cores

    def may_start(job):
        if job.cpu_s == 0:
            return True
        together = [*running, job]
        if quiet_job_waits and not job.is_quiet and not is_light(it for it in together if not it.is_quiet):
            return False
        has_room = sum(it.load for it in running) < FULL_LOAD * cores
        return has_room and all(is_light(it for it in together if it is not one) for one in together if one.is_quiet)

    return next(filter(may_start, ready), None)


class Queue(LoadScheduling):
    """Gives each worker one test at a time.

    A worker does not begin a test before it knows the next one. So each test is sent twice, and `Worker` ignores the
    second copy. Otherwise a test would be tied to a worker, and wait for it, while others are free.
    """

    def __init__(self, config, log, jobs_path):
        super().__init__(config, log)
        self.jobs_path = jobs_path
        self.indexes = {}
        self.waiting = []
        self.running = {}

    @property
    def tests_finished(self):
        return self.collection is not None and not self.has_pending

    @property
    def has_pending(self):
        return bool(self.waiting or self.running)

    def schedule(self):
        if self.collection is None:
            self.collection = []
            if self._check_nodes_have_same_collection():
                self.collection = next(iter(self.node2collection.values()))
                self.indexes = {name: index for index, name in enumerate(self.collection)}
                jobs = (Job(*fields[:-1], tuple(fields[-1])) for fields in json.loads(self.jobs_path.read_text()))
                self.waiting = sorted(jobs, key=Job.rank)
        for node in self.nodes:
            if node in self.running or node.shutting_down or node not in self.node2collection:
                continue
            if not (job := next_job(self.waiting, self.running.values(), len(os.sched_getaffinity(0)))):
                break
            self.waiting.remove(job)
            self.running[node] = job
            node.send_runtest_some([self.indexes[job.name]] * 2)

    def mark_test_complete(self, node, item_index, duration=0):
        if node in self.running and self.running[node].name == self.collection[item_index]:
            del self.running[node]
            self.schedule()

    def remove_node(self, node):
        """Returns the name of the test that a crashed worker was running."""
        del self.node2pending[node]
        job = self.running.pop(node, None)
        if self.collection is not None:
            self.schedule()
        return job and job.name


class Controller:
    """The plugin for the process that starts the workers."""

    def __init__(self, jobs_path):
        self.jobs_path = jobs_path

    def pytest_configure_node(self, node):
        node.workerinput["jobs_path"] = str(self.jobs_path)

    def pytest_xdist_make_scheduler(self, config, log):
        return Queue(config, log, self.jobs_path)


class Worker:
    """The plugin for a worker."""

    def pytest_sessionstart(self):
        # Linux may divide the CPU among sessions first; see "autogroup" in sched(7). Each test program has its own
        # session. Without this, all other tests would share the part that one program gets.
        # Ctrl-C does not reach another session, but execnet interrupts a worker 5 s after the controller has left.
        os.setsid()

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_finish(self, session):
        # xdist tells the controller only the names of the tests, not their marks.
        if session.config.workerinput["workerid"] == "gw0":
            times = read_times()
            jobs = [Job.of(item, times) for item in session.items]
            Path(session.config.workerinput["jobs_path"]).write_text(json.dumps(jobs))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item, nextitem):
        if item.stash.get(HAS_RUN, False):
            return True
        if nextitem is item:
            # The next test is unknown, so all fixtures are torn down.
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
            item.stash[HAS_RUN] = True
            return True
        return None
