"""The kinds of faults: each strikes a cluster, lasts a while, and ends."""

import shutil
import signal
import socket
import time
from pathlib import Path

from harness import HOST, wait_until
from network import bridge, isolate, one_way

CUTS = ("isolate", "one_way", "bridge", "partition")
DEFECTS = {
    "acknowledge": "ACKNOWLEDGE-BEFORE-COMMIT", "read": "READ-WITHOUT-LEASE", "repeat": "REPEAT-LOST-WRITE", "no-fence": "NO-FENCE",
    "resend": "RESEND", "unconfirmed": "READ-WITHOUT-CONFIRMATION",
}  # fmt: skip


class Faults:
    """What can go wrong; each leaves a cluster that heals."""

    def __init__(self, cluster, network, chance, planted=None):
        self.cluster, self.network, self.chance, self.planted = cluster, network, chance, planted

    def node(self):
        return self.chance.choice(self.cluster.nodes)

    def start(self, node):
        node.start()
        plant(node, self.planted)

    def kill(self):
        node = self.node()
        node.kill()
        time.sleep(self.chance.uniform(0.2, 2.5))
        self.start(node)

    def terminate(self):
        node = self.node()
        node.stop()
        time.sleep(self.chance.uniform(0, 1))
        self.start(node)

    def kill_all(self):
        for node in self.cluster.nodes:
            node.process.kill()
        for node in self.cluster.nodes:
            node.process.wait()
        for node in self.cluster.nodes:
            self.start(node)

    def pause(self):
        node = self.node()
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(self.chance.uniform(0.3, 3))
        node.process.send_signal(signal.SIGCONT)

    def isolate(self):
        isolate(self.network, self.chance, len(self.cluster.nodes))
        time.sleep(self.chance.uniform(0.5, 3))
        self.network.heal()

    def one_way(self):
        one_way(self.network, self.chance, len(self.cluster.nodes))
        time.sleep(self.chance.uniform(0.5, 3))
        self.network.heal()

    def bridge(self):
        bridge(self.network, self.chance, len(self.cluster.nodes))
        time.sleep(self.chance.uniform(0.5, 3))
        self.network.heal()

    def reset(self):
        for _ in range(self.chance.randint(1, 5)):
            self.network.reset()
            time.sleep(self.chance.uniform(0.05, 0.5))

    def partition(self):
        """A minority of two and a majority of three hear only themselves."""
        count = len(self.cluster.nodes)
        few = set(self.chance.sample(range(count), count // 2))
        self.network.cut((a, b) for a in range(count) for b in range(count) if (a in few) != (b in few))
        time.sleep(self.chance.uniform(1, 4))
        self.network.heal()

    def delay(self):
        self.network.delay_s = self.chance.uniform(0.01, 0.1)
        time.sleep(self.chance.uniform(1, 2.5))
        self.network.heal()

    def loss(self):
        self.network.loss = self.chance.uniform(0.02, 0.2)
        time.sleep(self.chance.uniform(1.5, 3))
        self.network.heal()

    def clock(self):
        """Clocks go wrong by up to an hour, either way, and right again; a machine wakes up from a sleep."""
        nodes = self.cluster.nodes
        for node in self.chance.sample(nodes, self.chance.randint(1, len(nodes))):
            with node.client() as client:
                client.call("DEBUG", "CLOCK", "OFFSET", self.chance.randint(-3_600_000, 3_600_000))
                if self.chance.random() < 0.5:
                    client.call("DEBUG", "CLOCK", "SLEPT", self.chance.randint(100, 60_000))
            time.sleep(self.chance.uniform(0.2, 0.7))
        for node in nodes:
            with node.client() as client:
                client.call("DEBUG", "CLOCK", "OFFSET", 0)

    def false_start(self):
        """A node is killed, and its first start ends early, because its port is taken."""
        node = self.node()
        node.kill()
        with socket.create_server((HOST, int(node.settings["cluster-port"]))):
            try:
                node.start()
                raise AssertionError("a node starts although its port is taken")
            except RuntimeError:
                pass
        time.sleep(self.chance.uniform(0, 1))
        self.start(node)

    def damage(self):
        """A node is killed, loses files or has bytes in them overwritten, and heals."""
        node = self.node()
        for other in self.cluster.nodes:
            with other.client() as client:
                client.pipeline([["BGREWRITEAOF"]])
        time.sleep(self.chance.uniform(0.3, 1))
        node.kill()
        shards = sorted(node.directory.glob("shard-*"))
        files = [path for shard in shards for path in shard.rglob("*") if path.is_file() and path.stat().st_size > 100]
        kind = self.chance.choice(["shard", "bytes", "bytes", "log"])
        if kind == "shard" or not files:
            shutil.rmtree(self.chance.choice(shards))
        else:
            path = self.chance.choice(files if kind == "bytes" else sorted((node.directory / "log").glob("*.log")))
            with open(path, "r+b") as file:
                file.seek(self.chance.randrange(path.stat().st_size))
                file.write(bytes(self.chance.randrange(256) for _ in range(self.chance.choice([1, 40, 1024]))))
        self.start(node)

    def settings(self):
        """Settings change under load, on single nodes and on all."""
        choices = {
            "appendfsync": ["always", "everysec"], "read-policy": ["lease", "read-index", "follower"],
            "hash-max-listpack-entries": ["0", "128"], "list-max-listpack-size": ["-2", "1"],
            "cluster-routing": ["proxy"], "snapshot-log-bytes": ["1mb", "64mb"],
        }  # fmt: skip
        end = time.monotonic() + self.chance.uniform(1, 3)
        while time.monotonic() < end:
            name = self.chance.choice(sorted(choices))
            with self.node().client() as client:
                client.pipeline([["CONFIG", "SET", name, self.chance.choice(choices[name])], ["BGREWRITEAOF"]])
            time.sleep(self.chance.uniform(0, 0.3))

    def disk_full(self):
        ballast = self.cluster.full.directory / "ballast"
        with open(ballast, "wb", buffering=0) as file:
            end = time.monotonic() + self.chance.uniform(1, 3)
            while time.monotonic() < end:
                try:
                    file.write(b"\0" * (1 << 16))
                except OSError:
                    time.sleep(0.01)
        ballast.unlink()


def plant(node, defect):
    """Makes a node defective, until its next start."""
    if defect:
        with node.client() as client:
            client.call("DEBUG", "PLANT", DEFECTS[defect])


def is_struck(node) -> bool:
    """True if a node's process has ended or is stopped."""
    return not node.alive or Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "T"


def revive(victims: list):
    """Continues or starts nodes, all at once."""
    for node in victims:
        if node.alive:
            node.process.send_signal(signal.SIGCONT)
        else:
            node.launch()
    for node in victims:
        wait_until(f"{node.directory.name} answers", lambda: node.call("PING"))
