"""Real queues, locks, caches and chats, on a standalone server and on more nodes than replicas."""

import pytest
from cases import WIDE, WIDE_DELAY_MS, WIDE_NODES, tables_of
from harness import cache_dir, raft_shards
from network import Network, check_spread, make
from programs import run_program

RUN = "tests/clients/programs"
PROGRAMS = tables_of(RUN)


@pytest.mark.peer
@pytest.mark.parametrize("name", PROGRAMS.commands())
def test_program_on_a_server(name):
    run_program(RUN, "--only", name)


# No program may see an error, so there must be no election.
@pytest.mark.quiet
@pytest.mark.parametrize("name", ["bullmq", "rq", "sidekiq"])
def test_program_on_six_nodes(name):
    run_program(RUN, "--only", name, "--cluster", *WIDE, "--shards", 4, "--no-tag", "--no-kill")


# An election has to end within the five seconds for which a command waits.
@pytest.mark.quiet
def test_programs_notice_no_restart_failover_or_growth():
    run_program("tests/clients/lifecycle", "--short")


@pytest.mark.quiet
def test_the_soak_runs_its_clients_and_restores_their_writes(tmp_path):
    run_program("tests/clients/soak", "--minutes", 0, "--plot", tmp_path / "soak.svg", "--queues")


@pytest.fixture
def node_without(cluster, request):
    """`node_without(key)` is one of six nodes, with a delay on their bus, that has no replica of the key."""
    wide = cluster(WIDE_NODES, 4, start=False)
    network = Network(wide.nodes, WIDE_DELAY_MS / 1000)
    request.addfinalizer(network.close)
    make(wide, network)
    wide.wait_healthy()
    check_spread(wide)

    def choose(key):
        slot = wide.nodes[0].call("CLUSTER", "KEYSLOT", key)
        (shard,) = (it for it in raft_shards(wide.nodes[0]) if any(low <= slot <= high for low, high in it["ranges"]))
        return next(node for node in wide.nodes if node.port not in {replica[b"port"] for replica in shard["nodes"]})

    return choose


# More than the 1,000 jobs that BullMQ promotes at once, and than the slots that a script may use without locks.
@pytest.mark.quiet
@pytest.mark.parametrize("jobs", [4000, pytest.param(20_000, marks=pytest.mark.slow)])
def test_bullmq_takes_due_jobs_on_six_nodes(node_without, jobs):
    modules = PROGRAMS.install_node(cache_dir() / "programs" / "node", PROGRAMS.NODE_PROGRAMS)
    # Each due job adds an event.
    node = node_without("bull:jobs:events")

    def bullmq(mode, *arguments):
        command = ("node", PROGRAMS.APPS / "bullmq_backlog.cjs", mode, node.port, *arguments)
        return run_program(*command, environment={"NODE_PATH": modules}, limit_s=200)

    bullmq("add", jobs)
    assert node.call("ZCARD", "bull:jobs:delayed") == jobs
    assert "took job" in bullmq("work")
    assert "0 jobs are left" in bullmq("drain").splitlines()


# RQ's script makes three calls for each job, so they do not fit into one batch of predictions.
@pytest.mark.quiet
@pytest.mark.parametrize("jobs", [50_000, pytest.param(200_000, marks=pytest.mark.slow)])
def test_rq_empties_a_long_queue_on_six_nodes(node_without, jobs):
    python = PROGRAMS.install_python(cache_dir() / "programs" / "python", PROGRAMS.PYTHON_PROGRAMS)
    node = node_without("rq:queue:default")
    with node.client(120) as client:
        client.call("CLIENT", "ORDERED", "OFF")
        for ids in (range(first, first + 10_000) for first in range(0, jobs, 10_000)):
            client.pipeline([("RPUSH", "rq:queue:default", *ids), *(("HSET", f"rq:job:{it}", "data", it) for it in ids)])
        assert client.call("DBSIZE") == jobs + 1
        connection = f"redis.Redis(port={node.port}, socket_timeout=None)"
        assert int(run_program(python, "-c", f"import redis, rq; print(rq.Queue(connection={connection}).empty())")) == jobs
        assert client.call("DBSIZE") == 0
