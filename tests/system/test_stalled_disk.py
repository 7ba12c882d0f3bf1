"""One node's stalled disk leaves the shards that other nodes lead alone."""

import shutil

import pytest
from clusters import identity, keys_by_leader, leaders, terms
from harness import wait_until

QUICK_SYNCS = 300


@pytest.mark.quiet
@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
def test_a_stalled_disk_causes_no_election_on_other_nodes(cluster, tmp_path):
    made, trace = cluster(nodes=4, shards=4, settings={"cluster-balance": "off"}, start=False), tmp_path / "trace"
    *healthy, stalled = made.nodes
    delay = f"inject=fdatasync:delay_enter=4s:when={QUICK_SYNCS}+"
    stalled.prefix = ["strace", "-Df", "--seccomp-bpf", "-o", str(trace), "-e", "trace=fdatasync", "-e", delay]
    made.start().wait_healthy()
    made.wait_leaders_at_home()
    names, first = [identity(node) for node in healthy], healthy[0]
    led_by, keys = leaders(first), keys_by_leader(first)
    before = {shard: term for shard, term in terms(first).items() if led_by[shard] in names}
    assert len(before) == 3 and "DELAYED" not in trace.read_text()
    replies = set()
    with first.client() as client:

        def write():
            replies.update(str(client.pipeline([("SET", keys[name], 1)])[0]) for name in names * 20)
            return trace.read_text().count("DELAYED") >= 2

        wait_until("two stalled syncs", write)
    assert replies == {"OK"}
    assert before.items() <= terms(first).items()
    stalled.kill()
