"""Clients that run beside those of recording.py while slots migrate."""

import random
import threading
import time

from harness import Client, Disconnected, ReplyError, Violation, wait_until
from recording import PATIENCE_S

# The recording clients use database 0.
DATABASE = 1
# Enough for an image of several chunks, and for several steps of clearing.
STRINGS, STRING_BYTES = 3000, 250
# The answers that a fault explains.
EXCUSED = ("CLUSTERDOWN", "LOADING", "TRYAGAIN", "ERR executed in part", "ERR the server is shutting down")


def is_excused(reply) -> bool:
    """True for an error that says that a shard cannot be reached, or that an outcome is unknown."""
    return isinstance(reply, ReplyError) and (str(reply).startswith(EXCUSED) or "unknown" in str(reply))


class Population:
    """Keys of all types in two engines. Nobody changes them."""

    def __init__(self, node):
        chance, numbers = random.Random(0), range(200)
        names = (f"{'other:' if number % 4 == 0 else ''}fixed:{number}" for number in range(STRINGS))
        strings = {name: chance.randbytes(STRING_BYTES) for name in names}
        pairs = [number for number in numbers for _ in range(2)]
        writes, self.reads = [["MSET", *(word for pair in strings.items() for word in pair)]], [["MGET", *strings]]
        for name in ("fixed:a", "fixed:b", "other:fixed:a", "other:fixed:b"):
            for write, read in (
                (["HSET", f"{name}:hash", *pairs], ["HMGET", f"{name}:hash", *numbers]),
                (["RPUSH", f"{name}:list", *numbers], ["LRANGE", f"{name}:list", 0, -1]),
                (["SADD", f"{name}:set", *pairs, "text"], ["SMISMEMBER", f"{name}:set", *numbers]),
                (["ZADD", f"{name}:sorted", *pairs], ["ZRANGE", f"{name}:sorted", 0, -1, "WITHSCORES"]),
                (["XADD", f"{name}:stream", "*", "field", "value"], ["XRANGE", f"{name}:stream", "-", "+"]),
                (["JSON.SET", f"{name}:json", "$", str(pairs * 8)], ["JSON.GET", f"{name}:json"]),
                (["BF.MADD", f"{name}:bloom", *numbers], ["BF.MEXISTS", f"{name}:bloom", *numbers]),
                (["SET", f"{name}:expiring", "value", "EX", 86_400], ["PEXPIRETIME", f"{name}:expiring"]),
            ):
                writes.append(write)
                self.reads.append(read)
        self.keys = {name.encode() for name in (*strings, *(read[1] for read in self.reads))}
        self._ask(node, [["FLUSHDB"], *writes])
        self.contents = self._ask(node, self.reads)

    @staticmethod
    def _ask(node, commands: list) -> list:
        """Begins again after an error: on a loaded machine leaders change without a fault."""

        def replies():
            with node.client(60) as client:
                client.call("SELECT", DATABASE)
                return [client.call(*command) for command in commands]

        return wait_until("the population is written or read", replies)

    def check(self, node):
        """Every key has its value."""
        replies = zip(self.reads, self._ask(node, self.reads), self.contents)
        wrong = [read[:2] for read, found, wanted in replies if found != wanted]
        if wrong:
            raise Violation(f"keys are lost or changed at {node.directory.name}: {wrong}")


class Census:
    """Counts and walks a population through any node, again and again. Beside it, writes depend on time and chance."""

    def __init__(self, nodes, population: Population, think_s: float):
        self.nodes, self.keys, self.stop = nodes, population.keys, threading.Event()
        self.problems, self.errors, self.counts, self.scans = [], [], 0, 0
        steps = ((self._count, DATABASE, think_s), (self._scan, DATABASE, 4 * think_s), (self._churn, 0, think_s))
        self.threads = [threading.Thread(target=self._repeat, args=step, daemon=True) for step in steps]

    def start(self):
        """Begins."""
        for thread in self.threads:
            thread.start()

    def finish(self):
        """Ends when each client has succeeded once more."""
        self.stop.set()
        for thread in self.threads:
            thread.join(60)
        assert not any(thread.is_alive() for thread in self.threads), "a client finds no cluster that answers"

    def check(self):
        """No client has seen anything wrong."""
        if self.problems:
            raise Violation(f"{len(self.problems)} wrong answers: {self.problems[:3]}")
        assert not self.errors, f"{len(self.errors)} error replies: {self.errors[:3]}"

    def _repeat(self, step, database: int, pause_s: float):
        while True:
            try:
                with Client(random.choice(self.nodes).port, PATIENCE_S) as client:
                    client.call("SELECT", database)
                    for _ in range(10):
                        step(client)
                        if self.stop.wait(pause_s):
                            return
            except (OSError, Disconnected):
                pass
            except ReplyError as error:
                if not is_excused(error):
                    self.errors.append(f"{step.__name__[1:]}: {error}")
            time.sleep(0.02)

    def _count(self, client):
        if (count := client.call("DBSIZE")) != len(self.keys):
            self.problems.append(f"DBSIZE is {count} instead of {len(self.keys)}")
        self.counts += 1

    def _scan(self, client):
        """A walk takes many steps, so that hand-overs fall between them."""
        cursor, found = 0, set()
        while cursor != b"0":
            cursor, keys = client.call("SCAN", cursor, "COUNT", 200)
            found.update(keys)
            self.stop.wait(0.01)
        if found != self.keys:
            self.problems.append(f"SCAN misses {len(self.keys - found)} keys and has {len(found - self.keys)} others")
        self.scans += 1

    def _churn(self, client):
        """The digests at a hand-over show whether the target has redone these alike."""
        name, member = f"{random.choice(['', 'other:'])}churn:{{{random.randrange(16)}}}", random.random()
        script = "return redis.call('SET', KEYS[1], redis.call('TIME')[2] .. math.random(1000), 'EX', 86400)"
        replies = client.pipeline([
            ["SADD", f"{name}:set", f"a{member}", f"b{member}"], ["SPOP", f"{name}:set"],
            ["XADD", f"{name}:stream", "MAXLEN", 10, "*", "field", member], ["EVAL", script, 1, f"{name}:script"],
            ["MSET", *(word for number in range(4) for word in (f"churn:spread:{number}", member))],
            ["JSON.MERGE", f"{name}:json", "$", f'{{"{member:.1f}":{member}}}'], ["BF.ADD", f"{name}:bloom", member],
            ["MULTI"], ["LPUSH", f"{name}:list", member], ["LTRIM", f"{name}:list", 0, 9], ["EXEC"],
        ])  # fmt: skip
        for reply in replies:
            if isinstance(reply, ReplyError):
                raise reply
