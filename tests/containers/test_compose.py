"""The Compose file, with Docker Compose on Podman's Docker API."""

import itertools
import json
import subprocess
import urllib.request

import pytest
from harness import HOST, ROOT, Client, wait_until
from peers import container_tool
from writer import Writer

FOLDER = ROOT / "configs/compose"
PASSWORD = 'a "hard" password; \\ #'


@pytest.mark.peer
def test_secrets_are_required(tmp_path):
    # This subcommand only reads the file, and contacts no engine.
    command = [container_tool("docker-compose"), "-f", FOLDER / "compose.yaml", "config"]
    environment = {"HOME": str(tmp_path), "DOCKER_HOST": f"unix://{tmp_path}/no-engine"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode != 0
    assert "set it to" in done.stderr


def start_engine(lab):
    (lab.directory / "bin").mkdir()
    (lab.directory / "bin/docker").write_text('#!/bin/sh\n[ "$1" = compose ] && shift && exec docker-compose "$@"\n')
    (lab.directory / "bin/docker").chmod(0o755)
    lab.start("podman", "system", "service", "--time=0", lab.environment["DOCKER_HOST"])
    # Podman relies on systemd's timers to run health checks.
    lab.start("bash", "-c", "while sleep 2; do podman ps --quiet --filter=name=kvorum | xargs -r -n 1 podman healthcheck run; done")
    wait_until("the engine listens", lambda: lab.succeeds("test", "-S", "/run/podman.sock"))


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_the_life_of_a_compose_project(lab, tmp_path, summary):
    start_engine(lab)
    secrets = f"KVORUM_PASSWORD='{PASSWORD}'\nKVORUM_CLUSTER_SECRET=0123456789abcdef\n"
    (variables := tmp_path / "env").write_text(secrets)
    compose = ["docker", "compose", f"--file={FOLDER}/compose.yaml", f"--env-file={variables}"]
    ports = itertools.cycle([7001, 7002, 7003])

    def connect():
        client = Client(next(ports), timeout_s=5)
        client.call("AUTH", PASSWORD)
        return client

    def containers():
        return json.loads(lab.run("podman", "inspect", *(f"kvorum-node-{number}-1" for number in (1, 2, 3))))

    writer = Writer(connect)
    lab.run(*compose, "up", "--wait", "--no-build")
    with lab.entered():
        for port in (9121, 9122, 9123):
            assert b"kvorum_ready 1" in urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{HOST}:{port}/metrics").read()
        assert "do not reboot any machine" in wait_until("it is healthy", lambda: lab.attempt(*compose, "exec", "-T", "node-1", "kvorum", "cluster", "status").stdout)

        # Each node is replaced only after the one before it is healthy.
        variables.write_text(secrets + "KVORUM_MEMORY=512m\n")
        with writer.writing():
            lab.run(FOLDER / "upgrade.sh", f"--env-file={variables}")
        assert [it["HostConfig"]["Memory"] for it in containers()] == [512 << 20] * 3

        with writer.writing():
            lab.run("podman", "kill", "kvorum-node-2-1", "kvorum-node-3-1")
            health = ["podman", "exec", "kvorum-node-1-1", "kvorum", "health"]
            wait_until("a node without a majority is unhealthy", lambda: "not ready" in lab.attempt(*health).stdout)
            lab.run(*compose, "down")
            lab.run(*compose, "up", "--wait", "--no-build")
    lab.run(*compose, "exec", "-T", "node-2", "mktemp")
    lab.run(*compose, "down")
    assert all(name.startswith("kvorum_node-") for name in lab.run("podman", "volume", "ls", "--quiet").split())
    summary.append(f"Compose kept all {len(writer.acknowledged)} acknowledged writes")
