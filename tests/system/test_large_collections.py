"""On the disk engines, the memory for a save, a digest, a restore or a trim does not grow with the size of a collection."""

import hashlib
import select
import shutil
import subprocess

import pytest
from backups import Archive
from harness import ReplyError

DISK_ENGINES = pytest.mark.parametrize("engine", ["lsm", "btree"])
SETTINGS = {"enable-debug-command": "yes", "lsm-block-cache-bytes": "8mb", "lsm-write-buffer-bytes": "8mb", "shards": 1}
ADD = {
    "list": lambda key, number, item: ("RPUSH", key, item),
    "set": lambda key, number, item: ("SADD", key, item),
    "zset": lambda key, number, item: ("ZADD", key, number % 100 - 50.5, item),
    "hash": lambda key, number, item: ("HSET", key, number, item),
    "stream": lambda key, number, item: ("XADD", key, f"{number + 1}-0", "field", item),
}
FAR_FUTURE_MS = 4_000_000_000_000


def fill(node, kind, megabytes, key=None):
    with node.client(120) as client:
        for first in range(0, megabytes * 100, 100):
            items = ((number, hashlib.shake_128(b"%d" % number).digest(10_000)) for number in range(first, first + 100))
            client.pipeline([ADD[kind](key or kind, number, item) for number, item in items])


def fill_sorted_set(node, count):
    with node.client(120) as client:
        for first in range(0, count, 1000):
            client.call("ZADD", "zset", *(word for it in range(first, first + 1000) for word in (it, b"%0200d" % it)))


def with_growth(node, *command):
    """The reply to a command, and the most memory that the server has added meanwhile."""
    memory = [node.resident_bytes("RssAnon")]
    with node.client(120) as client:
        client.send(client.encode(command))
        while not select.select([client.socket], [], [], 0.005)[0]:
            memory.append(node.resident_bytes("RssAnon"))
        return client.read(), max(memory) - memory[0]


def seeing_limit(tmp_path, megabytes):
    """A prefix with which a server takes this for its memory limit. Nothing enforces it."""
    groups = tmp_path / "groups"
    (groups / "memory").mkdir(parents=True)
    for name in ("memory.max", "memory/memory.limit_in_bytes"):
        (groups / name).write_text(f"{megabytes << 20}\n")
    prefix = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /sys/fs/cgroup && exec "$@"', str(groups)]
    if subprocess.run([*prefix, "true"], check=False).returncode != 0:
        pytest.skip("cannot create a mount namespace")
    return prefix


def load_into(server, tmp_path, node, kind):
    directory = tmp_path / f"loaded-{kind}"
    directory.mkdir()
    shutil.copy(node.directory / "dump.rdb", directory)
    return server({"enable-debug-command": "yes"}, kind=kind, directory=directory)


@pytest.mark.heavy
@DISK_ENGINES
def test_large_collections_are_saved_and_restored_exactly(server, tmp_path, engine):
    archive = Archive(tmp_path)
    node, model = server(SETTINGS | archive.settings, engine), server(SETTINGS)
    keys = [*ADD, "expiring"]
    for it in (node, model):
        for kind in ADD:
            fill(it, kind, 10 if kind == "list" else 5)
        fill(it, "hash", 5, "expiring")
        it.call("HPEXPIREAT", "expiring", FAR_FUTURE_MS, "FIELDS", 2, 7, 499)
        it.call("HPEXPIRE", "expiring", 1, "FIELDS", 1, 8)
        it.call("PEXPIREAT", "list", FAR_FUTURE_MS)
        it.call("XDEL", "stream", "1-0", "250-0")
        it.call("XGROUP", "CREATE", "stream", "group", "3-0")
    digests = model.call("DEBUG", "DIGEST-VALUE", *keys)
    assert node.call("DEBUG", "DIGEST-VALUE", *keys) == digests

    assert node.call("SAVE", timeout_s=120) == "OK"
    assert load_into(server, tmp_path, node, "kvorum").call("DEBUG", "DIGEST-VALUE", *keys) == digests
    redis = load_into(server, tmp_path, node, "redis8")
    reads = [("LRANGE", "list", 0, -1), ("ZRANGE", "zset", 0, -1, "WITHSCORES"), ("XRANGE", "stream", "-", "+"), ("SCARD", "set")]
    for read in [*reads, ("HGET", "hash", 77), ("HPEXPIRETIME", "expiring", "FIELDS", 4, 6, 7, 8, 499), ("PEXPIRETIME", "list")]:
        assert redis.call(*read) == model.call(*read), read

    archive.mark(node, "all")
    archive.restore(target := server(SETTINGS, engine))
    assert target.call("DEBUG", "DIGEST-VALUE", *keys) == digests


