"""Workloads that fragment memory. Scripts run them, which write faster than any client."""

from collections.abc import Callable
from typing import NamedTuple

from harness import Client

BATCH = 500
# Of the keys that a deletion or an expiry thins out, each tenth stays.
STAYS = 10
MIXED_KEY_BYTES = 640
MIXED = """
local key, kind, text = 'key:' .. n, math.floor(n / 10) % 6, string.rep('x', 30 + n % 29)
if kind == 0 then redis.call('SET', key, string.rep(text, 1 + n % 61)) end
for i = 1, kind > 0 and 3 + n % 7 or 0 do
    if kind == 1 then redis.call('HSET', key, i, text)
    elseif kind == 2 then redis.call('SADD', key, i .. text)
    elseif kind == 3 then redis.call('ZADD', key, i, i .. text)
    elseif kind == 4 then redis.call('RPUSH', key, text)
    else redis.call('XADD', key, i, 'field', text) end
end
"""


def for_each(client: Client, numbers: range, body: str) -> None:
    """Runs Lua code with each number as `n`."""
    script = f"for n = ARGV[1], ARGV[2] - 1, {numbers.step} do {body} end"
    for first in numbers[::BATCH]:
        client.call("EVAL", script, 0, first, min(first + BATCH * numbers.step, numbers.stop))


def drift(client: Client, size: int) -> None:
    for length in (400, 404, 420, 520, 660):
        body = f"""local key = '{length}:' .. n
            redis.call('SET', key, string.rep('x', {length}))
            for _ = 1, n % 30 == 0 and 30 or 0 do redis.call('TOUCH', key) end"""
        for_each(client, range(size // length), body)


def grow(client: Client, size: int) -> None:
    keys = size // 1500
    body = f"""local id, item = n * 7919 % {keys}, string.rep('x', 40) .. n
        local kind = id % 4
        if kind == 0 then redis.call('HSET', id, n, item)
        elseif kind == 1 then redis.call('SADD', id, item)
        elseif kind == 2 then redis.call('ZADD', id, n, item)
        else redis.call('RPUSH', id, item) end"""
    for_each(client, range(keys * 45), body)


def fill(client: Client, size: int, step: int = 1) -> None:
    for_each(client, range(0, size // MIXED_KEY_BYTES, step), MIXED)


def expire(client: Client, size: int) -> None:
    fill(client, size)
    body = f"if n % {STAYS} > 0 then redis.call('PEXPIRE', 'key:' .. n, 1 + n * 7919 % 5000) end"
    for_each(client, range(size // MIXED_KEY_BYTES), body)


def delete(client: Client, size: int) -> None:
    fill(client, size)
    for_each(client, range(size // MIXED_KEY_BYTES), f"if n % {STAYS} > 0 then redis.call('DEL', 'key:' .. n) end")


class Workload(NamedTuple):
    title: str
    run: Callable[[Client, int], None]
    # The policy of a cache. Without one there is no limit, and the workload leaves a part of what `fill` writes.
    policy: str | None = None


WORKLOADS = {
    "drift": Workload("drifting lengths", drift, "allkeys-lfu"),
    "grow": Workload("growing collections", grow, "allkeys-lru"),
    "expire": Workload("nine keys in ten expire", expire),
    "delete": Workload("nine keys in ten are deleted", delete),
}
