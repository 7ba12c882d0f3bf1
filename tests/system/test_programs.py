"""Real queues, locks, caches and chats, on a standalone server and on more nodes than replicas."""

import pytest
from cases import WIDE, WIDE_DELAY_MS, WIDE_NODES, tables_of
from harness import cache_dir, raft_shards
from network import Network, check_spread, make
from programs import run_program

RUN = "tests/clients/programs"
PROGRAMS = tables_of(RUN)
DUE_JOBS = 1000


class ScriptTimeLimit(Exception):
    """A library's script exceeds `cross-shard-max-ms` at every attempt."""


@pytest.mark.parametrize("name", PROGRAMS.commands())
def test_program_on_a_server(name):
    run_program(RUN, "--only", name)


# No program may see an error, so there must be no election and no script that waits a second for a core.
@pytest.mark.quiet
@pytest.mark.parametrize("name", ["bullmq", "rq", "sidekiq"])
def test_program_on_six_nodes(name):
    run_program(RUN, "--only", name, "--cluster", *WIDE, "--shards", 4, "--no-tag", "--no-kill")


@pytest.mark.quiet
@pytest.mark.xfail(
    raises=ScriptTimeLimit,
    strict=True,
    reason="a script makes a round trip for each call on a shard without a local replica, and exceeds its time limit",
)
def test_bullmq_takes_due_jobs_on_six_nodes(server, cluster, request):
    modules = PROGRAMS.install_node(cache_dir() / "programs" / "node", PROGRAMS.NODE_PROGRAMS)

    def bullmq(mode, node, *arguments):
        command = ("node", PROGRAMS.APPS / "bullmq_backlog.cjs", mode, node.port, *arguments)
        return run_program(*command, environment={"NODE_PATH": modules}, limit_s=150)

    wide = cluster(WIDE_NODES, 4, start=False)
    network = Network(wide.nodes, WIDE_DELAY_MS / 1000)
    request.addfinalizer(network.close)
    make(wide, network)
    wide.wait_healthy()
    check_spread(wide)

    # Copying the jobs from a standalone server takes a fraction of the CPU time of adding them across shards.
    source = server()
    bullmq("add", source, DUE_JOBS)
    with source.client() as reader, wide.nodes[0].client(120) as writer:
        keys = reader.call("KEYS", "*")
        dumps = reader.pipeline([["DUMP", key] for key in keys])
        restores = [["RESTORE", key, 0, dump] for key, dump in zip(keys, dumps, strict=True)]
        assert set(writer.pipeline(restores)) == {"OK"}
        assert writer.call("ZCARD", "bull:jobs:delayed") == DUE_JOBS
        slot = writer.call("CLUSTER", "KEYSLOT", "bull:jobs:events")

    # Each due job adds an event, so the worker uses a node that lacks the shard of the events.
    (shard,) = (it for it in raft_shards(wide.nodes[0]) if any(low <= slot <= high for low, high in it["ranges"]))
    holders = {replica[b"port"] for replica in shard["nodes"]}
    output = bullmq("work", next(node for node in wide.nodes if node.port not in holders))
    if "gave up" in output and "cross-shard-max-ms" in output:
        raise ScriptTimeLimit(output)
    assert "took job" in output
