"""A round whose fault strikes while a script across shards holds a key, for which thousands of clients wait.

Half of them give up. The script runs until it is killed, so the checks need no clock. A second, finite script then commits
with the rest still waiting.
"""

import contextlib
import resource
import socket
import time
from collections.abc import Iterator, Sequence

from harness import Client, Disconnected, ReplyError, Server, Violation, info, wait_until
from ownership import replicas_of

from .bystanders import Bystanders
from .history import Outcome
from .rounds import Plan, Round
from .session import UnexpectedError, classify
from .stage import Stage

# More than a bus connection's 4,096 places, even without those that use the other nodes.
WAITERS = 5000
ON_OTHER_NODES = 0.1
# A script adds this to the hot key, and a waiter adds 1.
SCRIPT_UNIT = 1_000_000
FINITE_STEPS = 100_000_000
# FUNCTION KILL spares the scripts of the other workloads.
LIBRARY = f"""#!lua name=crowd
redis.register_function('hold', function(keys, args)
    redis.call('INCRBY', keys[1], {SCRIPT_UNIT})
    redis.call('INCR', keys[2])
    for _ = 1, tonumber(args[1]) do end
    return 1
end)"""
REPLY_WITHIN_S = 120.0


def has_enough_descriptors() -> bool:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard >= 2 * WAITERS


def figure(node: Server, name: str) -> int:
    with node.client() as client:
        return int(info(client)[name])


def outcome_of(client: Client) -> object:
    """A request's reply if it succeeded, and otherwise an `Outcome`."""
    try:
        reply = client.read()
    except Disconnected:
        return Outcome.UNKNOWN
    return classify(str(reply)) if isinstance(reply, ReplyError) else reply


def check_counter(name: str, value: int, outcomes: Sequence[object]) -> None:
    """`outcomes` are those of the requests that each add 1."""
    done = sum(isinstance(it, int) for it in outcomes)
    if not done <= value <= done + outcomes.count(Outcome.UNKNOWN):
        raise Violation(f"{name} counts {value} after {done} successes and {outcomes.count(Outcome.UNKNOWN)} unknown outcomes")