@pytest.mark.heavy
@pytest.mark.parametrize(("engine", "kind"), [("lsm", "list"), ("lsm", "stream"), ("btree", "hash")])
def test_a_save_and_a_digest_take_bounded_memory(server, engine, kind):
    node = server(SETTINGS | {"rdbcompression": "no"}, engine)
    fill(node, kind, 80)
    node.call("DEBUG", "LOADAOF")
    node.stop()
    node.start()
    for command in [("SAVE",), ("DEBUG", "DIGEST")]:
        assert with_growth(node, *command)[1] < 40 << 20


@pytest.mark.heavy
@DISK_ENGINES
def test_a_large_stream_is_loaded_and_restored_in_bounded_memory(server, tmp_path, engine):
    archive, settings = Archive(tmp_path), SETTINGS | {"rdbcompression": "no"}
    node = server(settings | archive.settings, engine)
    fill(node, "stream", 80)
    for command in [
        "XGROUP CREATE stream group 0",
        "XGROUP CREATE stream ahead 99999",
        "XREADGROUP GROUP group reader COUNT 5 STREAMS stream >",
        "XNACK stream group FAIL IDS 1 4-0",
        "XADD stream IDMP producer message * field value",
        "XDEL stream 2-0 8000-0",
        f"XSETID stream {FAR_FUTURE_MS}-5",
        f"PEXPIREAT stream {FAR_FUTURE_MS}",
        "XGROUP CREATE empty group 0 MKSTREAM",
        "XSETID empty 0-0 ENTRIESADDED 1",
    ]:
        node.call(*command.split())

    def state(it):
        reads = ["DEBUG DIGEST", "XINFO GROUPS stream", "XPENDING stream group", "PEXPIRETIME stream"]
        return [it.call(*read.split(), timeout_s=120) for read in reads]

    def peak_bytes(it):
        return it.resident_bytes("VmHWM") - it.resident_bytes("RssFile")

    assert node.call("SAVE", timeout_s=120) == "OK"
    (directory := tmp_path / "loaded").mkdir()
    shutil.copy(node.directory / "dump.rdb", directory)
    loaded = server(settings, engine, directory=directory)
    archive.mark(node, "all")
    archive.restore(restored := server(settings, engine))
    assert max(peak_bytes(loaded), peak_bytes(restored)) < 120 << 20
    assert state(loaded) == state(restored) == state(node)


