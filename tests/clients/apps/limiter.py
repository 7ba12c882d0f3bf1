"""The Lua rate limiters of the package `limits`: each lets exactly so many requests pass."""

from limits import RateLimitItemPerHour, storage, strategies
from steps import URL, run

store, limit = storage.RedisStorage(URL, socket_timeout=None), RateLimitItemPerHour(3)
limiters = {name: kind(store) for name, kind in strategies.STRATEGIES.items()}
exhausted = []


def step(number):
    for name, limiter in limiters.items():
        assert [limiter.hit(limit, name, str(number)) for _ in range(4)] == [True, True, True, False], name
        exhausted.append((name, str(number)))


run(step)
assert not any(limiters[name].test(limit, name, user) for name, user in exhausted), "a count was lost"
print(f"{len(exhausted)} limits kept")
