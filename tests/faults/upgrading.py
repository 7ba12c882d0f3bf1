"""A fault round during a rolling upgrade."""

import os

from harness import info, wait_until

# The first feature level at which a failed write is fenced.
FENCE_LEVEL = 7
# The faults that can strike one cluster twice.
DURING_UPGRADE = ("stall", "long_stall", "kill", "terminate", "pause", "isolate", "one_way", "reset", "loss", "kill_all")


def level(node) -> int:
    with node.client() as client:
        return int(info(client)["feature_level"])


def wait_for_fence(nodes):
    """A new cluster, too, raises its level only after it has formed."""
    wait_until("the feature level rises", lambda: all(level(node) >= FENCE_LEVEL for node in nodes))


def make_old(nodes, old: str):
    """`old` is the path of a release's server, or a feature level to which the current build is limited."""
    for node in nodes:
        if old.isdigit():
            node.prefix = ["env", f"KVORUM_NEWEST_LEVEL={old}"]
        else:
            node.program = os.path.abspath(old)


def upgrade_around(strike, faults, when_upgraded):
    """Upgrades node by node. The fault strikes the mixed cluster, and again once the feature level has risen."""
    nodes, chance = faults.cluster.nodes, faults.chance
    old_level = level(nodes[0])
    upgraded_at_fault = chance.randrange(1, len(nodes))
    for upgraded, node in enumerate(chance.sample(nodes, len(nodes))):
        if upgraded == upgraded_at_fault:
            strike()
            faults.wait_recovered()
        node.stop()
        node.program, node.prefix = None, []
        faults.start(node)
        faults.wait_recovered()
    wait_until("the feature level rises", lambda: all(level(node) > old_level for node in nodes))
    faults.recorder.expects_fence = True
    when_upgraded()
    strike()
