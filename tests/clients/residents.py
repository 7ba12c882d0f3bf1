"""The clients that `lifecycle` and `soak` connect to one node."""

import itertools
import random
import re
import select
import subprocess
import threading
import time
from collections import Counter
from contextlib import ExitStack

from cases import tables_of
from harness import Disconnected, ReplyError, start_process

PROGRAMS = tables_of("tests/clients/programs")
PATIENCE_S = 120
PAUSE_S = 0.1
# A producer waits while so many of its jobs are not done, so the load adapts to a busy machine.
BACKLOG = 3
# As root, Celery prints a warning from a function named `…security_error`.
ANY_ERROR = re.compile(r".*(?<!security_)(error|exception).*", re.IGNORECASE)
ERROR_REPLY = re.compile(r".*(outcome unknown|CLUSTERDOWN|TRYAGAIN|UNBLOCKED|(Response|Reply|Command)Error(?!: LOADING)).*")
RQ_WAITS = re.compile(rb"flags=b .* cmd=blmove ")


def raise_errors(replies):
    for reply in replies:
        if isinstance(reply, ReplyError):
            raise reply


class Queue(ExitStack):
    """A producer and a worker from `apps/`. Each node has its own queue, so a lost job can be traced to its node."""

    def __init__(self, name, node, directory, commands, environment):
        super().__init__()
        self.name, self.node = name, node
        self.directory, self.ordered = directory / f"{name}-{node.directory.name}", 0
        self.next_order_at = 0
        self.directory.mkdir()
        url = f"redis://{node.address}"
        environment = environment | {"REDIS_URL": url, "OTHER_URL": url}
        with open(self.directory / "output", "ab") as output:
            options = {"cwd": self.directory, "env": environment, "stdout": output, "stderr": output, "bufsize": 0}
            self.producer, self.worker = (
                start_process(command, stdin=subprocess.PIPE, start_new_session=True, **options) for command in commands
            )
        for process in (self.producer, self.worker):
            self.callback(PROGRAMS.end, process)

    def __str__(self):
        return f"{self.directory.name} ({self.progress} of {self.ordered} jobs done)"

    def text(self, name):
        file = self.directory / name
        return file.read_text(errors="replace") if file.exists() else ""

    @property
    def progress(self):
        return len(self.text("done").split())

    def order_job(self, pause_s):
        if self.ordered - self.progress < BACKLOG and time.monotonic() >= self.next_order_at:
            self.ordered, self.next_order_at = self.ordered + 1, time.monotonic() + pause_s
            self.producer.stdin.write(b".")

    def is_idle(self):
        """Whether every job was accepted and has run."""
        jobs = set(map(str, range(self.ordered)))
        if not jobs == set(self.text("accepted").split()) == set(self.text("done").split()):
            return False
        # After a job, RQ records the result. It exits if it loses its connection then.
        return self.name != "rq" or bool(RQ_WAITS.search(self.node.call("CLIENT", "LIST", "LADDR", self.node.address)))

    def check(self, has_node_ended):
        output = self.text("output")
        for role, process in (("producer", self.producer), ("worker", self.worker)):
            assert process.poll() is None, f"{self}: the {role} has exited\n{output[-2000:]}"
        # A library may notice a closed idle connection long after its node has come back.
        error = next(filter((ERROR_REPLY if has_node_ended else ANY_ERROR).match, output.splitlines()), None)
        assert not error, f"{self}: {error}"
        twice = [job for job, runs in Counter(self.text("done").split()).items() if runs > 1]
        assert not twice, f"{self}: jobs {twice} ran twice"


class PlainClient(threading.Thread):
    """A client without a library, which would hide errors. It may lose its connection only when its node ends."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node, self.done = node, threading.Event()
        self.progress, self.problem = 0, None

    def __str__(self):
        return f"{type(self).__name__} at {self.node.directory.name} ({self.progress} replies)"

    def run(self):
        while not self.done.wait(PAUSE_S):
            process = self.node.process
            try:
                with self.node.client(PATIENCE_S) as client:
                    self.use(client)
            except ConnectionRefusedError:
                continue
            except (Disconnected, ConnectionResetError) as error:
                if not self.excuse_disconnection(self.node.endings.get(process)):
                    self.problem = self.problem or error
            except Exception as error:
                if not (isinstance(error, ReplyError) and str(error).startswith("LOADING") and self.node.is_starting):
                    self.problem = self.problem or error

    def excuse_disconnection(self, ending):
        return ending is not None

    def check(self, _has_node_ended):
        assert not self.problem, f"{self}: {self.problem!r}"


class Sequence(PlainClient):
    """Expects the replies 1, 2, 3 and so on. Only a killed node may have executed a request without replying."""

    last = unanswered = 0

    def expect_next(self, number):
        assert 1 <= number - self.last <= 1 + self.unanswered, f"got {number} after {self.last}"
        self.last, self.unanswered = number, 0
        self.progress += 1

    def excuse_disconnection(self, ending):
        self.unanswered += ending == "kill"
        return ending is not None


class Incrementer(Sequence):
    longest_wait_s = 0

    def use(self, client):
        while not self.done.wait(PAUSE_S):
            sent_at = time.monotonic()
            self.expect_next(client.call("INCR", f"count:{self.node.port}"))
            self.longest_wait_s = max(self.longest_wait_s, time.monotonic() - sent_at)


class Ledger(PlainClient):
    """Overwrites a ring of strings and hashes under each prefix. Each write first reads what the last lap has left."""

    PREFIXES, RING, BATCH = ("session:", "event:", "item:"), 1000, 10
    # The number of writes that were acknowledged under each prefix.
    written = 0

    @staticmethod
    def value(number):
        """The size differs from lap to lap, which fragments memory and files."""
        chance = random.Random(number)
        return chance.randbytes(chance.randrange(100, 2000))

    def commands(self, prefix, number):
        """The read and the write of a number's key."""
        key = f"{prefix}{self.node.port}:{number % self.RING}"
        if number % 2:
            return ("HGET", key, "field"), ("HSET", key, "field", self.value(number))
        return ("GET", key), ("SET", key, self.value(number))

    def check_reads(self, client, numbers):
        """The keys hold the lap before these numbers. A batch that was never acknowledged may have been written too."""
        for prefix in self.PREFIXES:
            replies = client.pipeline([self.commands(prefix, number)[0] for number in numbers])
            raise_errors(replies)
            for number, found in zip(numbers, replies, strict=True):
                allowed = [self.value(number - self.RING) if number >= self.RING else None]
                allowed += [self.value(number)] * (number < self.written + self.BATCH)
                assert found in allowed, f"{self.commands(prefix, number)[0]} has lost write {number - self.RING}: {found!r:.80}"

    def check_all(self, server):
        with server.client(PATIENCE_S) as client:
            self.check_reads(client, range(self.written, self.written + self.RING))

    def use(self, client):
        while not self.done.wait(2 * PAUSE_S):
            numbers = range(self.written, self.written + self.BATCH)
            self.check_reads(client, numbers)
            raise_errors(client.pipeline([self.commands(prefix, it)[1] for prefix in self.PREFIXES for it in numbers]))
            self.written += self.BATCH
            self.progress += 1


