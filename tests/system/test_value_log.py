"""Long strings in the LSM engine's value log: how they are read, and that they go wherever rows go."""

import random
from pathlib import Path

import pytest
from harness import info, wait_until
from programs import run_program
from test_damage import DATA as SHORT_DATA
from test_damage import UNSCRUBBED, read_all, scrub, scrub_info, wait_healed
from test_lsm_cost import bytes_read
from test_slow_disk import SETTINGS, restart

DATA = {b"key:%d" % number: random.Random(number).randbytes([100, 600, 3000, 16_000][number % 4]) for number in range(1600)}


def fill(node, data=DATA):
    with node.client(60) as client:
        assert set(client.pipeline([("SET", *pair) for pair in data.items()])) == {"OK"}


def value_files(node):
    return sorted(node.directory.glob("shard-*/lsm/*.values"))


def device_bytes(node):
    return int(Path(f"/proc/{node.process.pid}/io").read_text().partition("read_bytes:")[2].split()[0])


def engines(node, field):
    with node.client() as client:
        return int(info(client, "engines")[field])


def test_cold_reads_bypass_the_threads_and_the_page_cache_until_they_repeat(server):
    node = server(SETTINGS | {"shards": 1, "lsm-block-cache-bytes": "32mb"}, "lsm")
    # Too long for the row cache to keep, and more than it has room for.
    data = {b"key:%d" % number: random.Random(number).randbytes(16_000) for number in range(3000)}
    fill(node, data)
    restart([node])

    def read_pass():
        """Returns the shares of the values that came from the device, and through a `read` call."""
        before = device_bytes(node), bytes_read(node)
        with node.client(60) as client:
            for start in range(0, len(data), 10):
                keys = list(data)[start : start + 10]
                assert client.pipeline([("GET", key) for key in keys]) == [data[key] for key in keys]
        return [(now - then) / 48e6 for now, then in zip((device_bytes(node), bytes_read(node)), before, strict=True)]

    from_device, copied = read_pass()
    if from_device < 0.5 or "[aio]" not in Path(f"/proc/{node.process.pid}/maps").read_text():
        pytest.skip("the file system keeps its files in memory, or the system refuses asynchronous I/O")
    assert from_device < 1.3 and copied < 0.3
    assert any(read_pass()[0] < 0.05 for _ in range(4)), "values that fit into the page cache must end up there"


def test_scans_and_the_directory_read_no_values(server):
    node = server(SETTINGS | {"shards": 1}, "lsm")
    fill(node)
    restart([node])
    before = bytes_read(node)
    assert sorted(node.call("KEYS", "*")) == sorted(node.call("SCAN", 0, "COUNT", 5000, "TYPE", "string")[1]) == sorted(DATA)
    assert bytes_read(node) - before < 2 << 20


def test_the_last_release_can_open_the_files_until_the_level_rises(server):
    node = server(SETTINGS | {"max-feature-level": 8}, "lsm")
    fill(node)
    assert node.call("SAVE") == "OK"
    node.stop()
    assert not value_files(node)
    del node.settings["max-feature-level"]
    newer = {key: value[::-1] for key, value in list(DATA.items())[:400]}
    fill(node.start(), newer)
    restart([node])
    assert value_files(node) and not read_all(node, DATA | newer)


def test_an_rdb_file_has_the_values(server, tmp_path):
    node = server({"shards": 2}, "lsm")
    fill(node)
    assert node.call("SAVE") == "OK" and value_files(node)
    (tmp_path / "copy").mkdir()
    (tmp_path / "copy" / "dump.rdb").write_bytes((node.directory / "dump.rdb").read_bytes())
    assert not read_all(server(directory=tmp_path / "copy"), DATA)


@pytest.mark.heavy
def test_expired_and_flushed_values_give_their_space_back(server):
    node = server({"shards": 1}, "lsm")
    with node.client(60) as client:
        client.call("SET", "kept", DATA[b"key:3"])
        client.pipeline([("SET", key, value, "PX", 500) for key, value in DATA.items()])
        client.pipeline([("SELECT", 1), *(("SET", *pair) for pair in DATA.items())])
        wait_until("the expired values are gone", lambda: engines(node, "lsm_value_log_bytes") < 10 << 20)
        assert client.pipeline([("GET", key) for key in DATA]) == list(DATA.values())
        client.call("FLUSHDB")
    wait_until("the flushed values are gone", lambda: sum(it.stat().st_size for it in value_files(node)) < 1 << 20)
    assert node.call("GET", "kept") == DATA[b"key:3"]


@pytest.mark.heavy
def test_the_scrub_finds_a_changed_value_and_the_replica_is_rebuilt(cluster):
    made = cluster(settings=UNSCRUBBED, engine="lsm")
    node = made.nodes[2]
    fill(made.nodes[0], SHORT_DATA | DATA)
    wait_until("the replica has the values", lambda: engines(node, "lsm_value_log_bytes") > 6 << 20)
    with value_files(node)[0].open("r+b") as file:
        file.seek(1 << 20)
        file.write(b"changed")
    scrub(*made.nodes)
    wait_healed(made, node)
    assert ".values" in node.log_path.read_text() and scrub_info(node)["scrub_in_progress"] == 0
    assert value_files(node) and not read_all(node, DATA)


@pytest.mark.root
@pytest.mark.heavy
def test_nothing_is_lost_to_faults_while_the_cleaner_works():
    run_program("tests/power/value_log", "--rounds", 6)


@pytest.mark.root
@pytest.mark.heavy
@pytest.mark.usefixtures("debug_build")
def test_the_faults_find_a_cleaner_that_deletes_files_too_early():
    run_program("tests/power/value_log", "--planted", "--rounds", 40)
