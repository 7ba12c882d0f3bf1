"""The commands of the Compose file, as `docker-compose config` resolves them, form a cluster that survives new addresses."""

import json
import subprocess

import pytest
from harness import ROOT, Client, wait_until
from peers import container_tool

SECRETS = {"KVORUM_PASSWORD": 'a "hard" password; \\ #', "KVORUM_CLUSTER_SECRET": "0123456789abcdef"}


def config(directory, environment):
    """This subcommand only reads the file, and contacts no engine."""
    command = [container_tool("docker-compose"), "-f", ROOT / "configs/compose/compose.yaml", "config", "--format=json"]
    environment = {"HOME": str(directory), "DOCKER_HOST": f"unix://{directory}/no-engine", **environment}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)


def unescaped(words):
    return [word.replace("$$", "$") for word in words]


def up(host, services):
    containers = {}
    for name, service in services.items():
        mounts = {volume["target"]: host.volume(volume.get("source", f"{name}-anonymous")) for volume in service["volumes"]}
        command = unescaped(service["entrypoint"] + service["command"])
        containers[name] = host.start(name, command, service["environment"], mounts, int(service["mem_limit"]))
    check = unescaped(services["node-1"]["healthcheck"]["test"][1:])
    first = containers["node-1"]
    wait_until("a node listens", lambda: Client(6379, host=first.ip)).close()
    assert first.execute(*check).returncode != 0, "no name resolves to a running node yet"
    host.publish({name: container.ip for name, container in containers.items()})
    for container in containers.values():
        wait_until("the health check passes", lambda it=container: it.execute(*check).returncode == 0, 120)
    return containers


def call(container, *args):
    with Client(6379, host=container.ip) as client:
        client.call("AUTH", SECRETS["KVORUM_PASSWORD"])
        return client.call(*args)


@pytest.mark.peer
def test_secrets_are_required(tmp_path):
    done = config(tmp_path, {})
    assert done.returncode != 0
    assert "set it to" in done.stderr


@pytest.mark.slow
def test_three_services_form_a_cluster(host):
    services = json.loads(config(host.directory, SECRETS).stdout)["services"]
    assert services["node-1"]["build"]["context"] == str(ROOT)
    nodes = up(host, services)
    assert call(nodes["node-1"], "SET", "key", "value") == "OK"
    wait_until("it is healthy", lambda: nodes["node-2"].execute("kvorum", "cluster", "status", "--node", "127.0.0.1:6379").returncode == 0)
    assert nodes["node-2"].execute("mktemp").returncode == 0, "a restore needs temporary files"
    host.close()
    assert call(up(host, services)["node-3"], "GET", "key") == b"value"
