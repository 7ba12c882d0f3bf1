"""What the server tells the file system and its supervisor, so that neither loses its data."""

import contextlib
import os
import re
import resource
import shutil
import socket
import subprocess

import pytest
from harness import wait_until


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"needs {program}")


def test_each_new_directory_is_synced_into_its_parent(server, engine, tmp_path):
    trace, data = tmp_path / "trace", tmp_path / "new" / "data"
    prefix = ["strace", "-Df", "--seccomp-bpf", "-y", "-o", trace, "-e", "trace=mkdir,mkdirat,fsync"]
    node = server({"dir": data, "shards": 2}, engine, prefix=map(str, prefix))
    node.call("SET", "key", 1)
    unsynced, made = set(), set()
    for line in trace.read_text().splitlines():
        if (path := re.search(r'mkdir(?:at)?\(.*?"([^"]+)"', line)) and "EEXIST" not in line and path[1] not in made:
            if "ENOENT" not in line:
                made.add(path[1])
                unsynced.add(os.path.dirname(path[1]))
        elif path := re.search(r"fsync\(\d+<([^>]+)>", line):
            unsynced.discard(path[1])
    assert str(data / "shard-2") in made
    assert unsynced == set()


@pytest.fixture
def ext4(tmp_path):
    """A mounted file system, and a function that mounts it again."""
    need("mkfs.ext4")
    image, path = tmp_path / "image", tmp_path / "mounted"
    path.mkdir()
    with open(image, "wb") as file:
        file.truncate(128 << 20)
    subprocess.run(["mkfs.ext4", "-q", image], check=True)
    mount = ["mount", "-o", "loop", image, path]
    if subprocess.run(mount, check=False).returncode != 0:
        pytest.skip("cannot mount a loop device")

    def mount_again():
        subprocess.run(["umount", path], check=True)
        subprocess.run(mount, check=True)

    yield path, mount_again
    subprocess.run(["umount", "--lazy", path], check=True)


@pytest.mark.root
@pytest.mark.parametrize("is_mounted_again", [False, True])
def test_a_log_is_distrusted_after_its_file_system_was_mounted_again(ext4, cluster, is_mounted_again):
    path, mount_again = ext4
    made = cluster(settings={"appendfsync": "everysec"}, start=False)
    node = made.nodes[0]
    node.settings["dir"] = path / "data"
    made.start().wait_healthy()
    node.call("SET", "key", 1)
    for each in made.nodes:
        each.kill()
    if is_mounted_again:
        mount_again()
    node.start()
    shard = wait_until("the node has its shard", lambda: made.status(node)["shards"])[0]
    assert any(replica["untrusted"] for replica in shard["replicas"]) == is_mounted_again
    for other in made.nodes[1:]:
        other.start()
    made.wait_healthy()
    assert node.call("GET", "key") == b"1"


def test_the_supervisor_is_asked_for_time_while_the_last_file_is_written(server, monkeypatch):
    name = f"kvorum-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind("\0" + name)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + name)
        node = server({"save": "3600 1"})
        node.call("SET", "key", 1)
        assert node.stop() == 0
        supervisor.setblocking(False)
        messages = []
        with contextlib.suppress(BlockingIOError):
            while True:
                messages.append(supervisor.recv(4096).decode())
    ready = next(index for index, message in enumerate(messages) if "READY=1" in message)
    saving, stopping = messages[ready + 1 :]
    assert "EXTEND_TIMEOUT_USEC=" in saving and "STOPPING" not in saving
    assert "STOPPING=1" in stopping


def test_a_new_segment_is_synced_without_a_free_file_descriptor(server):
    node = server({"appendfsync": "everysec", "log-segment-bytes": "64kb"})
    with node.client() as client:
        for value in ("x" * 100_000, "in a new segment"):
            client.call("SET", "key", value)
        limits = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        assert client.call("WAITAOF", 1, 0, 0) == [1, 0]
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, limits)
        assert client.call("SET", "key", "later") == "OK"


def test_a_lack_of_file_descriptors_is_not_called_a_full_disk(server):
    node = server({"log-segment-bytes": "64kb"})
    with node.client() as client:
        client.call("SET", "key", "x" * 100_000)
        limits = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        replies = [str(client.pipeline([("SET", "key", "x" * 100_000)])) for _ in range(4)]
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, limits)
        assert "too many open files" in replies[-1] and "disk" not in str(replies)
