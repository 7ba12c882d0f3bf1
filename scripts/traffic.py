"""Clients that keep a record of their replies: a few in threads, or thousands on one selector."""

import itertools
import resource
import selectors
import socket
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any, Protocol, Self

from harness import Client, Disconnected, ReplyError, Server, wait_until

# Longer than any pause after which a server itself reports an error.
PATIENCE_S = 120
# A command from the number of the client and that of its request.
Request = Callable[[int, int], Sequence[Any]]


class Record:
    """What clients have seen. They run within a `with` block, whose end waits for the requests in flight."""

    def __init__(self, clients: int) -> None:
        self.begun, self.done = time.monotonic(), threading.Event()
        # For each client, the times of its successful replies.
        self.replies: list[list[float]] = [[] for _ in range(clients)]
        self.errors: Counter[str] = Counter()
        self.threads: list[threading.Thread] = []

    def __enter__(self) -> Self:
        self.begun = time.monotonic()
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.ended = time.monotonic()
        self.done.set()
        for thread in self.threads if failure is None else ():
            thread.join()

    def count(self, since: float = 0.0, until: float = float("inf")) -> int:
        """The successful replies in a period."""
        return sum(since <= at < until for times in self.replies for at in times)

    def longest_pause_s(self) -> float:
        """The longest time that any client has gone without a successful reply."""
        end = self.ended if self.done.is_set() else time.monotonic()
        spans = (itertools.pairwise([self.begun, *times, end]) for times in self.replies)
        return max(after - before for before, after in itertools.chain.from_iterable(spans))

    def wait_served(self, replies: int = 2, within_s: float = 60.0, despite_errors: bool = False) -> None:
        """Waits until each client has had so many more successful replies. The first may have been in flight."""
        goals = [len(times) + replies for times in self.replies]

        def is_served() -> bool:
            assert despite_errors or not self.errors, f"clients got errors: {dict(self.errors)}"
            return all(len(times) >= goal for times, goal in zip(self.replies, goals, strict=True))

        wait_until(f"each client gets {replies} replies", is_served, within_s)


class Traffic(Record):
    """One client for each entry of `nodes`, which pauses after each reply."""

    def __init__(self, nodes: Sequence[Server], request: Request, pause_s: float = 0.1) -> None:
        super().__init__(len(nodes))
        self.request, self.pause_s = request, pause_s
        self.threads = [threading.Thread(target=self._run, args=it, daemon=True) for it in enumerate(nodes)]

    def _run(self, number: int, node: Server) -> None:
        counts = itertools.count()
        while not self.done.is_set():
            try:
                with closing(node.client(PATIENCE_S)) as client:
                    while not self.done.is_set():
                        client.call(*self.request(number, next(counts)))
                        self.replies[number].append(time.monotonic())
                        self.done.wait(self.pause_s)
            except (OSError, Disconnected, ReplyError) as error:
                self.errors[repr(error)] += 1
                self.done.wait(0.1)


class Caller(Protocol):
    """A connection of a `Crowd`, with one request in flight at most."""

    socket: socket.socket

    def ask(self) -> None:
        """Sends the next request."""

    def outcome(self) -> str | None:
        """Reads from a readable socket. Returns the error, "" after a success, or None if the reply is incomplete."""


class RespCaller:
    """Repeats a command whose reply is a single line."""

    def __init__(self, node: Server, command: Sequence[Any]) -> None:
        self.socket = node.client(PATIENCE_S).socket
        self.request, self.reply = Client.encode(command), b""

    def ask(self) -> None:
        self.reply = b""
        self.socket.sendall(self.request)

    def outcome(self) -> str | None:
        if not (data := self.socket.recv(4096)):
            raise ConnectionResetError("the server has closed the connection")
        self.reply += data
        if not self.reply.endswith(b"\r\n"):
            return None
        return self.reply[1:-2].decode() if self.reply.startswith(b"-") else ""


class Crowd(Record):
    """Many clients. Each sends its next request at once, or else they offer `per_s` requests a second between them."""

    def __init__(self, clients: int, connect: Callable[[int], Caller], per_s: float | None = None) -> None:
        super().__init__(clients)
        _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
        self.callers, self.per_s = [connect(number) for number in range(clients)], per_s
        self.threads = [threading.Thread(target=self._run, daemon=True)]

    def _run(self) -> None:
        try:
            with selectors.DefaultSelector() as selector:
                for number, caller in enumerate(self.callers):
                    selector.register(caller.socket, selectors.EVENT_READ, number)
                self._exchange(selector)
        except OSError as error:
            self.errors[repr(error)] += 1
        finally:
            for caller in self.callers:
                caller.socket.close()

    def _exchange(self, selector: selectors.BaseSelector) -> None:
        idle, sent, heard_at = deque(range(len(self.callers))), 0, time.monotonic()
        while not self.done.is_set() or len(idle) < len(self.callers):
            due = float("inf") if self.per_s is None else (time.monotonic() - self.begun) * self.per_s
            while idle and sent < due and not self.done.is_set():
                self.callers[idle.popleft()].ask()
                sent += 1
            for key, _ in selector.select(0.1 if self.per_s is None else 0.005):
                if (error := self.callers[key.data].outcome()) is None:
                    continue
                heard_at = time.monotonic()
                idle.append(key.data)
                if error:
                    self.errors[error] += 1
                else:
                    self.replies[key.data].append(heard_at)
            if time.monotonic() - heard_at > PATIENCE_S:
                raise TimeoutError(f"{len(self.callers) - len(idle)} requests got no reply")
