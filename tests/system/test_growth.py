"""Cost follows the work that is asked for. These tests count requests, bytes and page faults; benches/growth measures time."""

import resource
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness import ROOT, Client, info, leader_ports, wait_until


def library(name, filler):
    """A library whose image holds a string of so many bytes."""
    body = "function(keys) redis.call('incr', keys[1]) return #filler end"
    return f"#!lua name={name}\nlocal filler = '{'x' * filler}' redis.register_function('{name}', {body})"


def page_faults(node):
    return int(Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[7])


def test_calls_of_a_large_library_cause_no_page_faults(server):
    node = server({"appendonly": "no", "save": ""})
    with node.client() as client:
        client.call("FUNCTION", "LOAD", library("large", 2_000_000))
        client.call("FUNCTION", "LOAD", library("small", 10))
        calls = [["FCALL", "large", 1, "counter"], ["FCALL", "small", 1, "counter"]] * 200
        client.pipeline(calls)
        before = page_faults(node)
        assert client.pipeline(calls) == [2_000_000, 10] * 200
        # The image has more than 500 pages.
        assert page_faults(node) - before < 200 * 50


def test_the_images_of_replaced_libraries_do_not_pile_up(server):
    # A short text with an image of about 8 MiB.
    code = "local t = {} for i = 1, 200000 do t[i] = i end redis.register_function('f', function() return #t + %d end)"
    with server().client() as client:
        before = int(info(client, "memory")["used_memory"])
        for version in range(10):
            client.call("FUNCTION", "LOAD", "REPLACE", "#!lua name=large\n" + code % version)
            assert client.call("FCALL", "f", 0) == 200_000 + version
        assert int(info(client, "memory")["used_memory"]) - before < 40 << 20


def test_libraries_in_use_are_logged_once(server):
    # The test watches one segment. With `always`, the log can move on to a preallocated one at any time.
    with server({"appendfsync": "everysec"}).client() as client:
        names = [f"library{number}" for number in range(20)]
        for name in names:
            client.call("FUNCTION", "LOAD", library(name, 150_000))

        def log_bytes_after_a_round():
            assert [client.call("FCALL", name, 1, "counter") for name in names] == [150_000] * len(names)
            return int(info(client)["raft_log_current_bytes"])

        first = log_bytes_after_a_round()
        assert first > len(names) * 150_000
        assert 0 < log_bytes_after_a_round() - first < 150_000


@pytest.mark.quiet  # An election would end the waits.
def test_thousands_of_clients_of_another_node_wait_without_polling(cluster):
    count, seconds = 4500, 2
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files_max < 2 * count:
        pytest.skip(f"needs {2 * count} open files")
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    made = cluster()
    made.wait_leaders_at_home()
    [(_, _, port)] = leader_ports(made.nodes[0])
    follower = next(node for node in made.nodes if node.port != port)
    with ExitStack() as held:
        waiters = [held.enter_context(follower.client()) for _ in range(count)]
        for number, waiter in enumerate(waiters):
            waiter.send(Client.encode(["BLPOP", f"queue:{number}", 0]))
        client = held.enter_context(follower.client())

        def forwarded():
            return int(info(client)["cluster_forwarded_runs"])

        wait_until("all requests are forwarded", lambda: forwarded() >= count)
        begun, before = time.monotonic(), forwarded()
        time.sleep(seconds)
        # Each wait is renewed every five seconds.
        assert forwarded() - before <= count * (1 + (time.monotonic() - begun) // 5)
        client.call("RPUSH", f"queue:{count - 1}", "job")
        assert waiters[-1].read() == [b"queue:%d" % (count - 1), b"job"]


def test_a_write_invalidates_each_tracked_prefix_of_its_key(server):
    node = server()
    with ExitStack() as held:
        trackers = {prefix: held.enter_context(node.client()) for prefix in ("", "a", "aa", "ab", "abc", "abcd", "b")}
        for prefix, tracker in trackers.items():
            tracker.pipeline([["HELLO", 3], ["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", prefix]])
        node.call("SET", "abc", 1)
        for prefix, tracker in trackers.items():
            node.call("SET", f"{prefix}!", 1)
            first = b"abc" if "abc".startswith(prefix) else f"{prefix}!".encode()
            assert tracker.read() == [b"invalidate", [first]], prefix


def test_a_tracking_client_hears_of_its_own_migrate(server):
    source, target = server(), server()
    with source.client(10) as client:
        client.pipeline([["HELLO", 3], ["SET", "key", 1], ["CLIENT", "TRACKING", "ON"], ["GET", "key"]])
        client.send(Client.encode(["MIGRATE", target.host, target.port, "key", 0, 5000]))
        replies = [client.read(), client.read()]
        assert "OK" in replies and [b"invalidate", [b"key"]] in replies


@pytest.mark.parametrize(("threshold", "status"), [(1000, 0), (0.001, 1)])
def test_the_growth_benchmark_runs_every_family_and_fails_on_growth(threshold, status):
    options = f"--dimensions keys --engines hash --scale 0.001 --seconds 0.001 --rounds 1 --threshold {threshold}"
    command = [sys.executable, ROOT / "benches/growth/run.py", *options.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status and "Not measured" not in done.stdout, done.stdout + done.stderr
    assert ("| keys | hash | get |" in done.stdout) == bool(status)
