"""A mark that is taken amid transactions, migrations and faults restores to a state that the cluster had.

KVORUM_MARKS is the number of marks to restore, and KVORUM_SEED the seed of the first round. `-s` shows each round.
"""

import itertools
import os
import re
import shutil
import threading
import time
from contextlib import suppress
from random import Random

import pytest
from atomicity.bank import ACCOUNTS, OPENING_BALANCE, Bank
from atomicity.load import Load, Workload
from atomicity.rounds import FAULTS, Plan, Round
from atomicity.stage import Stage
from backups import Archive, backup_status, kvorum, wait_for_full_backup
from cases import SEED
from harness import ENGINES, Disconnected, ReplyError, Violation, wait_until

IS_LONG = "KVORUM_MARKS" in os.environ
MARKS = int(os.environ.get("KVORUM_MARKS", 4))
MARKS_OF_A_ROUND = 2
# Migrations go on for a while, so they also meet the fault of the next round.
ORDER = [it for fault in ("kill", *(it for it in FAULTS if it not in ("kill", "migrate"))) for it in ("migrate", fault)]


class Ledger(Workload):
    """Adds each number to two sets in one transaction, and notes when it was sent and acknowledged."""

    def __init__(self, prefix):
        super().__init__(prefix)
        self.sets, self.numbers, self.sent, self.acknowledged = self.names("set", 6), itertools.count(), {}, {}

    def operations(self):
        return [self.add]

    def add(self, session):
        number = next(self.numbers)
        self.sent[number] = time.monotonic()
        session.multi([["SADD", key, number] for key in session.chance.sample(self.sets, 2)])
        self.acknowledged[number] = time.monotonic()

    def present(self, client):
        found = sorted(int(number) for key in self.sets for number in client.call("SMEMBERS", key))
        if found[::2] != found[1::2]:
            raise Violation(f"part of a transaction is missing: {[it for it in found if found.count(it) != 2]}")
        return set(found)

    def check(self, session):
        session.call("PING")


class Marker(threading.Thread):
    """Takes named marks, and notes between which instants each was taken."""

    def __init__(self, nodes):
        super().__init__(daemon=True)
        self.nodes, self.taken, self.is_over = nodes, {}, threading.Event()

    def run(self):
        for number, node in enumerate(itertools.cycle(self.nodes)):
            sent = time.monotonic()
            with suppress(OSError, Disconnected, ReplyError):
                node.call("BACKUP", "MARK", f"mark-{number}", timeout_s=5)
                self.taken[f"mark-{number}"] = sent, time.monotonic()
            if self.is_over.wait(0.1):
                return


def check_state(target, workloads, between):
    """`between` bounds the instant of the mark, as far as that is known. Returns the number of banks that were open."""
    (earliest, latest), banks = between, 0
    with target.client() as client:
        ledgers = [(ledger, ledger.present(client)) for _, ledger in workloads]
        for (bank, _), (_, present) in zip(workloads, ledgers, strict=True):
            balances = [int(it) for key in bank.accounts if (it := client.call("GET", key)) is not None]
            is_opening = not present and set(balances) <= {OPENING_BALANCE}
            if not is_opening and (len(balances), sum(balances)) != (ACCOUNTS, ACCOUNTS * OPENING_BALANCE):
                raise Violation(f"wrong balances in {bank.prefix}: {balances}")
            banks += not is_opening
    last_sent = max((ledger.sent[number] for ledger, present in ledgers for number in present), default=0)
    if last_sent > latest:
        raise Violation("a write that was sent after the mark is in it")
    # The mark is later than any write that it has, and so than all that were acknowledged before that was sent.
    earliest = max(earliest, last_sent)
    for ledger, present in ledgers:
        if lost := [number for number, at in ledger.acknowledged.items() if at < earliest and number not in present]:
            raise Violation(f"{ledger.prefix} lacks writes that were acknowledged before the mark: {lost}")
    return banks


