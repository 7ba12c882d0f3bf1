"""A replay outside the server yields the live data: for all commands and engines, amid transactions and migrations."""

import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import Archive, kvorum, wait_for_full_backup
from clusters import identity, leaders
from corpus import SETTINGS, Requests, Writer, open_server
from harness import ENGINES, Client, free_port, wait_until

DEBUG = {"enable-debug-command": "yes"}
PATIENT = {"cross-shard-max-ms": 30_000}
ACCOUNTS = [f"account:{number}" for number in range(40)]


@pytest.fixture
def archive(tmp_path):
    return Archive(tmp_path)


@pytest.fixture
def restored(archive, server, tmp_path):
    """`restored(name, *options)` is a new server that has loaded the RDB file of a mark."""
    numbers = itertools.count()

    def restore(name, *options):
        directory = tmp_path / f"restored-{next(numbers)}"
        directory.mkdir()
        file = directory / "dump.rdb"
        kvorum("restore", archive.url, "--mark", name, "--rdb", file, "--work-dir", archive.work_dir, *options)
        assert list(directory.iterdir()) == [file] and not any(archive.work_dir.iterdir())
        return server(SETTINGS, directory=directory)

    return restore


def total(node):
    return sum(map(int, node.call("MGET", *ACCOUNTS)))


@pytest.mark.parametrize("variant", ["mixed", *ENGINES])
def test_every_command_is_replayed_to_the_live_digest(archive, restored, servers, tmp_path, variant):
    node = open_server(tmp_path / "source", variant)
    node.settings.update(archive.settings)
    servers.append(node)
    wait_for_full_backup(node.start())
    with node.client(120) as client:
        writer = Writer(client, Requests(f"backup {variant}", free_port()))
        # The second image has all types, and the log before and behind it has all commands.
        writer.rounds(1)
        kvorum("backup", "now", "--node", node.address)
        writer.rounds(1)
        writer.persist()
        digest = client.call("DEBUG", "DIGEST")
        archive.mark(node, "end")
        client.call("SET", "too late", 1)
    copy = restored("end")
    assert copy.call("DEBUG", "DIGEST") == digest != "0" * 40
    assert copy.call("FUNCTION", "DUMP") == node.call("FUNCTION", "DUMP")
    kvorum("backup", "verify", archive.url, "--replay", "--work-dir", archive.work_dir)


def test_expiry_times_of_keys_and_fields_are_kept_or_shifted_alike(archive, restored, server):
    node = server(archive.settings | PATIENT | {"shards": 3})
    wait_for_full_backup(node)
    node.call("MSET", *itertools.chain(*((account, 1) for account in ACCOUNTS)))
    node.call("SET", "key", 1, "EX", 3600)
    node.call("HSET", "hash", "expiring", 1, "lasting", 2)
    node.call("HEXPIRE", "hash", 7200, "FIELDS", 1, "expiring")
    archive.mark(node, "m")

    def times(node):
        return [node.call("PEXPIRETIME", "key"), *node.call("HPEXPIRETIME", "hash", "FIELDS", 2, "expiring", "lasting")]

    copy = restored("m")
    assert times(copy) == times(node) and total(copy) == len(ACCOUNTS)
    shifted = times(restored("m", "--shift-expiry"))
    key, field, lasting = (new - old for new, old in zip(shifted, times(node), strict=True))
    assert key == field > 0 == lasting


def test_a_shift_revives_nothing_that_had_expired_at_the_mark(archive, restored, server, engine):
    node = server(archive.settings | PATIENT | DEBUG, engine)
    wait_for_full_backup(node)
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    with node.client() as client:
        client.pipeline([("HSET", "some", "brief", 1, "lasting", 2), ("HSET", "all", "brief", 1), ("SET", "key", 1)])
        client.pipeline([*(("HPEXPIRE", key, 50, "FIELDS", 1, "brief") for key in ("some", "all")), ("PEXPIRE", "key", 50)])
    time.sleep(0.1)
    archive.mark(node, "m")
    copy = restored("m", "--shift-expiry")
    assert (copy.call("KEYS", "*"), copy.call("HGETALL", "some")) == ([b"some"], [b"lasting", b"2"])


