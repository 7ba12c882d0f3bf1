"""Clients that record their requests and replies, a watch on the leaders, and the checks of both records."""

import hashlib
import json
import os
import random
import re
import subprocess
import threading
import time
from datetime import datetime, timezone
from pathlib import Path

from harness import ENGINES, HOST, Client, Cluster, Disconnected, ReplyError, Violation, alone, cache_dir, info, wait_until
from network import bus_number
from settling import settle_by_reads

POLICIES = ("lease", "read-index", "follower")
KEYS = 6
CLIENTS = 6
# A client that waits longer than this gives up, and never knows. A node reports an unknown outcome sooner.
PATIENCE_S = 12.0
# The same of those that only read.
READ_PATIENCE_S = 0.3
# Long enough that no clock jump makes it end.
LIFETIME_MS = 86_400_000
# Lifetimes that end while clients look, and how much too early that may be: what a loaded machine takes between two looks at a clock.
SHORT_LIFETIMES_MS = (50, 1500)
EARLY_MS = 30
# Elements that clients move between lists in different engines.
ELEMENTS = 60
# The beginnings of the errors which promise that a command had no effect.
NOT_EXECUTED = ("CLUSTERDOWN", "LOADING", "MISCONF", "MOVED", "OOM", "TRYAGAIN", "ERR the server is shutting down")
# Sightings of leaders that are closer than this have no order.
SIGHTINGS_S = 3.0


def two_engines(directory: Path, engine: str) -> Path:
    """Writes a configuration that keeps the keys `other:…` in another engine than this one."""
    config = directory / "keyspaces.toml"
    other = ENGINES[(ENGINES.index(engine) + 1) % len(ENGINES)]
    config.write_text(f"[[keyspace]]\nname = 'other'\nprefix = 'other:'\nengine = '{other}'\n")
    return config


class Connection(Client):
    """A recorded connection."""

    def __init__(self, recorder, node):
        super().__init__(node.port, PATIENCE_S)
        self.recorder, self.node, self.id = recorder, node, recorder._client_id()
        # The operations with an unknown outcome since the last successful reply.
        self.failed = []

    def record(self, key, action, words):
        """Sends one command and returns its reply, which may be an error. Raises if the connection is lost."""
        recorder = self.recorder
        operation = {"client": self.id, "key": key, "invoked_ns": time.monotonic_ns(), "node": self.node.address, "action": action}
        try:
            reply = self.pipeline([[words[0], key, *words[1:]]])[0]
        except (Disconnected, OSError) as problem:
            recorder._count(problem)
            self._add(operation, {"unknown": str(problem) or "disconnected"}, words)
            self.close()
            raise
        self._add(operation, recorder._outcome(reply), words)
        if not isinstance(reply, ReplyError):
            self.failed.clear()
        elif str(reply).startswith("ERR outcome unknown"):
            self.failed.append(operation)
            recorder.unknown.append(operation)
        return reply

    def _add(self, operation, outcome, words):
        operation.update(returned_ns=time.monotonic_ns(), outcome=outcome)
        recorder, action = self.recorder, operation["action"]
        with recorder.lock:
            recorder.operations.append(operation)
            if isinstance(action, dict) and (began := action.get("set_expiring") or action.get("renew")):
                recorder.operations.append(recorder._end_of(operation, began, words[-1]))


