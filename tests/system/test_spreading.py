"""A node's work spreads over threads when there is load, and only then."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from clusters import leader_first
from harness import wait_until

pytestmark = pytest.mark.heavy

SETTINGS = {"cluster-balance": "off", "io-threads": 4, "enable-debug-command": "yes"}
BUSY_SCRIPT = "for i = 1, 20000 do end return redis.call('INCR', KEYS[1])"


def cpu_ns(node, name):
    """The CPU time of each thread with this name."""
    tasks = Path(f"/proc/{node.process.pid}/task").iterdir()
    times = {}
    for task in tasks:
        try:
            if (task / "comm").read_text().strip() == name:
                times[task.name] = int((task / "schedstat").read_text().split()[0])
        except (FileNotFoundError, ProcessLookupError):
            pass
    return times


def cpu_of(work, node, *names):
    """For each name, the CPU times that its threads use during `work`, in descending order."""
    before = [cpu_ns(node, name) for name in names]
    work()
    used = ([ns - old.get(task, 0) for task, ns in cpu_ns(node, name).items()] for name, old in zip(names, before, strict=True))
    return [sorted(times, reverse=True) for times in used]


def test_workers_serve_forwarded_reads(cluster):
    # With read-index, the raft thread confirms each pipeline, which would count as serving it.
    leader, follower, _ = leader_first(cluster(settings=SETTINGS | {"read-policy": "lease"}))
    leader.call("SET", "key", "value")
    with follower.client() as client:

        def read():
            for _ in range(300):
                assert client.pipeline([("GET", "key")] * 64) == [b"value"] * 64

        raft, workers = cpu_of(read, leader, "kvorum-raft", "kvorum-worker")
    assert sum(raft) < sum(workers) / 2


@pytest.mark.quiet
def test_a_forwarded_write_outwaits_a_command_that_holds_the_only_worker(cluster):
    leader, follower, _ = leader_first(cluster(settings=SETTINGS | {"io-threads": 1}))
    with leader.client(timeout_s=20) as sleeper, follower.client(timeout_s=20) as client:
        assert client.call("INCR", "count") == 1
        sleeper.send(sleeper.encode(("DEBUG", "SLEEP", 3)))
        assert [client.call("INCR", "count") for _ in range(50)] == list(range(2, 52))
        assert sleeper.read() == "OK"


@pytest.mark.quiet
def test_shards_share_a_raft_thread_until_it_is_busy(cluster):
    (node,), stop = cluster(nodes=1, shards=4, replicas=1, settings=SETTINGS).nodes, threading.Event()
    keys = [f"key:{number}" for number in range(16)]

    def share_of_second_thread():
        (times,) = cpu_of(lambda: [node.call("SET", f"probe:{number}", 1) for number in range(16)], node, "kvorum-raft")
        return sum(times[1:]) / sum(times)

    def work(key):
        count = 0
        with node.client(timeout_s=30) as client:
            while not stop.is_set():
                assert client.pipeline([("EVAL", BUSY_SCRIPT, 1, key)] * 4) == list(range(count + 1, count + 5))
                count += 4
        return b"%d" % count

    wait_until("one thread does the work", lambda: share_of_second_thread() < 0.05, 30)
    with ThreadPoolExecutor(len(keys)) as pool:
        counts = pool.map(work, keys)
        try:
            wait_until("a second thread shares the work", lambda: share_of_second_thread() > 0.2, 30)
        finally:
            stop.set()
        assert list(counts) == node.call("MGET", *keys)
    wait_until("one thread does the work again", lambda: share_of_second_thread() < 0.05, 30)
    assert node.stop() == 0
