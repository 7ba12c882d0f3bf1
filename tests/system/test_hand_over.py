"""A hand-over of slots keeps one owner for each slot, also after a shard's loss and across a cut link."""

import binascii
import itertools
import shutil
import signal
from pathlib import Path

from harness import leader_ports, wait_until
from network import Network, make

SETTINGS = {"cluster-balance": "off", "enable-debug-command": "yes"}


def slot_of(key):
    return binascii.crc_hqx(key.encode(), 0) % 16384


def holdings(node):
    lines = node.call("DEBUG", "MIGRATIONS").decode().splitlines()
    return [dict(field.split(":") for field in line.split()) for line in lines]


def leaders(nodes):
    """By shard, the node that leads it."""
    return {
        int(held["shard"]): node
        for node in nodes
        for held in holdings(node)
        if held["leads"] == "1"
    }


def owns(node, shard, slot):
    owned = next(
        held["owned"] for held in holdings(node) if held["shard"] == str(shard)
    )
    ranges = [
        [int(end) for end in part.split("-")] for part in owned.split(",") if part
    ]
    return any(ends[0] <= slot <= ends[-1] for ends in ranges)


def keys_of_neighbouring_slots(node, shard):
    by_slot = {slot_of(key): key for key in (f"k{number}" for number in range(2000))}
    slot = next(
        slot
        for slot in by_slot
        if slot + 1 in by_slot
        and owns(node, shard, slot)
        and owns(node, shard, slot + 1)
    )
    return by_slot[slot], by_slot[slot + 1]


def wait_claimed(node, slot, owner):
    def is_claimed():
        return any(first <= slot <= last and port == owner.port for first, last, port in leader_ports(node))

    wait_until(f"slot {slot} is at {owner.address}", is_claimed)


def test_a_lost_hand_over_keeps_the_writes_of_the_next_owner(cluster, tmp_path):
    made = cluster(nodes=3, shards=3, replicas=1, settings=SETTINGS)
    led = wait_until(
        "all shards are led", lambda: len(found := leaders(made.nodes)) == 3 and found
    )
    first, middle, last = led[3], led[2], led[1]
    passed_on, kept = keys_of_neighbouring_slots(first, 3)
    last.call("MSET", passed_on, "old", kept, "old")
    middle.stop()
    shutil.copytree(middle.directory, tmp_path / "copy")
    middle.start()
    made.wait_healthy()

    first.call("DEBUG", "FAIL", "taken-known", "KILL")
    wait_until(
        "the ring changes",
        lambda: middle.call("DEBUG", "RING", slot_of(passed_on), slot_of(kept), 2),
    )
    wait_until("the first owner dies", lambda: not first.alive)
    wait_claimed(last, slot_of(passed_on), middle)
    wait_until(
        "the ring changes",
        lambda: last.call("DEBUG", "RING", slot_of(passed_on), slot_of(passed_on), 1),
    )
    wait_claimed(last, slot_of(passed_on), last)
    last.call("SET", passed_on, "new")

    # An old copy of the only replica stands in for an accepted loss.
    middle.kill()
    shutil.rmtree(middle.directory)
    shutil.copytree(tmp_path / "copy", middle.directory)
    first.start()
    middle.start()
    wait_until(
        "the hand-over is closed",
        lambda: all(not held["given"] for held in holdings(first)) and holdings(first),
    )
    wait_until("the cluster is at rest", lambda: made.status(last)["settled"])
    for node in made.nodes:
        assert wait_until(
            "a read", lambda node=node: [node.call("GET", passed_on)]
        ) == [b"new"]


def test_slots_migrate_across_a_cut_link(cluster):
    # With one replica for each shard, no change of leaders can avoid the cut link.
    made = cluster(nodes=3, shards=3, replicas=1, settings=SETTINGS, start=False)
    network = Network(made.nodes)
    try:
        make(made, network)
        status = made.wait_leaders_at_home()
        name = next(node["id"] for node in status["nodes"] if node["metadata_leader"])
        shards = {shard["leader"] == name: shard["shard"] for shard in status["shards"]}
        led = wait_until(
            "all shards are led",
            lambda: len(found := leaders(made.nodes)) == 3 and found,
        )
        third = led.pop(shards[True])
        (source, source_node), (target, target_node) = led.items()
        key, _ = keys_of_neighbouring_slots(source_node, source)
        third.call("SET", key, "kept")

        source_node.call("DEBUG", "FAIL", "give-applied", "STOP")
        wait_until(
            "the ring changes",
            lambda: third.call("DEBUG", "RING", slot_of(key), slot_of(key), target),
        )
        wait_until("the slot is given", lambda: is_stopped(source_node))
        network.cut(
            itertools.permutations(
                [made.nodes.index(source_node), made.nodes.index(target_node)]
            )
        )
        source_node.process.send_signal(signal.SIGCONT)

        wait_until(
            "the target owns the slot", lambda: owns(target_node, target, slot_of(key))
        )
        assert wait_until("a read", lambda: third.call("GET", key)) == b"kept"
    finally:
        network.close()


def is_stopped(node):
    return (
        Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
        == "T"
    )
