"""A round: all workloads, one fault, and the checks. Its seed chooses the fault, the engine and the read policy."""

import signal
import time
from dataclasses import dataclass
from pathlib import Path
from random import Random

from harness import ENGINES, Disconnected, Server, wait_until
from kinds import is_struck
from ownership import SLOTS, leaders_of
from recording import POLICIES

from .appends import Appends
from .bank import Bank
from .history import to_elle
from .ledger import Ledger
from .load import Load, Workload
from .queues import Jobs, Sleepers, Tokens
from .registers import Registers
from .stage import SHARDS, Stage, locked_slots, wait_unlocked

FAIL_POINTS = (
    "transaction-prepared",
    "transaction-locked",
    "transaction-decided",
    "transaction-committed",
    "transaction-forgotten",
    "transaction-tried",
    "driver-locked",
    "driver-tried",
    "driver-first-prepared",
    "driver-all-prepared",
    "driver-first-committed",
    "driver-all-committed",
)
# These are reached only after a driver was lost.
SETTLING_POINTS = ("transaction-settling",)
FAULTS = ("pause", "migrate", "transfer", "restart", "kill", "kill_all", *FAIL_POINTS, *SETTLING_POINTS)
# Of each kind of operation, once the fault is over.
SUCCESSES = 3
REACHED_WITHIN_S = 60.0


@dataclass(frozen=True)
class Plan:
    seed: int
    fault: str
    engine: str
    policy: str


def plan(seed: int) -> Plan:
    """Consecutive seeds go through all faults."""
    chance = Random(f"plan {seed}")
    return Plan(seed, FAULTS[seed % len(FAULTS)], chance.choice(ENGINES), chance.choice(POLICIES))


def all_workloads(seed: int) -> list[Workload]:
    return [kind(f"round-{seed}") for kind in (Appends, Registers, Bank, Ledger, Tokens, Jobs, Sleepers)]


def finish(load: Load, directory: Path) -> None:
    """Judges the workloads, and leaves the history of the lists in the directory."""
    try:
        load.finish()
    finally:
        for workload in load.workloads:
            if isinstance(workload, Appends):
                (directory / f"round-{load.seed}.edn").write_text(to_elle(workload.history))


def send_signal(node: Server, number: signal.Signals) -> None:
    assert node.process, "the node was never started"
    node.process.send_signal(number)


class Round:
    def __init__(self, stage: Stage, planned: Plan) -> None:
        self.stage, self.nodes, self.plan, self.chance = stage, stage.nodes, planned, Random(planned.seed)
        self.load = Load(self.nodes, all_workloads(planned.seed), planned.seed)
        # The time from the death of a node until the others had no locks, if they had any.
        self.freed_after_s: float | None = None

    def play(self) -> str:
        """Returns a summary."""
        begun = time.monotonic()
        wait_until("the policy is set", lambda: self.nodes[0].call("CONFIG", "SET", "read-policy", self.plan.policy))
        with self.load:
            self.load.wait_for_successes(1)
            self.strike()
            self.stage.owners.wait()
            self.load.note_healed()
            self.load.wait_for_successes(SUCCESSES)
        finish(self.load, self.stage.directory)
        self.stage.check()
        counts = f"{self.load.successes.total()} operations succeeded, {self.load.failures.total()} did not"
        freed = "" if self.freed_after_s is None else f", slots free {self.freed_after_s:.2f} s after the kill"
        return f"{self.plan}: {counts}{freed} ({time.monotonic() - begun:.1f} s)"

    def strike(self) -> None:
        (self.fail_point if self.plan.fault in FAIL_POINTS + SETTLING_POINTS else getattr(self, self.plan.fault))()

    def leader(self) -> Server:
        """A node that leads a shard. Every node drives transactions."""
        leaders = wait_until("a shard has a leader", lambda: leaders_of(self.nodes))
        return leaders[self.chance.choice(sorted(leaders))]

    def others(self, victim: Server) -> list[Server]:
        return [node for node in self.nodes if node is not victim]

    def outlive(self, victim: Server) -> None:
        """Measures how long a dead node's locks last. Clients begin nothing meanwhile, or some slot would always be locked."""
        killed_at = time.monotonic()
        self.load.running.clear()
        if any(locked_slots(node) for node in self.others(victim)):
            wait_unlocked(self.others(victim))
            self.freed_after_s = time.monotonic() - killed_at
        self.load.running.set()
        time.sleep(self.chance.uniform(0, 0.3))
        self.stage.revive([victim])

    def kill(self) -> None:
        victim = self.leader()
        victim.kill()
        self.outlive(victim)

    def kill_all(self) -> None:
        for node in self.nodes:
            send_signal(node, signal.SIGKILL)
        for node in self.nodes:
            node.kill()
        self.stage.revive(self.nodes)

    def restart(self) -> None:
        """The node is back before its transactions are settled."""
        victim = self.leader()
        self.chance.choice([victim.kill, victim.stop])()
        self.stage.revive([victim])

    def pause(self) -> None:
        victim = self.leader()
        send_signal(victim, signal.SIGSTOP)
        self.resume(victim)

    def resume(self, victim: Server) -> None:
        """Continues a node before an election, after it, or after others have settled its transactions."""
        time.sleep(self.chance.choice([0.3, 1.3, 2.5]))
        self.stage.revive([victim])

    def transfer(self) -> None:
        for node in self.chance.sample(self.nodes, 2):
            wait_until("a node takes over", lambda node=node: node.call("CLUSTER", "FAILOVER"))
            time.sleep(self.chance.uniform(0.1, 0.4))

    def migrate(self) -> None:
        """Half of a shard's first slots move, so none is ever left without slots."""
        share, owners = SLOTS // SHARDS, self.stage.owners
        first = self.chance.randrange(SHARDS) * share + self.chance.randrange(1, share // 2)
        targets = [shard for shard, slots in sorted(owners.wanted.items()) if not slots >> first & 1]
        owners.wish(first, first + share // 2 - 1, self.chance.choice(targets))

    def fail_point(self) -> None:
        point, victim, action = self.plan.fault, self.leader(), self.chance.choice(["KILL", "KILL", "STOP"])
        logged_bytes, deadline = victim.log_path.stat().st_size, time.monotonic() + REACHED_WITHIN_S
        try:
            victim.call("DEBUG", "FAIL", point, action, timeout_s=1)
        except (OSError, Disconnected):
            # The point may be reached before the reply is sent. The log tells.
            pass
        while not is_struck(victim):
            self.load.raise_problem()
            assert time.monotonic() < deadline, f"the fail point {point} is not reached"
            if point in SETTLING_POINTS:
                self.abandon_transactions(victim)
            time.sleep(0.005)
        assert f"fail point {point}".encode() in victim.log_path.read_bytes()[logged_bytes:], victim.log_tail()
        (self.outlive if action == "KILL" else self.resume)(victim)

    def abandon_transactions(self, settler: Server) -> None:
        """Kills another node, so that `settler` may find prepared transactions without a driver."""
        driver = self.chance.choice(self.others(settler))
        driver.kill()
        self.stage.revive([driver])
        deadline = time.monotonic() + 3
        while not is_struck(settler) and time.monotonic() < deadline:
            time.sleep(0.005)
