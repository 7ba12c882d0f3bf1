"""The image on Podman, started in the ways in which Redis's and Valkey's are."""

import json
import os
import subprocess

import images
import pytest
from harness import Client, Server, wait_until
from images import IMAGE

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

PASSWORD = ["--env=KVORUM_PASSWORD=word"]
NETBOX_COMMAND = ["sh", "-c", "valkey-server --appendonly yes --requirepass $REDIS_PASSWORD"]
NETBOX_CHECK = '[ $(valkey-cli --pass "${REDIS_PASSWORD}" ping) = PONG ]'
# The options of `podman run`, the command, the user that the server must run as, and a health check.
WAYS = {
    "no command": (PASSWORD, [], 999, "redis-cli ping | grep PONG"),
    "opt-out": ([], ["redis-server", "--protected-mode", "no"], 999, "redis-cli --raw incr ping | grep 1"),
    "a directory of root": ([*PASSWORD, "--volume=DIRECTORY:/data"], [], 999, "redis-cli ping | grep PONG"),
    "a shell wrapper": (["--env=REDIS_PASSWORD=word"], NETBOX_COMMAND, 999, NETBOX_CHECK),
    "the entry point in a wrapper": (PASSWORD, ["sh", "-c", "exec docker-entrypoint.sh redis-server"], 999, "valkey-cli ping | grep PONG"),
    "Valkey's variables": (["--env=VALKEY_EXTRA_FLAGS=--requirepass word"], [], 999, "VALKEYCLI_AUTH=word valkey-cli ping | grep PONG"),
    "a file": (["--volume=DIRECTORY/redis.conf:/etc/redis.conf:ro"], ["/etc/redis.conf"], 999, "redis-cli -a word ping | grep PONG"),
    "kvorum itself": (["--entrypoint=kvorum"], ["server", "--bind=0.0.0.0", "--requirepass=word"], 999, "kvorum health"),
    "another working directory": ([*PASSWORD, "--volume=DIRECTORY:/x", "--workdir=/x"], [], 999, "redis-cli -h localhost ping | grep PONG && ls /x/log"),
    "another user": ([*PASSWORD, "--user=1000"], ["--loglevel", "notice"], 1000, "redis-cli ping | grep PONG"),
    "the user redis": ([*PASSWORD, "--user=redis", "--read-only", "--cap-drop=ALL"], [], 999, "redis-cli ping | grep PONG"),
}


def start(lab, options, command, image=IMAGE):
    lab.run("podman", "run", "--detach", "--name=redis", "--publish=127.0.0.1:6379:6379", *options, image, *command)


def is_healthy(lab):
    return lab.succeeds("podman", "healthcheck", "run", "redis")


def wait_healthy(lab):
    wait_until("the container is healthy", lambda: is_healthy(lab))


def call(lab, *command):
    with lab.entered(), Client(6379) as client:
        client.pipeline([("AUTH", "word")])
        return client.call(*command)


@pytest.mark.parametrize("way", WAYS)
def test_changing_the_image_is_the_whole_switch(lab, tmp_path, way):
    options, command, user, check = WAYS[way]
    (tmp_path / "redis.conf").write_text("requirepass word\n")
    start(lab, [option.replace("DIRECTORY", str(tmp_path)) for option in options], command)
    wait_healthy(lab)
    lab.run("podman", "exec", "redis", "sh", "-c", check)
    assert call(lab, "SET", "key", "value") == "OK"
    pid = call(lab, "INFO", "server").decode().split("process_id:")[1].split()[0]
    assert f"Uid:\t{user}\t{user}" in lab.run("podman", "exec", "redis", "cat", f"/proc/{pid}/status")
    lab.run("podman", "restart", "--time=0", "redis")
    wait_healthy(lab)
    assert call(lab, "GET", "key") == b"value"


def test_a_volume_of_redis_and_the_way_back(lab, tmp_path):
    with Server("redis8", tmp_path) as redis:
        redis.call("SET", "old", 1)
        redis.call("SAVE")
    (tmp_path / "notes.txt").touch()
    start(lab, [*PASSWORD, f"--volume={tmp_path}:/data"], [])
    wait_healthy(lab)
    assert call(lab, "INCR", "old") == 2
    assert (tmp_path / "notes.txt").stat().st_uid == 0
    lab.run("podman", "exec", "redis", "kvorum", "export", "--redis-dir", "/data", "--force")
    lab.run("podman", "stop", "redis")
    with Server("redis8", tmp_path) as redis:
        assert redis.call("GET", "old") == b"2"


def test_caches_of_another_user_and_in_memory(lab):
    for options in (["--user=1000"], ["--tmpfs=/data"]):
        start(lab, [*PASSWORD, *options], ["--save", "", "--appendonly", "no"])
        wait_healthy(lab)
        assert call(lab, "SET", "key", 1) == "OK"
        lab.run("podman", "rm", "--force", "redis")


def test_other_commands_and_what_the_image_holds(lab):
    run = ["podman", "run", "--rm"]
    assert lab.run(*run, IMAGE, "bash", "-c", "echo $((1 + 1))") == "2"
    assert "Connection refused" in lab.fails(*run, IMAGE, "redis-cli", "-h", "127.0.0.1", "ping")
    assert "no server runs" in lab.fails(*run, IMAGE, "kvorum", "health")
    assert "pass --user" in lab.fails(*run, "--cap-drop=ALL", IMAGE)
    labels = json.loads(lab.run("podman", "image", "inspect", IMAGE))[0]["Labels"]
    assert lab.run(*run, IMAGE, "redis-server", "--version").split()[1] == labels["org.opencontainers.image.version"]
    licenses = lab.run(*run, IMAGE, "sh", "-c", "cat /usr/share/doc/kvorum/*")
    assert "Apache License" in licenses and "librocksdb-sys" in licenses


def test_the_health_check_needs_no_plain_port(lab, tmp_path):
    request = "openssl req -x509 -nodes -newkey ed25519 -keyout key -out crt -subj /CN=kvorum"
    subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True, timeout=60)
    (tmp_path / "key").chmod(0o644)
    tls = "--tls-port 6379 --tls-cert-file /data/crt --tls-key-file /data/key --tls-ca-cert-file /data/crt"
    for flags in (tls, "--unixsocket /data/socket"):
        start(lab, [*PASSWORD, f"--volume={tmp_path}:/data"], ["--port", "0", *flags.split()])
        wait_healthy(lab)
        lab.run("podman", "rm", "--force", "redis")


def test_containers_on_one_network_have_their_own_health(lab):
    start(lab, [*PASSWORD, "--network=host"], [])
    wait_healthy(lab)
    assert "no server runs" in lab.fails("podman", "run", "--rm", "--network=host", IMAGE, "kvorum", "health")


@pytest.mark.timeout(5 * 3600)
def test_the_dockerfile_compiles(lab):
    if not os.environ.get("COMPILE_IMAGE"):
        pytest.skip("takes over an hour on two cores; set COMPILE_IMAGE=yes")
    images.compile_kvorum(lab, "localhost/compiled")
    start(lab, PASSWORD, [], "localhost/compiled")
    wait_healthy(lab)
    assert "librocksdb-sys" in lab.run("podman", "exec", "redis", "cat", "/usr/share/doc/kvorum/THIRD-PARTY")