class Recorder:
    """Clients, and what they did and saw."""

    def __init__(self, nodes, seed: int, think_s: float, knows_time: bool):
        self.nodes, self.think_s = list(nodes), think_s
        # Whether lifetimes are as long here as for the nodes.
        self.knows_time = knows_time
        self.stop = threading.Event()
        self.operations, self.acknowledged, self.unknown = [], [], []
        # Error replies and lost connections, counted by their text.
        self.errors, self.first_error_at = {}, None
        self.lock = threading.Lock()
        self.next_client = 0
        self.threads = [
            threading.Thread(target=self._operate, args=(random.Random(f"{seed}/{number}"),), daemon=True)
            for number in range(CLIENTS)
        ]

    def start(self):
        """Begins."""
        fill = (["DEL", "{move}"], ["RPUSH", "{move}", *range(ELEMENTS)])
        wait_until("the list is filled", lambda: [self.nodes[0].call(*command) for command in fill])
        for thread in self.threads:
            thread.start()
        for index in range(len(self.nodes)):
            self._start_at(index)

    def add(self, node):
        """Sends clients to one more node."""
        self.nodes.append(node)
        self._start_at(len(self.nodes) - 1)

    def keys(self) -> set:
        """The keys that the checks look at."""
        once = [key for _, key, _ in self.acknowledged]
        return {"{move}", "other:{move}", *once, *(operation["key"] for operation in self.operations)}

    def record(self, node, key, action, words, patience_s: float):
        """Sends one command on a new connection and records it. Returns its error, if any."""
        invoked, error = time.monotonic_ns(), None
        try:
            with Client(node.port, patience_s) as connection:
                reply = connection.pipeline([[words[0], key, *words[1:]]])[0]
            outcome, error = self._outcome(reply), reply if isinstance(reply, ReplyError) else None
        except (Disconnected, OSError) as problem:
            outcome, error = {"not_executed" if isinstance(problem, ConnectionRefusedError) else "unknown": str(problem)}, problem
        operation = {
            "client": self._client_id(), "key": key, "invoked_ns": invoked, "returned_ns": time.monotonic_ns(),
            "node": node.address, "action": action, "outcome": outcome,
        }  # fmt: skip
        with self.lock:
            self.operations.append(operation)
        return error

    def _start_at(self, index):
        for target in (self._write_once, self._read, self._move):
            self.threads.append(threading.Thread(target=target, args=(index,), daemon=True))
            self.threads[-1].start()

    def _count(self, problem):
        with self.lock:
            self.first_error_at = self.first_error_at or datetime.now(timezone.utc)
            self.errors[str(problem)] = self.errors.get(str(problem), 0) + 1

    def finish(self):
        """Ends, and waits for what is under way."""
        self.stop.set()
        for thread in self.threads:
            thread.join(PATIENCE_S + 10)

    def _client_id(self) -> int:
        with self.lock:
            self.next_client += 1
            return self.next_client

    def _action(self, chance, number):
        kind = chance.choice(
            ["get"] * 5 + ["set"] * 2 + ["set_px", "get_set", "set_nx", "del", "append"] + ["incr"] * 3 + ["hget", "hincr"]
            + ["due_get"] * 4 + ["due_set"] * 2 + ["due_renew"] * 2 + ["due_persist", "due_append", "due_set_nx"]
        )  # fmt: skip
        key = chance.randrange(KEYS)
        value = f"v{number}"
        lifetime = chance.randint(*SHORT_LIFETIMES_MS)
        return {
            "due_get": (f"due:{key}", "get", ["GET"]),
            "due_set": (f"due:{key}", {"set_expiring": value}, ["SET", value, "PX", lifetime]),
            "due_renew": (f"due:{key}", {"renew": value}, ["PEXPIRE", lifetime]),
            "due_persist": (f"due:{key}", "persist", ["PERSIST"]),
            "due_append": (f"due:{key}", {"append": f"+{number}"}, ["APPEND", f"+{number}"]),
            "due_set_nx": (f"due:{key}", {"set_nx": value}, ["SETNX", value]),
            "get": (f"text:{key}", "get", ["GET"]),
            "set": (f"text:{key}", {"set": value}, ["SET", value]),
            "set_px": (f"text:{key}", {"set": value}, ["SET", value, "PX", LIFETIME_MS]),
            "get_set": (f"text:{key}", {"get_set": value}, ["GETSET", value]),
            "set_nx": (f"text:{key}", {"set_nx": value}, ["SETNX", value]),
            "append": (f"text:{key}", {"append": f"+{number}"}, ["APPEND", f"+{number}"]),
            "del": (f"text:{key}", "del", ["DEL"]),
            "incr": (f"count:{key}", {"incr_by": 1 + number % 3}, ["INCRBY", 1 + number % 3]),
            "hget": (f"hash:{key}", "hash_get", ["HGET", "n"]),
            "hincr": (f"hash:{key}", {"hash_incr_by": 1}, ["HINCRBY", "n", 1]),
        }[kind]

    def _operate(self, chance):
        connection, number = None, 0
        while not self.stop.is_set():
            number += 1
            try:
                connection = connection or Connection(self, chance.choice(self.nodes))
                key, action, words = self._action(chance, connection.id * 1_000_000 + number)
                # After a failure, a program reads the key or writes it again.
                while connection.failed and key != connection.failed[0]["key"]:
                    key, action, words = self._action(chance, connection.id * 1_000_000 + number)
                connection.record(key, action, words)
            except (Disconnected, OSError):
                connection = None
                time.sleep(0.02)
                continue
            time.sleep(self.think_s * chance.random() * 2)
            if chance.random() < 0.02:
                connection.close()
                connection = None

    def _end_of(self, operation, lifetime, length_ms) -> dict:
        """What ends a lifetime: nobody asks for it, and it may come at any time from when it is due."""
        due_ms = max(0, length_ms - EARLY_MS) if self.knows_time else 0
        due = operation["invoked_ns"] + due_ms * 1_000_000
        return {**operation, "invoked_ns": due, "returned_ns": due, "node": "", "action": {"expire": lifetime},
                "outcome": {"unknown": "its time has come"}}  # fmt: skip

    def _move(self, index):
        """Moves elements between lists in two engines, to and fro. Whatever is answered or not, each is somewhere."""
        node, connection = self.nodes[index], None
        while not self.stop.is_set():
            try:
                connection = connection or Client(node.port, PATIENCE_S)
                for source, target in (("{move}", "other:{move}"), ("other:{move}", "{move}")):
                    connection.call("LMOVE", source, target, "LEFT", "RIGHT")
            except ReplyError as problem:
                self._count(problem)
            except (Disconnected, OSError) as problem:
                self._count(problem)
                connection = None
                time.sleep(0.02)
            time.sleep(self.think_s * 4)

    def _read(self, index):
        """Reads through one node, and waits for none: who is cut off with it must not be told what is old."""
        node, chance, connection, client = self.nodes[index], random.Random(index), None, 0
        while not self.stop.is_set():
            key = f"{chance.choice(['text', 'due'])}:{chance.randrange(KEYS)}"
            try:
                if connection is None:
                    connection, client = Client(node.port, READ_PATIENCE_S), self._client_id()
                invoked = time.monotonic_ns()
                reply = connection.pipeline([["GET", key]])[0]
            except (Disconnected, OSError):
                # What it would have been told is of no consequence.
                connection = None
                time.sleep(0.02)
                continue
            operation = {
                "client": client, "key": key, "invoked_ns": invoked, "returned_ns": time.monotonic_ns(),
                "node": f"{HOST}:{node.port}", "action": "get", "outcome": self._outcome(reply),
            }  # fmt: skip
            with self.lock:
                self.operations.append(operation)
            time.sleep(self.think_s)

    def _outcome(self, reply) -> dict:
        if isinstance(reply, ReplyError):
            text = str(reply)
            self._count(text)
            if "unknown" in text:
                return {"unknown": text}
            if text.startswith(NOT_EXECUTED):
                return {"not_executed": text}
            if text.startswith("WRONGTYPE"):
                return {"replied": "wrong_type"}
            if "not an integer" in text:
                return {"replied": "not_an_integer"}
            return {"replied": {"other": text}}
        if reply is None:
            return {"replied": "nil"}
        if reply == "OK":
            return {"replied": "ok"}
        if isinstance(reply, int):
            return {"replied": {"number": reply}}
        return {"replied": {"value": reply.decode()}}

    def _write_once(self, index):
        node, connection, number = self.nodes[index], None, 0
        while not self.stop.is_set():
            try:
                connection = connection or Client(node.port, PATIENCE_S)
                number += 1
                key = f"once:{index}:{number}"
                if connection.call("SET", key, number) == "OK":
                    self.acknowledged.append((time.monotonic(), key, number))
            except ReplyError as problem:
                self._count(problem)
            except (Disconnected, OSError) as problem:
                self._count(problem)
                connection = None
                time.sleep(0.02)
            time.sleep(self.think_s)


