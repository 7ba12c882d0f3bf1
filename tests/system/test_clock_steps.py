"""After a step of the wall clock, absolute times follow the new time and every key keeps its time to live."""

import shutil
import time

import pytest
from backups import Archive, wait_for_full_backup
from clusters import leader_first, wait_healthy
from harness import info, wait_until

DEBUG = {"enable-debug-command": "yes", "cross-shard-max-ms": 60_000}
HOUR_MS = 3_600_000
# Far less than any step, and far more than a slow machine needs.
SLACK_MS = 300_000
LIFE_MS = 1_200_000
both_ways = pytest.mark.parametrize("step_ms", [-HOUR_MS, 8 * HOUR_MS + 700])


def wall_ms(step_ms):
    return int(time.time() * 1000) + step_ms


def deadline_ms(step_ms):
    return (wall_ms(step_ms) + LIFE_MS) // 1000 * 1000


def is_near(value, expected):
    return abs(value - expected) < SLACK_MS


def set_deadlines(client, at_ms):
    """Uses every way to state an absolute expiry. Returns the keys and the hashes."""
    at_s = at_ms // 1000
    keys = ["expireat", "pexpireat", "getex"]
    client.pipeline([*(("SET", key, 1) for key in keys), *(("HSET", key, "f", 1) for key in ("hexpireat", "hpexpireat", "hgetex"))])
    for command in [
        ("EXPIREAT", "expireat", at_s),
        ("PEXPIREAT", "pexpireat", at_ms),
        ("GETEX", "getex", "EXAT", at_s),
        ("SET", "exat", 1, "EXAT", at_s),
        ("SET", "pxat", 1, "PXAT", at_ms),
        ("MSETEX", 2, "a", 1, "b", 1, "PXAT", at_ms),
        ("INCREX", "increx", "PXAT", at_ms),
        ("RESTORE", "restore", at_ms, client.call("DUMP", "getex"), "ABSTTL"),
        ("EVAL", "for _, key in ipairs(KEYS) do redis.call('set', key, 1, 'pxat', ARGV[1]) end", 3, "c", "d", "e", at_ms),
        ("COPY", "pxat", "copy"),
        ("HEXPIREAT", "hexpireat", at_s, "FIELDS", 1, "f"),
        ("HPEXPIREAT", "hpexpireat", at_ms, "FIELDS", 1, "f"),
        ("HGETEX", "hgetex", "PXAT", at_ms, "FIELDS", 1, "f"),
        ("HSETEX", "hsetex", "EXAT", at_s, "FIELDS", 1, "f", 1),
    ]:
        client.call(*command)
    client.call("RESTORE", "restored", 0, client.call("DUMP", "hsetex"))
    return [*keys, "exat", "pxat", "increx", "restore", "copy", *"abcde"], ["hexpireat", "hpexpireat", "hgetex", "hsetex", "restored"]


def assert_deadlines(client, names, at_ms):
    keys, hashes = names
    assert {key: client.call("PEXPIRETIME", key) for key in keys} == dict.fromkeys(keys, at_ms)
    assert {key: client.call("HPEXPIRETIME", key, "FIELDS", 1, "f") for key in hashes} == {key: [at_ms] for key in hashes}


def assert_lifetimes(client, names):
    keys, hashes = names
    left = {key: client.call("PTTL", key) for key in keys} | {key: client.call("HPTTL", key, "FIELDS", 1, "f")[0] for key in hashes}
    assert all(is_near(ms, LIFE_MS) for ms in left.values()), left


