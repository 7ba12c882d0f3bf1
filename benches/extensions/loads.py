"""The requests that are timed, and the data that they need."""

import json
import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from compare.workload import RANDOM, Failed, feed
from harness import Client, Server

DOCUMENTS = 20_000
ERROR_RATE = 0.01
# No run adds enough items to make a filter scale.
MOST_REQUESTS = 500_000
BATCH_ITEMS = 500


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def numbered(text: str, number: int) -> str:
    return text.replace(RANDOM, f"{number:012}")


def send(server: Server, requests: Iterable[Sequence[object]]) -> None:
    feed(server.port, map(Client.encode, requests))


@dataclass(frozen=True)
class Filters:
    """Bloom filters with the same capacity and the same items."""

    count: int
    capacity: int
    items: int

    @property
    def key(self) -> str:
        return f"filter:{RANDOM}" if self.count > 1 else "filter"

    def keys(self) -> list[str]:
        return [numbered(self.key, number) for number in range(self.count)]

    def create(self, server: Server) -> None:
        items = [f"item:{number:012}" for number in range(self.items)]
        batches = [items[first : first + BATCH_ITEMS] for first in range(0, self.items, BATCH_ITEMS)]
        send(server, (("DEL", key) for key in self.keys()))
        send(server, (("BF.RESERVE", key, ERROR_RATE, self.capacity) for key in self.keys()))
        send(server, (("BF.MADD", key, *batch) for key in self.keys() for batch in batches))

    def cardinality(self, server: Server) -> int:
        with server.client() as client:
            return sum(client.pipeline([("BF.CARD", key) for key in self.keys()]))


@dataclass(frozen=True)
class Load:
    """A request, in which redis-benchmark replaces each RANDOM with a number below `numbers`."""

    request: str
    numbers: int
    # The reply if all numbers are 0. A nil for a mistyped key or path would be quick, and no error.
    reply: object = None
    adds_to: Filters | None = None

    def check(self, server: Server) -> None:
        if self.reply is not None and (reply := server.call(*numbered(self.request, 0).split())) != self.reply:
            raise Failed(f"{server.name} replied {reply!r} to {self.request}")


ORDER = compact(
    {
        "id": RANDOM,
        "status": "new",
        "paid": True,
        "total": 184.5,
        "coupon": None,
        "customer": {
            "name": "Alex",
            "email": f"{RANDOM}@example.com",
            "address": {"street": "Kungsgatan", "number": 12, "city": "Stockholm", "country": "SE"},
        },
        "items": [{"sku": f"sku-{RANDOM}", "quantity": count, "price": 30.75} for count in (1, 2, 3)],
        "tags": ["gift", "express", "mobile"],
    }
)
SET_ORDER = Load(f"JSON.SET order:{RANDOM} $ {ORDER}", DOCUMENTS, "OK")
SET_STATUS = Load(f'JSON.SET order:{RANDOM} $.status "{RANDOM}"', DOCUMENTS, "OK")
GET_CITY = Load(f"JSON.GET order:{RANDOM} $.customer.address.city", DOCUMENTS, b'["Stockholm"]')

# Keys and items are drawn from one range, so `count` has to be twice `items`.
MANY_FILTERS = Filters(count=200, capacity=5_000, items=100)
SMALL_FILTER = Filters(count=1, capacity=750_000, items=10_000)
LARGE_FILTER = Filters(count=1, capacity=75_000_000, items=1_000_000)


def add(filters: Filters) -> Load:
    return Load(f"BF.ADD {filters.key} {RANDOM * 3}", 2 * filters.items, adds_to=filters)


def exists(filters: Filters) -> Load:
    return Load(f"BF.EXISTS {filters.key} item:{RANDOM}", 2 * filters.items, 1)


def create_orders(server: Server) -> None:
    send(server, (numbered(SET_ORDER.request, number).split() for number in range(DOCUMENTS)))


def create_document(server: Server, width: int, depth: int) -> Load:
    """Stores nested objects with `width` members each. Returns the load that replaces a random leaf."""
    values = random.Random(0)

    def tree(levels: int) -> object:
        if levels == 0:
            return values.randbytes(6).hex()
        return {f"f{number:012}": tree(levels - 1) for number in range(width)}

    server.call("JSON.SET", "document", "$", compact(tree(depth)))
    path = "$" + f".f{RANDOM}" * depth
    return Load(f'JSON.SET document {path} "{RANDOM}" XX', width, "OK")