class Terms(threading.Thread):
    """Watches who leads in which term."""

    def __init__(self, nodes):
        super().__init__(daemon=True)
        self.nodes, self.leaders, self.done = nodes, {}, threading.Event()
        # By node number: when the last question began that the node has answered.
        self.asked_at = {}

    def run(self):
        while not self.done.wait(0.1):
            for node in self.nodes:
                began = time.monotonic()
                try:
                    with Client(node.port, 0.5) as client:
                        # A node has a new number after its disk was wiped.
                        number = bus_number(client.call("CLUSTER", "MYID").decode())
                        shards = info(client, "shards")
                except (OSError, Disconnected, ReplyError):
                    continue
                elected_between = self.asked_at.get(number, 0), time.monotonic()
                for name, fields in shards.items():
                    if "role=leader" in fields:
                        term = fields.rsplit("term=", 1)[1]
                        self.leaders.setdefault((name, term), {}).setdefault(number, elected_between)
                self.asked_at[number] = began

    def doubled(self) -> list:
        """Terms whose leaders came in an impossible order.

        A leader is known by its term and its node's number. Two nodes can lead in terms of one number, one after the
        other: who has the larger number wins against the other's promises, as with a larger term.
        """
        wrong = []
        for term, seen in list(self.leaders.items()):
            for one, other in ((a, b) for a in seen for b in seen):
                if one < other and seen[one][0] > seen[other][1] + SIGHTINGS_S:
                    wrong.append((term, seen))
        return wrong


