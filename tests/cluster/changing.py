"""A cluster whose members change, and the checks of where its replicas are."""

import json
import random
import shutil
import threading
from collections import Counter
from pathlib import Path

from harness import Cluster, Disconnected, ReplyError, Server, free_port, info, wait_until

VALUE_BYTES = 1000
BATCH = 500


def node_id(node) -> str:
    """The id of a running node."""
    described = node.call("CLUSTER", "DESCRIBE")
    return dict(zip(described[::2], described[1::2]))[b"id"].decode()


def status_at(node, timeout_s: float = 10.0) -> dict:
    """The status as a node tells it. No process is started for it."""
    return json.loads(node.call("CLUSTER", "STATUS", "JSON", timeout_s=timeout_s))


def data_directory(node) -> Path:
    """The directory in which a node keeps its data."""
    return Path(node.settings.get("dir", node.directory))


def shards_on_disk(node) -> set:
    """The shards for which a node has a directory."""
    return {int(path.name.removeprefix("shard-").split(".")[0]) for path in data_directory(node).glob("shard-*")}


def wipe(node, keep=()):
    """Kills a node and deletes its data, except the files named."""
    node.kill()
    for path in data_directory(node).iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name not in ("server.log", *keep):
            path.unlink()


def placement(status: dict) -> set:
    """All replicas, as pairs of shard and node id."""
    return {(shard["shard"], replica["node"]) for shard in status["shards"] for replica in shard["replicas"]}


def shards_of(status: dict, name: str) -> set:
    """The shards of which a node has a replica."""
    return {shard for shard, node in placement(status) if node == name}


def leaders(status: dict) -> Counter:
    """The number of shards that each node leads."""
    return Counter(shard["leader"] for shard in status["shards"])


def state_of(status: dict, name: str):
    """The state of a member, or None for another node."""
    return next((node["state"] for node in status["nodes"] if node["id"] == name), None)


def healthy_voters(shard: dict) -> int:
    """The number of a shard's replicas that vote, answer, and are trusted."""
    voters = [replica for replica in shard["replicas"] if replica["voter"]]
    return sum(voter["lag"] is not None and not voter["untrusted"] and not voter["closed"] for voter in voters)


def has_copies(status: dict, copies: int) -> bool:
    """True if every shard has a leader, so many healthy voters, and no other replica."""
    shards = status["shards"]
    return all(shard["leader"] and healthy_voters(shard) == len(shard["replicas"]) == copies for shard in shards)


def is_even(status: dict) -> bool:
    """True if the nodes differ by one replica and one leader at most."""
    names = [node["id"] for node in status["nodes"]]
    kept, led = [len(shards_of(status, name)) for name in names], [leaders(status)[name] for name in names]
    return max(kept) - min(kept) <= 1 and max(led) - min(led) <= 1


def is_spread_over_zones(status: dict) -> bool:
    """True if no two replicas of a shard share a zone."""
    zone_of = {node["id"]: node["zone"] for node in status["nodes"]}
    return all(len({zone_of[it["node"]] for it in shard["replicas"]}) == len(shard["replicas"]) for shard in status["shards"])


def filled_key(number: int) -> str:
    """A key as redis-benchmark names it."""
    return f"key:{number:012}"


def filled_batches(keys: int):
    """Keys with values that cannot be compressed. They are the same at each call."""
    chance = random.Random(0)
    for first in range(0, keys, BATCH):
        yield {filled_key(number): chance.randbytes(VALUE_BYTES) for number in range(first, min(keys, first + BATCH))}