class CrowdedRound(Round):
    def __init__(self, stage: Stage, planned: Plan) -> None:
        super().__init__(stage, planned)
        self.sockets = contextlib.ExitStack()
        # The longest wait of a bystander while its shard had a leader.
        self.excess_s = 0.0

    def play(self) -> str:
        summary = super().play()
        wait_until("the nodes have no connections left", lambda: not any(self.connections()))
        return f"{summary}, bystanders waited up to {self.excess_s:.2f} s"

    def outlive(self, victim: Server) -> None:
        """The script's locks may never be free, so this does not wait for that."""
        time.sleep(self.chance.uniform(0, 3))
        self.stage.revive([victim])

    def connections(self) -> list[int]:
        """Leaves out the connections that ask, of which the last may not be closed yet."""
        return [sum(b" cmd=client|list" not in it for it in node.call("CLIENT", "LIST").splitlines()) for node in self.nodes]

    def key_of_each_shard(self, kind: str) -> list[str]:
        node, keys = self.nodes[0], {}
        for number in range(100):
            slot = node.call("CLUSTER", "KEYSLOT", key := f"round-{self.plan.seed}:{kind}:{number}")
            keys.setdefault(next(shard for shard, slots in self.stage.owners.wanted.items() if slots >> slot & 1), key)
        return list(keys.values())

    def send(self, node: Server, *command: object) -> Client:
        client = self.sockets.enter_context(node.client(REPLY_WITHIN_S))
        client.send(Client.encode(command))
        return client

    def strike(self) -> None:
        hot, mirror, *_ = self.key_of_each_shard("crowd")
        slot = self.nodes[0].call("CLUSTER", "KEYSLOT", hot)
        leader = wait_until("a leader", lambda: [it.node for it in replicas_of(self.nodes) if it.leads and it.owned >> slot & 1])[0]
        # The driver's steps then share a bus connection with the waiters.
        driver = self.chance.choice(self.others(leader))
        wait_until("the budget is set", lambda: driver.call("CONFIG", "SET", "script-max-steps", 10**12))
        wait_until("the library is loaded", lambda: driver.call("FUNCTION", "LOAD", "REPLACE", LIBRARY))
        with self.sockets, Bystanders(self.nodes, self.key_of_each_shard("bystander")) as bystanders:
            with self.holding(driver, hot, mirror):
                finite = self.send(driver, "FCALL", "hold", 2, hot, mirror, FINITE_STEPS)
                readers, writers = self.gather(driver, hot)
                bystanders.wait_for_successes()
                # A migration of a locked slot ends only after the script.
                super().strike()
                self.load.wait_for_successes(1)
                bystanders.wait_for_successes()
            self.judge(hot, mirror, finite, readers, writers)
        self.excess_s = bystanders.longest_excess_s()

    @contextlib.contextmanager
    def holding(self, driver: Server, hot: str, mirror: str) -> Iterator[None]:
        endless = self.send(driver, "FCALL", "hold", 2, hot, mirror, 10**12)
        endless.socket.settimeout(1)

        def is_locked() -> bool:
            with contextlib.suppress(TimeoutError):
                driver.call("GET", hot, timeout_s=0.5)
                return False
            return True

        def has_ended() -> bool:
            with contextlib.suppress(ReplyError):
                driver.call("FUNCTION", "KILL")
            with contextlib.suppress(Disconnected):
                assert isinstance(endless.read(), ReplyError)
            return True

        wait_until("the script holds its key", is_locked)
        yield
        wait_until("the script has ended", has_ended)

    def gather(self, driver: Server, hot: str) -> tuple[list[Client], list[Client]]:
        """Returns the readers and the writers, once those that gave up are disconnected."""
        crowd = {}
        for _ in range(WAITERS):
            node = self.chance.choice(self.others(driver)) if self.chance.random() < ON_OTHER_NODES else driver
            command = self.chance.choice(["GET", "INCR"])
            crowd[self.send(node, command, hot)] = command
        self.load.wait_for_successes(1)
        departed = self.chance.sample(list(crowd), WAITERS // 2)
        for client in departed:
            # Like a client that times out. It can still read whether its write was executed.
            client.socket.shutdown(socket.SHUT_WR)
        staying = len(crowd) - len(departed)
        wait_until("the nodes have let the departed clients go", lambda: self.total("connected_clients") < staying + WAITERS // 10)
        return [it for it in crowd if crowd[it] == "GET"], [it for it in crowd if crowd[it] == "INCR"]

    def total(self, name: str) -> int:
        return sum(figure(node, name) for node in self.nodes)

    def judge(self, hot: str, mirror: str, finite: Client, readers: list[Client], writers: list[Client]) -> None:
        script, written, read = self.outcome_of_script(finite), list(map(outcome_of, writers)), list(map(outcome_of, readers))
        total, scripts = (int(it or 0) for it in wait_until("the counters", lambda: self.nodes[0].call("MGET", hot, mirror)))
        if total // SCRIPT_UNIT != scripts:
            raise Violation(f"mixture: the scripts have left {total} in {hot}, and {scripts} in {mirror}")
        check_counter(mirror, scripts, [script])
        check_counter(hot, total % SCRIPT_UNIT, written)
        counts = [it % SCRIPT_UNIT for it in written if isinstance(it, int)]
        if len(set(counts)) != len(counts):
            raise Violation(f"lost write: two INCRs of {hot} had the same reply")
        if unseen := [it for it in read if isinstance(it, bytes) and int(it) > total]:
            raise Violation(f"aborted read: {hot} ends at {total}, but a reader saw {unseen[0]!r}")

    @staticmethod
    def outcome_of_script(client: Client) -> object:
        """The FUNCTION KILL for the endless script can hit this one."""
        try:
            return outcome_of(client)
        except UnexpectedError as error:
            if "killed" not in str(error):
                raise
            return Outcome.NOT_EXECUTED