def test_a_transaction_that_all_shards_have_prepared_is_restored(archive, restored, cluster):
    made = cluster(nodes=4, shards=2, settings=archive.settings | DEBUG | {"cross-shard-max-ms": 600_000})
    made.wait_leaders_at_home()
    leading = set(leaders(made.nodes[0]).values())
    driver = next(node for node in made.nodes if identity(node) not in leading)
    other = next(node for node in made.nodes if node is not driver)
    other.call("MSET", *itertools.chain(*((account, 1) for account in ACCOUNTS)))
    wait_for_full_backup(other)
    driver.call("DEBUG", "FAIL", "driver-all-prepared", "STOP")
    with driver.client() as client:
        client.send(Client.encode(["MSET", *itertools.chain(*((account, 2) for account in ACCOUNTS))]))
        wait_until("the driver has stopped", lambda: "fail point driver-all-prepared" in driver.log_tail())
        archive.mark(other, "prepared")
    assert total(restored("prepared")) == 2 * len(ACCOUNTS)


def test_marks_amid_transfers_and_migrations_keep_the_sum(archive, restored, cluster):
    made = cluster(nodes=1, shards=2, replicas=1, settings=archive.settings | PATIENT)
    node, done = made.nodes[0], threading.Event()
    node.call("MSET", *itertools.chain(*((account, 100) for account in ACCOUNTS)))
    wait_for_full_backup(node)

    def transfer(seed):
        chance = random.Random(seed)
        with node.client() as client:
            while not done.is_set():
                payer, payee = chance.sample(ACCOUNTS, 2)
                client.pipeline([("MULTI",), ("DECR", payer), ("INCR", payee), ("EXEC",)])

    with ThreadPoolExecutor() as pool:
        clients, marks = [pool.submit(transfer, seed) for seed in range(2)], []
        try:
            resharding = pool.submit(made.cli, "shards", 4, "--node", node.address)
            while not resharding.done() or len(marks) < 3:
                marks.append(f"mark-{len(marks)}")
                archive.mark(node, marks[-1])
        finally:
            done.set()
        for future in (resharding, *clients):
            future.result()
    balances = set()
    for name in marks[:: len(marks) // 3]:
        copy = restored(name)
        assert (copy.call("DBSIZE"), total(copy)) == (len(ACCOUNTS), 100 * len(ACCOUNTS)), name
        balances.add(tuple(copy.call("MGET", *ACCOUNTS)))
    assert len(balances) > 1


def test_a_time_before_the_first_image_of_a_new_shard_gets_an_earlier_mark(archive, cluster, server):
    made = cluster(nodes=1, shards=1, replicas=1, settings=archive.settings | PATIENT)
    node, target = made.nodes[0], server()
    node.call("MSET", *itertools.chain(*((account, 1) for account in ACCOUNTS)))
    archive.mark(node, "before")
    (images,) = archive.path.glob("*/image/*")
    obstacle = images.with_name(str(int(images.name) + 1))
    obstacle.touch()
    made.cli("shards", 2, "--node", node.address)
    at_ms = int(time.time() * 1000)

    def has_later_mark():
        node.call("MSET", *itertools.chain(*((account, 2) for account in ACCOUNTS)))
        return [later for path in archive.path.glob("*/marks/*") if (later := int(path.name.split("-")[0])) > at_ms]

    at = f"@{wait_until('a mark has the new shard', has_later_mark)[0] / 1000:.3f}"
    node.call("MSET", *itertools.chain(*((account, 3) for account in ACCOUNTS)))
    obstacle.unlink()
    archive.mark(node, "after")
    assert "had no image yet" in archive.restore(target, "--at", at)
    assert total(target) == len(ACCOUNTS)