class ChangingCluster(Cluster):
    """`nodes` are the nodes that should be members. `everyone` also has those that are to come or have left."""

    def __init__(self, directory, nodes=3, shards=4, replicas=3, settings=None, engine=None):
        super().__init__(directory, 0, shards, replicas)
        self.directory, self.engine = Path(directory), engine
        self.settings = {"cluster-enabled": "yes", "enable-debug-command": "yes", **(settings or {})}
        self.everyone, self.filled_keys = [], 0
        self.nodes = [self.new_node() for _ in range(nodes)]

    def make_server(self, directory: Path, settings: dict) -> Server:
        """The process of a new node."""
        return Server("kvorum", directory, settings, self.engine)

    def new_node(self, settings=None) -> Server:
        """A node that is not started and is no member."""
        own = {**self.settings, "cluster-port": free_port(), **(settings or {})}
        self.everyone.append(self.make_server(self.directory / f"node-{len(self.everyone) + 1}", own))
        return self.everyone[-1]

    def contact(self) -> Server:
        """The first member that runs."""
        return next(node for node in self.nodes if node.alive)

    def ask(self, *args, within_s: float = 60.0) -> str:
        """Runs `kvorum cluster …` against a member."""
        return self.cli(*args, "--node", self.contact().address, within_s=within_s)

    def add(self, count: int = 1, *flags, settings=None, within_s: float = 60.0) -> list:
        """Starts new nodes and adds them with one command."""
        nodes = [self.new_node(settings).start() for _ in range(count)]
        self.ask("add-node", *(node.address for node in nodes), *flags, within_s=within_s)
        self.nodes += nodes
        return nodes

    def remove(self, node, *flags, within_s: float = 60.0):
        """Removes a member. Its process is left alone."""
        self.ask("remove-node", node.address, *flags, within_s=within_s)
        self.nodes.remove(node)

    def wait_for(self, what: str, condition, within_s: float = 60.0) -> dict:
        """Returns the first status that meets a condition."""

        def look():
            status = status_at(self.contact())
            return status["cluster"] and condition(status) and status

        return wait_until(what, look, within_s)

    def wait_settled(self, within_s: float = 60.0) -> dict:
        """Waits until `nodes` are the members, nothing moves, and every shard has all its copies."""
        names, copies = {node_id(node) for node in self.nodes}, min(self.replicas, len(self.nodes))

        def is_settled(status):
            members = {node["id"]: node["up"] for node in status["nodes"]}
            return status["settled"] and members == dict.fromkeys(names, True) and has_copies(status, copies)

        return self.wait_for(f"{len(names)} nodes are settled with {copies} copies", is_settled, within_s)

    def wait_even(self, within_s: float = 60.0) -> dict:
        """Waits until the cluster is settled, with replicas and leaders spread evenly."""
        self.wait_settled(within_s)
        return self.wait_for("replicas and leaders are even", lambda now: now["settled"] and is_even(now), within_s)

    def wait_tidy(self):
        """Waits until every running node has directories for its replicas and for no others."""
        for node in self.everyone:
            if node.alive:
                name, what = node_id(node), f"{node.directory.name} has the directories of its replicas only"
                self.wait_for(what, lambda status: shards_on_disk(node) == shards_of(status, name), 30)

    def fill(self, keys: int) -> int:
        """Writes so many keys. Returns the bytes of keys and values."""
        self.filled_keys = keys
        with self.contact().client(120) as client:

            def is_written(batch):
                replies = set(map(str, client.pipeline([["SET", *pair] for pair in batch.items()])))
                # An election may interrupt a batch, which can be written again.
                assert all(it.startswith(("OK", "CLUSTERDOWN", "ERR outcome unknown")) for it in replies), replies
                return replies == {"OK"}

            for batch in filled_batches(keys):
                wait_until("a batch of keys is written", lambda: is_written(batch))
        return keys * (len(filled_key(0)) + VALUE_BYTES)

    def check_filled(self, nodes=None):
        """The keys of [fill] have their values, through every member or through the nodes given."""
        for node in nodes or self.nodes:
            with node.client(60) as client:
                for batch in filled_batches(self.filled_keys):
                    wrong = [key for key, value in zip(batch, client.call("MGET", *batch)) if value != batch[key]]
                    assert not wrong, f"{len(wrong)} keys are lost or changed at {node.directory.name}: {wrong[:3]}"

    def snapshot_bytes_sent(self) -> int:
        """The bytes of snapshots that the running nodes have sent since their start."""
        total = 0
        for node in self.everyone:
            if node.alive:
                with node.client() as client:
                    total += int(info(client, "cluster").get("cluster_snapshot_bytes_sent", 0))
        return total

    def keep_logs(self, kept: Path):
        """Copies the log of every node to a directory, and writes its status beside it."""
        kept.mkdir(parents=True, exist_ok=True)
        for node in self.everyone:
            if node.process:
                shutil.copy(node.log_path, kept / f"{node.directory.name}.log")
                try:
                    text = node.call("CLUSTER", "STATUS", timeout_s=5).decode() + json.dumps(status_at(node, 5))
                except (OSError, Disconnected, ReplyError) as error:
                    text = repr(error)
                heading = f"{node.address}, directories of shards {sorted(shards_on_disk(node))}"
                (kept / f"{node.directory.name}.status").write_text(f"{heading}\n{text}\n")

    def check_no_panic(self):
        """No node has logged a panic."""
        for node in self.everyone:
            text = node.log_path.read_text(errors="replace") if node.process else ""
            assert "panicked" not in text, f"{node.directory.name} {text[text.find('panicked') :][:400]}"

    def close(self):
        """Kills all nodes."""
        for node in self.everyone:
            node.kill()

    def __exit__(self, *_):
        self.close()


class Repeated(threading.Thread):
    """Repeats a step during a `with` block. The end of the block raises the step's first error."""

    def __init__(self, step, pause_s: float):
        super().__init__(daemon=True)
        self.step, self.pause_s, self.done, self.error = step, pause_s, threading.Event(), None

    def run(self):
        try:
            self.step()
            while not self.done.wait(self.pause_s):
                self.step()
        except Exception as error:
            self.error = error

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, kind, *_):
        self.done.set()
        self.join()
        if self.error and not kind:
            raise self.error


def voters_never_fall(cluster: ChangingCluster) -> Repeated:
    """Watches that no shard has fewer healthy voters than before. Voters beyond `replicas` may go."""
    most = Counter()

    def look():
        for shard in status_at(cluster.contact()).get("shards", []):
            # Lags are measured against the leader, so there are none in the middle of a hand-over.
            if shard["leader"]:
                number, count = shard["shard"], min(healthy_voters(shard), cluster.replicas)
                assert count >= most[number], f"{most[number]} healthy voters became {count}: {shard}"
                most[number] = count

    return Repeated(look, 0.05)
