"""Upgrades: of a stopped cluster, and node by node around a fault."""

import os

from harness import info, wait_until

LAST_RELEASE_LEVEL, BUILD_LEVEL = 8, 9
# The faults that can strike one cluster twice.
DURING_UPGRADE = ("stall", "long_stall", "kill", "terminate", "pause", "isolate", "one_way", "reset", "loss", "kill_all")


def level(node) -> int:
    with node.client() as client:
        return int(info(client)["feature_level"])


def wait_for_level(nodes, wanted: int):
    """A new cluster, too, raises its level only after it has formed."""
    wait_until(f"feature level {wanted} is in force", lambda: all(level(node) >= wanted for node in nodes))


def make_old(nodes, old: str):
    """`old` is the path of a release's server, or a feature level at which the current build is held."""
    for node in nodes:
        if old.isdigit():
            node.settings["max-feature-level"] = old
        else:
            node.program = os.path.abspath(old)


def stop_all(cluster):
    for node in cluster.nodes:
        assert node.stop() == 0, node.log_tail()


def start_upgraded(cluster):
    """Starts the stopped nodes of an old release with the current build."""
    for node in cluster.nodes:
        node.program = None
        node.start()
    wait_for_level(cluster.nodes, BUILD_LEVEL)
    cluster.wait_healthy()


def upgrade_around(strike, faults, when_upgraded):
    """Upgrades node by node. The fault strikes the mixed cluster, and again once the feature level has risen."""
    nodes, chance = faults.cluster.nodes, faults.chance
    upgraded_at_fault = chance.randrange(1, len(nodes))
    for upgraded, node in enumerate(chance.sample(nodes, len(nodes))):
        if upgraded == upgraded_at_fault:
            strike()
            faults.wait_recovered()
        node.stop()
        node.program = None
        node.settings.pop("max-feature-level", None)
        faults.start(node)
        faults.wait_recovered()
    wait_for_level(nodes, BUILD_LEVEL)
    when_upgraded()
    strike()
