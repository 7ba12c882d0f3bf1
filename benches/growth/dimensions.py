"""Everything on which the cost of a command might depend, and how a server gets a given amount of it."""

from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from families import ELEMENTS, Command, add_elements, library, remove_elements, run_all
from harness import Client, Server, info, wait_until


@dataclass(frozen=True)
class Scene:
    """A running server that is to get `size` of something. `held` keeps connections open while it is measured."""

    server: Server
    client: Client
    held: ExitStack
    size: int


Fill = Callable[[Scene], None]
# Takes the size, the engine and the server's directory.
Configure = Callable[[int, str, Path], dict[str, object]]


@dataclass(frozen=True)
class Dimension:
    name: str
    # The smaller of the two sizes.
    size: int
    fill: Fill | None = None
    configure: Configure | None = None
    # The server writes out waiting removals in its own time.
    settle_seconds: float = 0


def each(*makers: Callable[[int], Command]) -> Fill:
    """Runs each maker's command for all numbers below the size."""
    return lambda scene: run_all(scene.client, (make(number) for make in makers for number in range(scene.size)))


def clients(commands: Callable[[int], Iterable[Command]]) -> Fill:
    """Keeps connections open that have each run some commands."""

    def fill(scene: Scene) -> None:
        for number in range(scene.size):
            run_all(scene.held.enter_context(scene.server.client()), commands(number))

    return fill


def blocked_clients(scene: Scene) -> None:
    """Clients that wait for a list, a sorted set or a stream, with a timeout or without."""
    for number in range(scene.size):
        key, seconds = f"queue:{number}", number % 2 * 1000
        waits: list[Command] = [
            ["BLPOP", key, seconds],
            ["BZPOPMIN", key, seconds],
            ["XREAD", "BLOCK", 1000 * seconds, "STREAMS", key, "$"],
        ]
        scene.held.enter_context(scene.server.client()).send(Client.encode(waits[number % len(waits)]))
    wait_until("all clients are blocked", lambda: int(info(scene.client, "clients")["blocked_clients"]) == scene.size)


def sending_clients(scene: Scene) -> None:
    """Clients in the middle of a request."""
    for _ in range(scene.size):
        scene.held.enter_context(scene.server.client()).send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100\r\nhalf")


def elements(scene: Scene) -> None:
    run_all(scene.client, add_elements(range(ELEMENTS, ELEMENTS + scene.size)))


def deleted_elements(scene: Scene) -> None:
    """Replaces elements as a queue does. The first ones stay, so the deleted ones lie between live ones."""
    elements(scene)
    run_all(scene.client, remove_elements(range(ELEMENTS, ELEMENTS + scene.size - 1)))
    for action in ("CREATECONSUMER", "DELCONSUMER"):
        run_all(scene.client, (["XGROUP", action, "{p}stream", "g", number] for number in range(scene.size)))


def library_size(scene: Scene) -> None:
    scene.client.call("FUNCTION", "LOAD", "REPLACE", library("probe", scene.size))


def keyspaces(is_limited: bool) -> Configure:
    def configure(size: int, engine: str, directory: Path) -> dict[str, object]:
        # Only keyspaces in memory can have a limit.
        rest = 'engine = "hash"\nmaxmemory = "1gb"' if is_limited else f'engine = "{engine}"'
        path = directory / "keyspaces.toml"
        path.write_text("".join(f'[[keyspace]]\nname = "k{at}"\nprefix = "k{at}:"\n{rest}\n' for at in range(size)))
        return {"config": path}

    return configure


def set_key(number: int) -> Command:
    return ["SET", f"k{number}:key", "value"]


def subscriptions(number: int) -> list[Command]:
    return [["SSUBSCRIBE" if number % 2 else "SUBSCRIBE", f"channel:{number}"]]


SETTLE_SECONDS = 2
DIMENSIONS = [
    Dimension("keys", 10_000, each(set_key)),
    Dimension("expiring-keys", 10_000, each(lambda n: [*set_key(n), "EX", 100_000 + n])),
    Dimension("deleted-keys", 10_000, each(set_key, lambda n: ["DEL", f"k{n}:key"]), settle_seconds=SETTLE_SECONDS),
    Dimension("elements", 2000, elements),
    Dimension("deleted-elements", 2000, deleted_elements, settle_seconds=SETTLE_SECONDS),
    Dimension("idle-clients", 500, clients(lambda _: [["PING"]])),
    Dimension("sending-clients", 500, sending_clients),
    Dimension("blocked-clients", 500, blocked_clients),
    Dimension("subscribers", 500, clients(subscriptions)),
    Dimension("patterns", 500, clients(lambda n: [["PSUBSCRIBE", f"channel:{n}:*"]])),
    Dimension("tracking-clients", 500, clients(lambda n: [["CLIENT", "TRACKING", "ON"], ["GET", f"k{n}:key"]])),
    Dimension("tracked-prefixes", 500, clients(lambda n: [["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", f"k{n}:"]])),
    Dimension("transactions", 500, clients(lambda n: [["WATCH", f"k{n}:key"], ["MULTI"], set_key(n)])),
    Dimension("libraries", 100, each(lambda n: ["FUNCTION", "LOAD", library(f"library{n}")])),
    Dimension("library-size", 1000, library_size),
    Dimension("scripts", 400, each(lambda n: ["SCRIPT", "LOAD", f"return {n}"])),
    Dimension("users", 100, each(lambda n: ["ACL", "SETUSER", f"user{n}", "on", f">secret{n}", f"~k{n}:*", "+@read"])),
    Dimension("keyspaces", 300, each(set_key), keyspaces(is_limited=False)),
    Dimension("limited-keyspaces", 300, each(set_key), keyspaces(is_limited=True)),
    Dimension("shards", 6, configure=lambda size, _engine, _directory: {"shards": size}),
]
