"""Faults of operators and machines: restored copies, damaged engines, firewalls, and nodes near their limits."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from harness import ReplyError, info, leader_ports, wait_until
from kinds import Faults

NODE_TIMEOUT_S = 2.0
BALLAST_BYTES = 128 << 10
# These need a small disk under every node; a fourth node to repair to; data in memory.
ON_SMALL_DISKS = ("near_disk",)
WITH_SPARE_NODE = ("near_memory",)
IN_MEMORY = ("near_memory",)
SETTINGS = {
    "near_disk": {"snapshot-log-bytes": "2mb", "log-segment-bytes": "1mb"},
    "near_memory": {"replica-replacement-delay": 500},
}


def copy_data(source, target, as_volume=False):
    """Makes one directory a copy of another, but for the server's output. A volume's snapshot keeps a file's identity."""
    target.mkdir(exist_ok=True)
    for path in target.iterdir():
        if path.name != "server.log":
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    paths = [path for path in source.iterdir() if path.name != "server.log"]
    subprocess.run(["cp", "--archive", "--sparse=always", *paths, target], check=True)
    if as_volume and (source / "history").exists():
        (target / "history").unlink()
        os.link(source / "history", target / "history")


class Mishaps(Faults):
    """Each leaves a cluster that heals by itself."""

    def __init__(self, cluster, network, chance, planted, outages, recorder):
        super().__init__(cluster, network, chance, planted)
        self.outages, self.recorder = outages, recorder

    def wait_served(self, for_s=0.0, without=None):
        """Keeps the fault for at least so long, and until all clients are served in spite of it."""
        time.sleep(for_s)
        since = time.monotonic()
        wait_until("clients are served in spite of the fault", lambda: self.outages.is_served_since(since, without))

    def wait_recovered(self):
        """Separates two faults. Without a successful write between them, they would count as one outage."""
        self.cluster.wait_healthy(lag=100)
        self.wait_served()

    def cut_off_leader(self, is_heard):
        """Returns the node, or None if it had ceased to lead before the cut."""
        nodes = self.cluster.nodes
        self.network.heal()
        ports = wait_until("a shard has a leader", lambda: sorted({port for *_, port in leader_ports(nodes[0]) if port}))
        index = [node.port for node in nodes].index(self.chance.choice(ports))
        inward = [(other, index) for other in range(len(nodes)) if other != index]
        self.network.cut(inward if is_heard else inward + [pair[::-1] for pair in inward])
        with nodes[index].client() as client:
            return nodes[index] if any("role=leader" in shard for shard in info(client, "shards").values()) else None

    def replace_leader(self, is_heard):
        """A leader hears nobody until its successor has acknowledged writes. Then clients read through it."""
        leader = wait_until("a leader is cut off", lambda: self.cut_off_leader(is_heard))
        self.wait_served(without=leader)
        self.outages.read_through(leader)
        self.network.heal()
        self.wait_recovered()

    def isolate(self):
        self.replace_leader(is_heard=False)
        super().isolate()

    def one_way(self):
        self.replace_leader(is_heard=True)
        super().one_way()

    def back_up(self, node, as_volume):
        """Copies the directory of a stopped node, or of a frozen one as a snapshot of its volume does."""
        copy = node.directory.with_name("copy")
        if self.chance.random() < 0.5:
            node.stop()
            copy_data(node.directory, copy, as_volume)
            self.start(node)
        else:
            node.process.send_signal(signal.SIGSTOP)
            os.waitpid(node.process.pid, os.WUNTRACED)
            copy_data(node.directory, copy, as_volume)
            node.process.send_signal(signal.SIGCONT)
        self.wait_recovered()
        return copy

    def restored(self):
        """One node comes back with an old copy of its directory."""
        node, as_volume = self.node(), self.chance.random() < 0.5
        copy = self.back_up(node, as_volume)
        time.sleep(self.chance.uniform(0.5, 2))
        node.kill()
        copy_data(copy, node.directory, as_volume)
        self.start(node)

    def restored_majority(self):
        """The restored node and one that was down are a majority, and both lack acknowledged writes."""
        intact, restored, behind = self.chance.sample(self.cluster.nodes, 3)
        copy = restored.directory.with_name("copy")
        restored.stop()
        copy_data(restored.directory, copy)
        self.start(restored)
        self.wait_recovered()
        behind.kill()
        self.wait_served(1)
        intact.kill()
        restored.kill()
        copy_data(copy, restored.directory)
        restored.launch()
        behind.launch()
        time.sleep(self.chance.uniform(2, 4))
        self.start(intact)

    def stop_with_stored_data(self):
        """Stops a node. Returns it, and the files of its engines and snapshots that hold clients' keys."""
        node = self.node()
        node.call("DEBUG", "RELOAD")
        node.stop()
        files = sorted(path for path in node.directory.glob("shard-*/**/*") if path.is_file())
        files = [path for path in files if b"once:" in path.read_bytes()]
        assert files, "no file of a shard holds keys"
        return node, files

    def flipped(self):
        """Bits change in or next to stored keys and values."""
        node, files = self.stop_with_stored_data()
        for path in self.chance.sample(files, self.chance.randint(1, len(files))):
            content = bytearray(path.read_bytes())
            keys = [found.start() for found in re.finditer(rb"once:|count:|text:", content)]
            for at in self.chance.sample(keys, min(len(keys), self.chance.choice([1, 3, 20]))):
                content[min(len(content) - 1, at + self.chance.randint(-8, 40))] ^= 1 << self.chance.randrange(8)
            path.write_bytes(content)
        self.start(node)

    def truncated(self):
        """A file loses its end."""
        node, files = self.stop_with_stored_data()
        path = self.chance.choice(files)
        size = path.stat().st_size
        os.truncate(path, self.chance.choice([0, size // 2, size - 1, self.chance.randrange(size)]))
        self.start(node)

    def unreachable(self):
        """A firewall resets all connections to one node, which can still dial the others."""
        count = len(self.cluster.nodes)
        target = self.chance.randrange(count)
        self.network.refuse((other, target) for other in range(count) if other != target)
        self.wait_served(NODE_TIMEOUT_S + 1)
        self.network.heal()

    def cut_link(self):
        """Two nodes do not hear each other, for longer than `node-timeout`."""
        one, other = self.chance.sample(range(len(self.cluster.nodes)), 2)
        self.network.cut([(one, other), (other, one)])
        self.wait_served(NODE_TIMEOUT_S + 1)
        self.network.heal()

    def fill(self, mib):
        """Stores values that do not compress, and drops the log that wrote them."""

        def store(number):
            node = self.cluster.nodes[number % len(self.cluster.nodes)]
            wait_until("a value is stored", lambda: node.call("SET", f"ballast:{number}", os.urandom(BALLAST_BYTES)))

        with ThreadPoolExecutor(16) as pool:
            list(pool.map(store, range((mib << 20) // BALLAST_BYTES)))
        self.cluster.wait_healthy(lag=100)
        for node in self.cluster.nodes:
            node.call("DEBUG", "RELOAD")
        time.sleep(1)

    def check_no_refusal(self, *prefixes):
        refusals = [error for error in list(self.recorder.errors) if error.startswith(prefixes)]
        assert not refusals, f"the cluster made itself read-only: {refusals}"

    def near_memory(self):
        """A node dies, and the others have no memory for all of its replicas."""
        self.fill(96)
        for node in self.cluster.nodes:
            with node.client() as client:
                client.call("CONFIG", "SET", "maxmemory", int(int(info(client, "memory")["used_memory"]) / 0.87))
        node = self.node()
        node.kill()
        self.wait_served(NODE_TIMEOUT_S + 5)
        self.check_no_refusal("OOM")
        self.start(node)

    def near_disk(self):
        """The number of shards doubles on disks that are three quarters full."""
        self.fill(24)
        for node in self.cluster.nodes:
            size = int(shutil.disk_usage(node.directory).used / 0.75)
            subprocess.run(["mount", "-o", f"remount,size={size}", node.directory], check=True)
        node = self.node()
        job = node.call("CLUSTER", "RESHARD", 2 * self.cluster.shards)[0]
        self.wait_served(self.chance.uniform(4, 8))
        self.check_no_refusal("MISCONF")
        # The job may have ended already.
        with contextlib.suppress(ReplyError):
            node.call("CLUSTER", "CANCEL", job)
        wait_until("the job ends", lambda: self.cluster.status()["settled"])
