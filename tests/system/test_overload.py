"""Under more load than its CPU quota allows, a server makes clients wait, fails none of them, and says so."""

import time

import pytest
from clusters import all_codes, leader_first, status, wait_for_problem
from harness import wait_until
from traffic import Crowd, RespCaller, Traffic

CLIENTS = 3000
CORES = 0.1
TRANSFER = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
MB = 10**6


@pytest.mark.quiet
@pytest.mark.parametrize("shape", ["server", "cluster"])
def test_a_burst_of_transactions_waits_instead_of_failing(server, cluster, shape):
    if shape == "server":
        nodes = [server({"shards": 4}, conditions={})]
    else:
        made = cluster(shards=4, settings={"cluster-balance": "off"}, conditions={})
        made.wait_leaders_at_home()
        nodes = made.nodes
    asked, memory_before = nodes[0], [node.resident_bytes("RssAnon") for node in nodes]

    def connect(client):
        return RespCaller(nodes[client % len(nodes)], ("EVAL", TRANSFER, 2, f"from:{client}", f"to:{client}"))

    crowd = Crowd(CLIENTS, connect)
    for node in nodes:
        node.impose(cores=CORES)
    with crowd:
        crowd.wait_served(1, within_s=120)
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


@pytest.mark.heavy
def test_scripts_below_the_busy_threshold_leave_the_status_healthy(cluster):
    node, *_ = leader_first(cluster(settings={"busy-reply-threshold": 60_000}))
    script = "for i = 1, 5e6 do end return redis.call('incr', KEYS[1])"
    with Traffic([node], lambda *_: ("EVAL", script, 1, "key"), pause_s=0) as traffic:
        while traffic.count() < 20 and not traffic.errors:
            assert not [it for it in status(node)["problem_list"] if "BUSY" in it["cause"]]
            time.sleep(0.02)
    assert not traffic.errors