def check_once(cluster: Cluster, acknowledged):
    """Every acknowledged write of a key that is written once is there, through every node."""
    lost = []
    for node in cluster.nodes:
        with node.client(60) as client:
            for at in range(0, len(acknowledged), 500):
                part = acknowledged[at : at + 500]
                replies = client.pipeline([["GET", key] for _, key, _ in part])
                lost += [(key, reply) for (_, key, number), reply in zip(part, replies) if reply != str(number).encode()]
    if errors := [reply for _, reply in lost if isinstance(reply, ReplyError)]:
        raise AssertionError(f"{len(errors)} keys cannot be read: {errors[0]}")
    if lost:
        raise Violation(f"{len(lost)} acknowledged writes are lost: {lost[:5]}")


def check_moved(cluster: Cluster):
    """Each element is in one of the two lists, once."""
    wanted = sorted(str(number).encode() for number in range(ELEMENTS))
    with cluster.nodes[0].client(60) as client:
        found = sorted(client.call("LRANGE", "{move}", 0, -1) + client.call("LRANGE", "other:{move}", 0, -1))
    if found != wanted:
        raise Violation(f"elements moved between engines: {len(found)} of {ELEMENTS} are there, {len(set(found))} different")


def check_all(cluster: Cluster, recorder: Recorder, terms: Terms, history: Path):
    """Writes the history for [check_histories], and makes all other checks of a cluster that has healed."""
    outcomes = (operation["outcome"].get("replied") for operation in recorder.operations)
    # The checker would call such a history wrong, although an error such as a timeout says nothing about the data.
    if errors := [reply["other"] for reply in outcomes if isinstance(reply, dict) and "other" in reply]:
        raise AssertionError(f"{len(errors)} unexpected error replies: {errors[:3]}")
    settle_by_reads(recorder.operations, recorder.unknown)
    history.write_text("".join(json.dumps(operation) + "\n" for operation in recorder.operations))
    check_once(cluster, recorder.acknowledged)
    check_moved(cluster)
    cluster.check_replicas()
    if not terms.leaders:
        raise AssertionError("no leader was seen")
    if doubled := terms.doubled():
        raise Violation(f"terms with two leaders: {doubled}")


def checker() -> str:
    """The linearizability checker: `$KVORUM_FAULTS_CHECKER`, or a program that is compiled once for each version of its source."""
    if named := os.environ.get("KVORUM_FAULTS_CHECKER"):
        return named
    here = Path(__file__).resolve().parent
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sorted(here.glob("*.rs")))).hexdigest()
    program = cache_dir() / "checkers" / digest[:16]
    with alone("checker"):
        if not program.exists():
            program.parent.mkdir(exist_ok=True)
            unfinished = program.with_suffix(".new")
            subprocess.run(["rustc", "--edition=2024", "-Copt-level=2", "-Cstrip=symbols", "-o", unfinished, here / "checker.rs"], check=True)
            unfinished.rename(program)
    return str(program)


def checker_line(operation: dict) -> str:
    """An operation in the format of `recorded.rs`."""

    def name_and_text(value):
        return (value, "") if isinstance(value, str) else next(iter(value.items()))

    outcome = operation["outcome"].get("replied", operation["outcome"])
    fields = [operation[name] for name in ("client", "key", "invoked_ns", "returned_ns", "node")]
    return "\t".join(map(str, [*fields, *name_and_text(operation["action"]), *name_and_text(outcome)])) + "\n"


def check_histories(directory: Path) -> int:
    """Runs the checker over all histories; returns how many are not linearizable. Ends the run if the checker fails."""
    histories, wrong = sorted(directory.glob("*.jsonl")), 0
    if not histories:
        raise SystemExit(f"there is no history in {directory}")
    for history in histories:
        lines = "".join(checker_line(json.loads(line)) for line in history.read_text().splitlines())
        done = subprocess.run([checker()], input=lines, capture_output=True, text=True)
        print(f"  {history.name}: {(done.stdout + done.stderr).rstrip()}", flush=True)
        verdict = re.search(r"(\d+) keys wrong\n\Z", done.stdout)
        if done.returncode != 0 or not verdict:
            raise SystemExit(f"the checker did not judge {history}")
        wrong += verdict[1] != "0"
    return wrong