@pytest.mark.heavy
@pytest.mark.parametrize(("engine", "kept"), [("lsm", 0), ("lsm", 20_000), ("btree", 20_000)])
def test_a_long_trim_of_a_sorted_set_takes_bounded_memory(server, engine, kept):
    node, count = server(SETTINGS, engine), 200_000
    fill_sorted_set(node, count)
    node.call("PEXPIREAT", "zset", FAR_FUTURE_MS)
    node.call("DEBUG", "LOADAOF")
    node.stop()
    node.start()
    removed, growth = with_growth(node, "ZREMRANGEBYRANK", "zset", kept // 2, count - kept // 2 - 1)
    assert removed == count - kept
    assert growth < 40 << 20
    node.kill()
    node.start()
    left = [*range(kept // 2), *range(count - kept // 2, count)]
    assert node.call("ZRANGE", "zset", 0, -1) == [b"%0200d" % it for it in left]
    assert node.call("ZMSCORE", "zset", b"%0200d" % 1, b"%0200d" % (count // 2)) == [b"1" if kept else None, None]
    assert node.call("PEXPIRETIME", "zset") == (FAR_FUTURE_MS if kept else -2)


@pytest.mark.heavy
@DISK_ENGINES
def test_a_write_that_does_not_fit_the_memory_is_refused_before_the_log(server, tmp_path, engine):
    config = tmp_path / "two.toml"
    config.write_text('[[keyspace]]\nname = "memory"\nprefix = "memory:"\nengine = "hash"\n')
    node = server(SETTINGS | {"config": config}, engine, prefix=seeing_limit(tmp_path, 200))
    fill(node, "set", 50)
    fill(node, "stream", 50)
    fill(node, "list", 5)
    node.call("XGROUP", "CREATE", "stream", "group", 0)
    node.call("DEBUG", "LOADAOF")
    node.stop()
    node.start()
    digest = node.call("DEBUG", "DIGEST")
    for command in [
        ("COPY", "stream", "copy"),
        ("SUNIONSTORE", "copy", "set", "absent"),
        ("SORT", "set", "ALPHA", "STORE", "copy"),
        ("SPOP", "set", 4900),
        ("RENAME", "set", "memory:set"),
        ("XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">"),
        ("XREADGROUP", "GROUP", "group", "consumer", "COUNT", -1, "STREAMS", "stream", ">"),
    ]:
        with pytest.raises(ReplyError, match=r"^OOM .* free memory"):
            node.call(*command)
    with node.client() as client:
        assert "free memory" in str(client.pipeline([("MULTI",), ("SET", "key", 1), ("COPY", "stream", "copy"), ("EXEC",)])[-1])
        assert "free memory" in str(client.pipeline([("MULTI",), ("RENAME", "stream", "a"), ("COPY", "a", "b"), ("EXEC",)])[-1])
    assert node.call("DEBUG", "DIGEST") == digest

    assert node.call("COPY", "list", "copy") == 1
    assert node.call("SINTERSTORE", "copy", "set", "absent") == 0
    assert node.call("RENAME", "set", "renamed") == "OK"
    assert len(node.call("SPOP", "renamed", 10)) == 10
    assert len(node.call("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 10, "STREAMS", "stream", ">")[0][1]) == 10
    with node.client() as client:
        assert client.pipeline([("MULTI",), ("DEL", "renamed"), ("COPY", "renamed", "copy"), ("EXEC",)])[-1] == [1, 0]
        client.call("XGROUP", "SETID", "stream", "group", "$")
        again = [("XGROUP", "SETID", "stream", "group", 0), ("XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">")]
        assert "free memory" in str(client.pipeline([("MULTI",), *again, ("EXEC",)])[-1])


@pytest.mark.heavy
@pytest.mark.root
def test_a_trim_with_room_neither_in_memory_nor_on_the_disk_is_refused(server, small_disk, tmp_path):
    settings = SETTINGS | {"disk-reserve-bytes": "8mb", "snapshot-log-bytes": "8mb"}
    node = server(settings, "lsm", directory=small_disk(400) / "data", prefix=seeing_limit(tmp_path, 128))
    fill_sorted_set(node, 200_000)
    node.call("DEBUG", "LOADAOF")
    node.stop()
    node.start()
    (other := node.directory / "other").write_bytes(bytes(shutil.disk_usage(node.directory).free - (100 << 20)))
    with pytest.raises(ReplyError, match=r"^OOM .* free memory"):
        node.call("ZREMRANGEBYRANK", "zset", 0, 149_999)
    assert node.call("ZREMRANGEBYRANK", "zset", 0, 999) == 1000
    other.unlink()
    with node.client(120) as client:
        trim_and_copy = [("ZREMRANGEBYRANK", "zset", 100, -1), ("ZUNIONSTORE", "copy", 1, "zset")]
        assert client.pipeline([("MULTI",), *trim_and_copy, ("EXEC",)])[-1] == [198_900, 100]


def test_the_default_caches_fit_a_memory_limit(server, tmp_path):
    node = server({"lsm-block-cache-bytes": "100mb"}, "lsm", prefix=seeing_limit(tmp_path, 200))
    values = [int(node.call("CONFIG", "GET", name)[1]) for name in ("lsm-write-buffer-bytes", "lsm-block-cache-bytes", "maxmemory")]
    assert values == [(200 << 20) // 100 * 5, 100 << 20, 0]