def play(stage, engine, seeds, before_round=lambda seed: None):
    workloads, marker = [], Marker(stage.nodes)
    marker.start()
    try:
        for seed in seeds:
            before_round(seed)
            played = Round(stage, Plan(seed, ORDER[seed % len(ORDER)], engine, "lease"))
            workloads.append((Bank(f"round-{seed}"), Ledger(f"round-{seed}")))
            played.load = Load(stage.nodes, workloads[-1], seed)
            if seed == seeds[len(seeds) // 2]:
                stage.nodes[0].call("BACKUP", "NOW")
            print(played.play())
    finally:
        marker.is_over.set()
        marker.join()
    return workloads, marker.taken


def shares():
    """For each cluster: its engine, its number of marks, and the seeds of its rounds."""
    engines, first = ENGINES if IS_LONG else [ENGINES[SEED % len(ENGINES)]], SEED
    for index, engine in enumerate(engines):
        if marks := len(range(index, MARKS, len(engines))):
            rounds = max(2, marks // MARKS_OF_A_ROUND)
            yield pytest.param(engine, marks, range(first, first + rounds), id=engine)
            first += rounds


@pytest.mark.heavy
@pytest.mark.parametrize(("source_engine", "marks", "seeds"), list(shares()))
def test_marks_restore_to_states_that_existed(tmp_path, servers, server, cluster, summary, source_engine, marks, seeds):
    archive, stage, chance = Archive(tmp_path), Stage(tmp_path / "source", source_engine), Random(seeds[0])
    for node in stage.nodes:
        node.settings.update(archive.settings)
    servers.extend(stage.nodes)
    stage.open()
    wait_for_full_backup(stage.nodes[0])
    workloads, named = play(stage, source_engine, seeds)
    named["last"] = time.monotonic(), float("inf")
    archive.mark(stage.nodes[0], "last")
    for node in stage.nodes:
        node.kill()

    names = ["last", *chance.sample(sorted(named.keys() - {"last"}), min(marks // 2, len(named) - 1))]
    ranges = [(it["from_ms"], it["to_ms"]) for chain in archive.list()["chains"] if (it := chain["restorable"])]
    targets = [server(engine=chance.choice(ENGINES)), cluster(2, 3, 1, engine=chance.choice(ENGINES)).nodes[0]]
    restored, banks = set(), 0
    for attempt in range(20 * marks):
        if names:
            option, between = ["--mark", names[-1]], named[names.pop()]
        else:
            (span,) = chance.choices(ranges, [last - first + 1 for first, last in ranges])
            option, between = ["--at", f"@{chance.randint(*span) / 1000:.3f}"], (0, float("inf"))
        target = targets[attempt % len(targets)]
        printed = archive.restore(target, *option, "--replace")
        print(printed.splitlines()[0])
        banks += check_state(target, workloads, between)
        restored.add(re.search(r"the state of (\S+)", printed)[1])
        if len(restored) == marks:
            break
    assert len(restored) == marks and banks >= len(seeds)
    summary.append(f"backup: {marks} marks of {len(seeds)} fault rounds on {source_engine} restored; {banks} sums held")


def start_copy(stage, copy):
    """Starts a second cluster on copies of the stage's directories. Only its secret keeps it apart."""
    for node in stage.nodes:
        node.kill()
    for node, other in zip(stage.nodes, copy.nodes, strict=True):
        shutil.copytree(node.directory, other.directory, dirs_exist_ok=True)
    stage.revive(stage.nodes)
    stage.cluster.wait_healthy()
    first, *others = (node.start() for node in copy.nodes)
    kvorum("cluster", "add-node", "--node", first.address, *(node.address for node in others))
    wait_until("the copy writes", lambda: first.call("SET", "of-the-copy", 1))
    wait_until("the copy gives up", lambda: "another server or cluster writes" in backup_status(first)["storage_error"])


@pytest.mark.heavy
def test_marks_beside_a_copy_clock_steps_and_an_expiry_rule(tmp_path, servers, server, cluster, summary):
    archive, stage, chance = Archive(tmp_path), Stage(tmp_path / "source", "hash"), Random(SEED)
    for node in stage.nodes:
        node.settings.update(archive.settings)
    servers.extend(stage.nodes)
    stage.open()
    wait_for_full_backup(stage.nodes[0])
    start_copy(stage, cluster(settings=archive.settings | {"cluster-secret": "the-secret-of-the-copy"}, start=False))
    listings = []

    def step_clocks(seed):
        listings.append(archive.objects())
        for node in stage.nodes:
            node.call("DEBUG", "CLOCK", "OFFSET", 3_600_000 * (1, -1, 0)[seed % 3])

    workloads, named = play(stage, "hash", range(SEED, SEED + 6), step_clocks)
    last = time.monotonic(), float("inf")
    wait_until("a mark", lambda: archive.mark(stage.nodes[0], "last"), 120)
    for node in servers:
        node.kill()
    for path in listings[2]:
        path.unlink(missing_ok=True)

    target, refused, names = server(), 0, chance.sample(sorted(named), min(MARKS, len(named)))
    # An expired chain from a clock that was ahead can seem to have the newest users. A restore that needs them is refused.
    archive.restore(target, "--keep-users")
    assert check_state(target, workloads, last) == len(workloads) and not target.call("EXISTS", "of-the-copy")
    for name in names:
        try:
            archive.restore(target, "--mark", name, "--replace", "--keep-users")
        except AssertionError as refusal:
            assert "exit code 1\n" in str(refusal)
            refused += 1
        else:
            check_state(target, workloads, named[name])
    summary.append(f"backup: {len(names) - refused} marks restored and {refused} refused, with a copy, clock steps and expiry")
