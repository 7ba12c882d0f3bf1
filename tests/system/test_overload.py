"""Under more load than its CPU quota allows, a server makes clients wait, fails none of them, and says so."""

import time
from contextlib import ExitStack

import pytest
from clusters import all_codes, identity, keys_by_leader, leader_first, status, wait_for_problem
from harness import info, wait_until
from traffic import Crowd, RespCaller, Traffic

CLIENTS = 3000
CORES = 0.1
# A quick CPU takes the default number of steps in two seconds.
ENDLESS = {"script-max-steps": 10**12}
TRANSFER = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
MB = 10**6


@pytest.mark.quiet
@pytest.mark.parametrize(("shape", "per_s"), [("server", None), ("cluster", None), ("cluster", 500)])
def test_a_burst_of_transactions_waits_instead_of_failing(server, cluster, shape, per_s):
    """A load that arrives at a steady rate begins with many small transactions, which must not crowd out the large ones."""
    if shape == "server":
        nodes = [server({"shards": 4}, conditions={})]
    else:
        made = cluster(shards=4, settings={"cluster-balance": "off"}, conditions={})
        made.wait_leaders_at_home()
        nodes = made.nodes
    asked, memory_before = nodes[0], [node.resident_bytes("RssAnon") for node in nodes]

    def connect(client):
        return RespCaller(nodes[client % len(nodes)], ("EVAL", TRANSFER, 2, f"from:{client}", f"to:{client}"))

    crowd = Crowd(CLIENTS, connect, per_s)
    for node in nodes:
        node.impose(cores=CORES)
    with crowd:
        crowd.wait_served(1, within_s=120)
        # A quick machine keeps up with the steady rate, once it runs large transactions.
        if per_s is None:
            wait_for_problem(asked, "overloaded")
        assert not [it for it in status(asked)["problem_list"] if "recover" in it["next_step"]]
        for node, before in zip(nodes, memory_before, strict=True):
            assert node.resident_bytes("RssAnon") - before < 300 * MB
            node.impose(cores=0)
    assert not crowd.errors
    for side in ("from", "to"):
        counts = asked.call("MGET", *(f"{side}:{client}" for client in range(CLIENTS)))
        assert list(map(int, counts)) == list(map(len, crowd.replies))
    wait_until("the warning is gone", lambda: "overloaded" not in all_codes(asked))


@pytest.mark.quiet
def test_a_backlog_of_writes_to_one_shard_is_reported_and_fails_no_client(cluster):
    """This backlog is in the leader's connections, which the thread that sends its heartbeats reads."""
    leader, *followers = leader_first(cluster(settings={"cluster-balance": "off"}, conditions={}))
    crowd = Crowd(2 * CLIENTS, lambda it: RespCaller(followers[it % 2], ("EVAL", TRANSFER, 2, f"from:{it}", f"to:{it}")))
    leader.impose(cores=CORES)
    with crowd:
        crowd.wait_served(1, within_s=120)
        wait_for_problem(followers[0], "overloaded", leader.address)
        leader.impose(cores=0)
    assert not crowd.errors
    counts = leader.call("MGET", *(f"to:{client}" for client in range(2 * CLIENTS)))
    assert list(map(int, counts)) == list(map(len, crowd.replies))


@pytest.mark.heavy
def test_scripts_below_the_busy_threshold_leave_the_status_healthy(cluster):
    node, *_ = leader_first(cluster(settings={"busy-reply-threshold": 60_000}))
    script = "for i = 1, 5e6 do end return redis.call('incr', KEYS[1])"
    with Traffic([node], lambda *_: ("EVAL", script, 1, "key"), pause_s=0) as traffic:
        while traffic.count() < 20 and not traffic.errors:
            assert not [it for it in status(node)["problem_list"] if "BUSY" in it["cause"]]
            time.sleep(0.02)
    assert not traffic.errors


def test_requests_that_wait_for_a_script_do_not_keep_others_from_starting(cluster):
    node = cluster(nodes=1, shards=4, replicas=1, settings=ENDLESS).nodes[0]
    keys = [f"locked:{number}" for number in range(150)]
    with ExitStack() as stack:
        script, other, *waiters = (stack.enter_context(node.client(60)) for _ in range(102))
        script.send(script.encode(["EVAL", "redis.call('DEL', KEYS[1]) while true do end", len(keys), *keys]))
        wait_until("the script has its locks", lambda: int(info(other, "stats")["cross_shard_locked_slots"]) > 100)
        for waiter, key in zip(waiters, keys, strict=False):
            waiter.send(waiter.encode(["MSET", key, 1, *(it for name in "abc" for it in (f"{name}:{key}", 1))]))
        assert other.call("MSET", *(it for name in "abcd" for it in (name, 1))) == "OK"
        assert other.call("SCRIPT", "KILL") == "OK"
        assert [waiter.read() for waiter in waiters] == ["OK"] * len(waiters)


@pytest.mark.heavy
def test_a_transaction_that_waits_for_a_blocked_shard_loses_its_other_locks(cluster):
    made = cluster(shards=3, replicas=1, settings=ENDLESS | {"cluster-balance": "off", "busy-reply-threshold": 200})
    driver, blocked, healthy = made.nodes
    keys = keys_by_leader(driver)
    blocked_key, healthy_key = keys[identity(blocked)], keys[identity(healthy)]
    with blocked.client() as script, blocked.client() as probe, driver.client(60) as transaction, healthy.client() as watcher:
        script.send(script.encode(["EVAL_RO", "while true do end", 1, blocked_key]))
        wait_until("the script runs", lambda: "BUSY" in str(probe.pipeline([("GET", blocked_key)])))
        transaction.send(transaction.encode(["EVAL", TRANSFER, 2, blocked_key, healthy_key]))
        wait_until("the healthy shard is locked", lambda: info(watcher, "stats")["cross_shard_locked_slots"] == "1")
        assert watcher.call("SET", healthy_key, 10) == "OK"
        assert blocked.call("SCRIPT", "KILL") == "OK"
        assert transaction.read() == 11
