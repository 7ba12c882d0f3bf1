"""The servers on which rounds are played, and what must hold for them afterwards."""

import time
from collections.abc import Sequence
from pathlib import Path

from changing import ChangingCluster
from harness import Server, info
from kinds import revive
from network import Network, check_spread, make
from ownership import Owners

# For every server of these tests.
SETTINGS = {"enable-debug-command": "yes"}
SHARDS = 4
UNLOCKED_WITHIN_S = 20.0


def locked_slots(node: Server) -> int:
    with node.client() as client:
        return int(info(client)["cross_shard_locked_slots"])


def wait_unlocked(nodes: Sequence[Server]) -> None:
    deadline = time.monotonic() + UNLOCKED_WITHIN_S
    while any(counts := [locked_slots(node) for node in nodes]):
        assert time.monotonic() < deadline, f"slots stay locked: the nodes have {counts} after {UNLOCKED_WITHIN_S:.0f} s"
        time.sleep(0.02)


def check_no_panic(nodes: Sequence[Server]) -> None:
    for node in nodes:
        assert node.alive, f"{node.directory.name} has ended by itself"
        panics = [line for line in node.log_path.read_text(errors="replace").splitlines() if "panicked" in line]
        assert not panics, f"{node.directory.name}: {panics[0]}"


class Stage:
    """A cluster that serves many rounds. Its user kills the nodes, and closes `network` if there is one."""

    def __init__(
        self, directory: Path, engine: str, planted: str | None = None, nodes: int = 3, bus_delay_ms: float = 0
    ) -> None:
        self.directory, self.planted = directory, planted
        # Only the rounds move slots.
        self.cluster = ChangingCluster(directory, nodes, SHARDS, 3, {**SETTINGS, "cluster-balance": "off"}, engine)
        self.nodes: list[Server] = self.cluster.nodes
        self.network = Network(self.nodes, bus_delay_ms / 1000) if bus_delay_ms else None

    def open(self) -> None:
        if self.network:
            make(self.cluster, self.network)
        else:
            self.cluster.start()
        self.cluster.wait_healthy()
        check_spread(self.cluster)
        self.owners = Owners(self.cluster)
        self.plant(self.nodes)

    def plant(self, nodes: Sequence[Server]) -> None:
        if self.planted:
            for node in nodes:
                node.call("DEBUG", "PLANT", self.planted)

    def revive(self, nodes: Sequence[Server]) -> None:
        """Continues or starts nodes, and waits until they answer."""
        revive(list(nodes))
        self.plant(nodes)

    def check(self) -> None:
        wait_unlocked(self.nodes)
        self.cluster.check_replicas()
        check_no_panic(self.nodes)