class Cacher(PlainClient):
    """Fills a cache with pages that never repeat, so the cache stays at its limit. Half of the pages expire."""

    @staticmethod
    def prepare(node, pages):
        with node.client(PATIENCE_S) as client:
            for first in range(0, pages, 100):
                raise_errors(client.pipeline([("SET", f"page:{it}", Ledger.value(it)) for it in range(first, first + 100)]))

    def use(self, client):
        while not self.done.wait(2 * PAUSE_S):
            numbers = [random.getrandbits(48) for _ in range(10)]
            writes = [("SET", f"page:{it}", Ledger.value(it), *(("EX", 60) if it % 2 else ())) for it in numbers]
            raise_errors(client.pipeline(writes))
            for number, found in zip(numbers, client.call("MGET", *(f"page:{it}" for it in numbers)), strict=True):
                assert found in (None, Ledger.value(number)), f"page:{number} has another value"
            self.progress += 1


class Popper(Sequence):
    """A worker that stays busy while its node ends."""

    REFILL = """
    for _ = redis.call('llen', KEYS[1]), 20 do redis.call('rpush', KEYS[1], redis.call('incr', KEYS[2])) end"""

    def use(self, client):
        jobs = f"{{jobs:{self.node.port}}}"
        while not self.done.is_set():
            client.call("EVAL", self.REFILL, 2, jobs, f"{jobs}:last")
            for _ in range(20):
                self.expect_next(int(client.call("BLPOP", jobs, 0)[1]))
                self.done.wait(PAUSE_S)


class Searcher(PlainClient):
    """Finds every text exactly once."""

    texts = 0

    @staticmethod
    def body(number):
        return " ".join(f"w{number * step % 9973}" for step in range(100))

    @classmethod
    def prepare(cls, node, texts):
        cls.texts = texts
        with node.client(PATIENCE_S) as client:
            client.call("FT.CREATE", "texts", "PREFIX", 1, "text:", "SCHEMA", "body", "TEXT")
            for first in range(0, texts, 500):
                client.pipeline([("HSET", f"text:{n}", "body", cls.body(n)) for n in range(first, first + 500)])

    def use(self, client):
        while not self.done.wait(2 * PAUSE_S):
            # Rewriting a text leaves obsolete entries in the index.
            number = random.randrange(self.texts)
            client.call("HSET", f"text:{number}", "body", self.body(random.randrange(self.texts)))
            (reply,) = client.pipeline([("FT.SEARCH", "texts", "w0", "LIMIT", 0, 0)])
            if isinstance(reply, ReplyError) and "index" not in str(reply):
                raise reply
            assert reply == [self.texts], f"the search gave {reply}"
            self.progress += 1


class Publisher(PlainClient):
    """Numbers the messages of each of its connections."""

    connections = itertools.count()

    def use(self, client):
        connection, numbers = next(self.connections), itertools.count()
        while not self.done.wait(2 * PAUSE_S):
            client.call("PUBLISH", "news", f"{self.node.port} {connection} {next(numbers)}")
            self.progress += 1


class Subscriber(PlainClient):
    """Gets the messages of all nodes without a gap. The server reports a gap by closing the connection."""

    disconnections = 0

    def use(self, client):
        client.call("SUBSCRIBE", "news")
        last = {}
        while not self.done.is_set():
            if client.at == len(client.buffer) and not select.select([client.socket], [], [], 1)[0]:
                continue
            port, connection, number = map(int, client.read()[2].split())
            assert last.get(connection, number - 1) == number - 1, f"got {number} after {last[connection]} from {port}"
            last[connection] = number
            self.progress += port != self.node.port

    def excuse_disconnection(self, ending):
        self.disconnections += ending is None
        return True