@both_ways
@pytest.mark.parametrize("shards", [1, 3])
def test_absolute_and_relative_times_are_right(server, step_ms, shards):
    client = server(DEBUG | {"shards": shards}).client()
    client.call("SET", "before", 1, "PX", LIFE_MS)
    client.call("DEBUG", "CLOCK", "OFFSET", step_ms)
    names = set_deadlines(client, at_ms := deadline_ms(step_ms))
    client.pipeline([("SET", "after", 1, "PX", LIFE_MS), ("HSETEX", "relative", "PX", LIFE_MS, "FIELDS", 1, "f", 1)])
    assert_deadlines(client, names, at_ms)
    assert_lifetimes(client, names)
    assert_lifetimes(client, (["before", "after"], ["relative"]))
    assert client.call("EXPIRETIME", "exat") == at_ms // 1000 == client.call("EVAL_RO", "return redis.call('expiretime', KEYS[1])", 1, "a")
    assert client.call("PEXPIREAT", "pxat", at_ms, "GT") == 0
    assert client.pipeline([("PEXPIREAT", "pxat", wall_ms(step_ms) - SLACK_MS), ("EXISTS", "pxat")]) == [1, 0]
    client.call("SET", "token", 1, "PXAT", wall_ms(step_ms) + 300)
    wait_until("the token expires", lambda: client.call("GET", "token") is None)
    # The expiry clock must not slew, or far deadlines would drift.
    assert_deadlines(client, (["exat"], ["hsetex"]), at_ms)
    assert info(client)["clock_settles_in_seconds"] == "0"


