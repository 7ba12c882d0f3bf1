"""The loads, their targets, and the clients that send them in waves."""

import itertools
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from compare.contenders import Contender
from compare.workload import VALUE, Failed
from harness import Client

from scaling.clusters import KEYS, keys_by_primary

CLIENTS_PER_NODE, PIPELINE, MGET_KEYS = 32, 16, 10
# Waves are encoded in advance and repeated, so that the clients take little of the shared core.
DISTINCT_WAVES = 8
STORED = VALUE.encode()


class Load(NamedTuple):
    """What each client sends in a wave."""

    title: str
    # Makes a command from the keys or channels that the client may use.
    command: Callable[[Sequence[str]], tuple[str, ...]]
    # The valid replies to that command.
    replies: tuple[object, ...]
    is_cluster_client: bool = False
    pipeline: int = 1
    is_ordered: bool = True
    # The least growth from the first to the last of TARGET_SIZES.
    target: float | None = None

    @property
    def name(self) -> str:
        return f"{'cluster' if self.is_cluster_client else 'plain'} client: {self.title}"


def get(keys: Sequence[str]) -> tuple[str, ...]:
    return "GET", random.choice(keys)


def set_(keys: Sequence[str]) -> tuple[str, ...]:
    return "SET", random.choice(keys), VALUE


def mget(keys: Sequence[str]) -> tuple[str, ...]:
    return "MGET", *random.choices(keys, k=MGET_KEYS)


def mget_in_one_slot(keys: Sequence[str]) -> tuple[str, ...]:
    """Only the first key exists. The others have it as their hash tag."""
    key = random.choice(keys)
    return "MGET", key, *(f"{{{key}}}:{number}" for number in range(1, MGET_KEYS))


def publish(channels: Sequence[str]) -> tuple[str, ...]:
    return "PUBLISH", random.choice(channels), VALUE


TARGET_SIZES = (3, 12)
LOADS = (
    Load("GET", get, (STORED,), is_cluster_client=True),
    Load("SET", set_, ("OK",), is_cluster_client=True, target=3.8),
    Load("MGET in one slot", mget_in_one_slot, ([STORED] + [None] * (MGET_KEYS - 1),), is_cluster_client=True),
    Load("pipelined SET", set_, ("OK",), is_cluster_client=True, pipeline=PIPELINE),
    Load("GET", get, (STORED,), target=2.2),
    Load("SET", set_, ("OK",), target=2.2),
    # Delivery is checked at the subscriber, so the reply need not count it.
    Load("PUBLISH", publish, (0, 1), target=2.5),
    Load("MGET of ten keys", mget, ([STORED] * MGET_KEYS,), target=1.2),
    Load("pipelined SET, unordered", set_, ("OK",), pipeline=PIPELINE, is_ordered=False),
    Load("pipelined SET", set_, ("OK",), pipeline=PIPELINE, target=0.8),
)


class Wave(NamedTuple):
    # One for each sender.
    requests: list[bytes]
    # The channel of each published message.
    channels: list[str]


class Clients:
    """The connections of one load to one cluster. They are closed with `stack`."""

    def __init__(self, stack: ExitStack, cluster: Contender, load: Load) -> None:
        self.load = load
        ports = [node.port for node in cluster.servers]
        channels = {f"channel:{number}": port for number, port in enumerate(ports) if load.command is publish}
        self.subscribers = {channel: stack.enter_context(Client(port)) for channel, port in channels.items()}
        for channel, subscriber in self.subscribers.items():
            subscriber.call("SUBSCRIBE", channel)
        names = keys_by_primary(cluster) if load.is_cluster_client else dict.fromkeys(ports, list(channels) or list(KEYS))
        # A node's clients send in a row. If the clients are preempted in a wave, that splits only one node's batch.
        routes = sorted(itertools.islice(itertools.cycle(names), CLIENTS_PER_NODE * len(ports)))
        self.senders = [stack.enter_context(Client(port)) for port in routes]
        for sender in [] if load.is_ordered else self.senders:
            sender.call("CLIENT", "ORDERED", "OFF")
        waves = [self.encode([names[port] for port in routes]) for _ in range(DISTINCT_WAVES)]
        self.waves: Iterator[Wave] = itertools.cycle(waves)

    def encode(self, names_of_senders: list[list[str]]) -> Wave:
        pipelines = [[self.load.command(names) for _ in range(self.load.pipeline)] for names in names_of_senders]
        channels = [command[1] for pipeline in pipelines for command in pipeline if self.subscribers]
        return Wave([b"".join(map(Client.encode, pipeline)) for pipeline in pipelines], channels)

    def send_wave(self) -> int:
        """Returns the number of requests, once all replies and messages have arrived."""
        wave = next(self.waves)
        for sender, request in zip(self.senders, wave.requests, strict=True):
            sender.send(request)
        for sender in self.senders:
            for _ in range(self.load.pipeline):
                if (reply := sender.read()) not in self.load.replies:
                    raise Failed(f"unexpected reply: {reply!r:.200}")
        for channel in wave.channels:
            if (message := self.subscribers[channel].read()) != [b"message", channel.encode(), STORED]:
                raise Failed(f"unexpected message: {message!r:.200}")
        return len(self.senders) * self.load.pipeline
