"""Runs the clients of workloads in threads, and counts what succeeds."""

import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from random import Random

from harness import Server

from .session import PATIENCE_S, Failed, Session

Operation = Callable[[Session], None]

THINK_S = 0.01
# The chance that a client goes to another node after an operation.
ROAMING = 0.05
PROGRESS_WITHIN_S = 60.0


class Workload(ABC):
    """Operations on keys of their own. They raise a `Violation` when they see something impossible."""

    clients = 3

    def __init__(self, prefix: str) -> None:
        self.prefix = f"{prefix}:{type(self).__name__.lower()}"
        # Since when no fault is in effect and all nodes are up, once that is so.
        self.healed_at: float | None = None

    def names(self, kind: object, count: int) -> list[str]:
        """Keys without hash tags."""
        return [f"{self.prefix}:{kind}:{number}" for number in range(count)]

    def prepare(self, session: Session) -> None:  # noqa: B027
        """Writes what must be there at first. It may be repeated."""

    @abstractmethod
    def operations(self) -> Sequence[Operation]:
        """Each client performs these in random order, again and again."""

    def has_evidence(self) -> bool:
        """Whether the clients have seen enough for `check` to mean something."""
        return True

    @abstractmethod
    def check(self, session: Session) -> None:
        """Judges the final state. It may be repeated."""


class Load:
    """The clients of one round. They run inside a `with` block."""

    def __init__(self, nodes: Sequence[Server], workloads: Sequence[Workload], seed: int) -> None:
        self.nodes, self.workloads, self.seed = nodes, workloads, seed
        # Clients begin operations only while this is set.
        self.running = threading.Event()
        self.is_over = False
        self.lock = threading.Lock()
        self.successes = Counter({it.__qualname__: 0 for workload in workloads for it in workload.operations()})
        self.failures: Counter[str] = Counter()
        self.problems: list[Exception] = []
        clients = [workload for workload in workloads for _ in range(workload.clients)]
        self.threads = [threading.Thread(target=self.work, args=it, daemon=True) for it in enumerate(clients)]

    def __enter__(self) -> "Load":
        for workload in self.workloads:
            self.insist(workload.prepare)
        self.running.set()
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over = True
        self.running.set()
        self.note_healed()

    def note_healed(self) -> None:
        for workload in self.workloads:
            workload.healed_at = workload.healed_at or time.monotonic()

    def work(self, number: int, workload: Workload) -> None:
        chance = Random(f"{self.seed}/{number}")
        session, operations = Session(self.nodes, chance), workload.operations()
        try:
            while True:
                for operation in chance.sample(operations, len(operations)):
                    self.running.wait()
                    if self.is_over:
                        return
                    self.perform(operation, session)
                    if chance.random() < ROAMING:
                        session.close()
                    time.sleep(chance.uniform(0, THINK_S))
        except Exception as problem:
            self.problems.append(problem)
        finally:
            session.close()

    def perform(self, operation: Operation, session: Session) -> None:
        try:
            operation(session)
            counter, name = self.successes, operation.__qualname__
        except Failed as failure:
            counter, name = self.failures, str(failure)
        with self.lock:
            counter[name] += 1

    def insist(self, operation: Operation) -> None:
        """Repeats an operation until it succeeds."""
        session, deadline = Session(self.nodes, Random(self.seed)), time.monotonic() + PROGRESS_WITHIN_S
        while True:
            try:
                return operation(session)
            except Failed as failure:
                assert time.monotonic() < deadline, f"{operation.__qualname__} keeps failing: {failure}"
                time.sleep(0.05)
            finally:
                session.close()

    def raise_problem(self) -> None:
        if self.problems:
            raise self.problems[0]

    def wait_for_successes(self, count: int, within_s: float = PROGRESS_WITHIN_S) -> None:
        """Waits until every kind of operation has succeeded so many more times, and every workload has evidence."""
        before, deadline = dict(self.successes), time.monotonic() + within_s

        def still_lacking() -> list[str]:
            operations = [name for name in before if self.successes[name] < before[name] + count]
            return operations + [workload.prefix for workload in self.workloads if not workload.has_evidence()]

        while lacking := still_lacking():
            self.raise_problem()
            with self.lock:
                assert time.monotonic() < deadline, f"too few successes of {lacking}: {self.failures.most_common(5)}"
            time.sleep(0.02)

    def finish(self) -> None:
        """After the block: waits for the operations under way, and judges the workloads."""
        for thread in self.threads:
            thread.join(5 * PATIENCE_S)
            self.raise_problem()
            assert not thread.is_alive(), "a client does not end"
        for workload in self.workloads:
            self.insist(workload.check)