@both_ways
def test_scripts_and_streams_tell_the_new_time(server, step_ms):
    client = server(DEBUG).client()
    client.pipeline([("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM"), ("XADD", "s", "1-1", "f", 1), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")])
    client.call("DEBUG", "CLOCK", "OFFSET", step_ms)
    in_script = client.call("EVAL", "redis.call('incr', 'n') return redis.call('time')[1]", 0)
    seconds = [int(in_script), int(client.call("TIME")[0]), client.call("LASTSAVE")]
    assert all(is_near(it * 1000, wall_ms(step_ms)) for it in seconds), seconds
    assert is_near(int(client.call("XADD", "s", "*", "f", 1).split(b"-")[0]), wall_ms(step_ms))
    assert is_near(client.call("XPENDING", "s", "g", "-", "+", 1)[0][2], 0)
    client.call("XCLAIM", "s", "g", "c", 0, "1-1", "TIME", claimed_ms := wall_ms(step_ms) - LIFE_MS)
    assert is_near(client.call("XPENDING", "s", "g", "-", "+", 1)[0][2], LIFE_MS)
    client.call("HELLO", 3)
    assert client.call("XINFO", "STREAM", "s", "FULL")[b"groups"][0][b"pending"][0][2] == claimed_ms


def crash_after_step(node, step_ms):
    """Sets deadlines after a step, and kills the server. The simulated step ends with the process."""
    client = node.client()
    client.call("DEBUG", "CLOCK", "OFFSET", step_ms)
    names = set_deadlines(client, at_ms := deadline_ms(step_ms))
    wait_until("the step is saved", lambda: len((node.directory / "clock").read_text().split()) == 3)
    node.kill()
    return names, at_ms


@both_ways
def test_a_replay_converts_as_the_first_run_did(server, engine, step_ms):
    node = server(DEBUG, engine)
    names, _ = crash_after_step(node, step_ms)
    assert_lifetimes(node.start().client(), names)


def test_deadlines_survive_a_reboot(server):
    node = server(DEBUG)
    names, at_ms = crash_after_step(node, HOUR_MS)
    state = node.directory / "clock"
    state.write_text("another-boot " + state.read_text().split(" ", 1)[1])
    assert_deadlines(node.start().client(), names, at_ms)


@both_ways
def test_files_and_payloads_have_the_times_of_the_wall_clock(server, step_ms, tmp_path):
    source = server(DEBUG)
    client = source.client()
    client.call("DEBUG", "CLOCK", "OFFSET", step_ms)
    # The target's clock has not stepped, so the deadline must be ahead of both clocks.
    names = set_deadlines(client, at_ms := deadline_ms(max(step_ms, 0)))
    client.call("SAVE")
    (directory := tmp_path / "target").mkdir()
    shutil.copy(source.directory / "dump.rdb", directory)
    target = server(directory=directory).client()
    target.call("RESTORE", "payload", 0, client.call("DUMP", "hsetex"))
    assert_deadlines(target, (names[0], [*names[1], "payload"]), at_ms)


def test_a_backup_has_the_times_of_the_wall_clock(server, tmp_path):
    archive = Archive(tmp_path)
    source, target = server(DEBUG | archive.settings), server()
    wait_for_full_backup(source)
    source.call("DEBUG", "CLOCK", "OFFSET", HOUR_MS)
    names = set_deadlines(source.client(), at_ms := deadline_ms(HOUR_MS))
    archive.mark(source, "stepped")
    archive.restore(target, "--mark", "stepped")
    assert_deadlines(target.client(), names, at_ms)


@pytest.mark.peer
def test_a_redis_replica_gets_the_times_of_the_wall_clock(server):
    source, replica = server(DEBUG), server(kind="redis8")
    client = source.client()
    client.call("DEBUG", "CLOCK", "OFFSET", HOUR_MS)
    client.call("SET", "synced", 1, "PXAT", at_ms := deadline_ms(HOUR_MS))
    replica.call("REPLICAOF", "127.0.0.1", source.port)
    wait_until("the full sync", lambda: replica.call("EXISTS", "synced"))
    keys, hashes = set_deadlines(client, at_ms)
    client.call("SET", "end", 1)
    wait_until("the replica has caught up", lambda: replica.call("EXISTS", "end"))
    assert_deadlines(replica.client(), ([*keys, "synced"], hashes), at_ms)


@pytest.mark.heavy
@pytest.mark.parametrize("step_ms", [-HOUR_MS, HOUR_MS + 1000])
def test_a_cluster_agrees_on_the_step(cluster, step_ms):
    made = cluster(shards=2, settings=DEBUG)
    wait_healthy(made.nodes[0])
    made.nodes[0].call("SET", "before", 1, "PX", LIFE_MS)
    for node in made.nodes:
        node.call("DEBUG", "CLOCK", "OFFSET", step_ms)

    def have_one_step():
        """Halfway between two rounded steps, the choice is final only once the expiry clocks have made up the rest."""
        states = [(node.directory / "clock").read_text().split()[1:] for node in made.nodes]
        if any(len(state) < 2 for state in states) or len({step for _, step in states}) > 1:
            return False
        boot_ms = wall_ms(step_ms) - time.clock_gettime(time.CLOCK_BOOTTIME) * 1000
        return all(abs(int(offset_us) / 1000 + int(step) - boot_ms) < 300 for offset_us, step in states)

    wait_until("all nodes have the same step and time", have_one_step)
    names = set_deadlines(made.nodes[1].client(), at_ms := deadline_ms(step_ms))
    made.check_replicas()
    wait_until("the status names no clock", lambda: b"the clock of" not in made.nodes[0].call("CLUSTER", "STATUS"))
    # The restart ends the simulated step, so this node has to take the time from the others.
    leader = leader_first(made)[0]
    leader.kill()
    leader.start()
    wait_until("it has polled the others", lambda: info(leader.client())["clock_source"] == "cluster")
    wait_until("every shard has a leader", lambda: leader.call("DBSIZE"))
    for node in made.nodes:
        assert_deadlines(node.client(), names, at_ms)
        assert_lifetimes(node.client(), (["before", *names[0]], names[1]))


def test_level_8_has_no_step(server):
    client = server(DEBUG | {"max-feature-level": 8}).client()
    client.call("DEBUG", "CLOCK", "OFFSET", HOUR_MS)
    client.call("SET", "key", 1, "PXAT", deadline_ms(HOUR_MS))
    assert is_near(client.call("PTTL", "key"), HOUR_MS + LIFE_MS)
