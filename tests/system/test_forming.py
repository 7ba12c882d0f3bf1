"""Nodes with `cluster-peers` form one cluster by themselves, and never a second one. A container's limit and secrets are obeyed."""

import os
import re
import shutil
import subprocess
import urllib.error
import urllib.request

import pytest
from clusters import identity, status
from harness import HOST, ROOT, ReplyError, free_port, kvorum_binary, wait_until


def readiness(node):
    """The body of /readyz: "ok", or the reason."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return opener.open(f"http://{HOST}:{node.settings['http-port']}/readyz", timeout=10).read().decode().strip()
    except urllib.error.HTTPError as error:
        return error.read().decode().strip()


def wait_for(node, words):
    wait_until(f"/readyz of {node.address} says {words!r}", lambda: words in readiness(node))


def wait_ready(nodes):
    for node in nodes:
        wait_until(f"{node.address} is ready", lambda node=node: readiness(node) == "ok")


def wipe(node):
    node.kill()
    shutil.rmtree(node.directory)
    node.directory.mkdir()


@pytest.fixture
def peers(server):
    """`peers(count, listed)` makes nodes that are not started, of which the first `listed` are in everybody's list."""

    def make(count, listed, **more):
        ports = [free_port() for _ in range(count)]
        common = {
            "cluster-enabled": "yes",
            "cluster-peers": ",".join(f"{HOST}:{port}" for port in ports[:listed]),
            "cluster-initial-shards": 1,
            "node-timeout": 500,
        }
        return [server({**common, "cluster-port": port, "http-port": free_port(), **more}, start=False) for port in ports]

    return make


def test_client_ports_in_the_list_are_named_as_the_cause(peers):
    [node] = peers(1, 1)
    node.settings["cluster-peers"] = node.address
    node.start()
    wait_for(node, f"it takes cluster bus ports, and this node's is {node.settings['cluster-port']}")


def test_nodes_form_one_cluster_and_a_wiped_first_node_rejoins_it(peers):
    first, second, third, late = nodes = peers(4, 3)
    third.start()
    first.start()
    wait_for(first, f"{HOST}:{second.settings['cluster-port']}")
    second.start()
    wait_ready(nodes[:3])
    assert third.call("SET", "key", "value") == "OK"
    cluster = status(first)["cluster"]

    wipe(first)
    first.start()
    wait_ready([first])
    report = status(first)
    assert report["cluster"] == cluster
    assert identity(first) in [replica["node"] for replica in report["shards"][0]["replicas"] if replica["voter"]]
    assert first.call("GET", "key") == b"value"

    late.start()
    wait_ready([late])
    assert late.call("GET", "key") == b"value"
    assert {node["id"] for node in status(late)["nodes"]} == set(map(identity, nodes))


def test_an_empty_majority_creates_no_second_cluster(peers):
    first, second, third = nodes = peers(3, 3)
    for node in nodes:
        node.start()
    wait_ready(nodes)
    assert first.call("SET", "key", "value") == "OK"
    third.kill()
    for node in (first, second):
        wipe(node)
    first.start()
    second.start()
    wait_for(first, f"{HOST}:{third.settings['cluster-port']}")
    third.start()
    wait_for(first, "has not admitted this node")
    for node in (first, second):
        assert status(node)["cluster"] is None
        with pytest.raises(ReplyError, match="CLUSTERDOWN"):
            node.call("GET", "key")


def test_a_wiped_seed_creates_no_second_cluster(peers):
    seed, second, _ = nodes = peers(3, 1)
    for node in nodes:
        node.start()
    wait_ready(nodes)
    wait_until("three voters", lambda: (now := status(second))["healthy"] and len(now["nodes"]) == 3)
    wipe(seed)
    wait_for(seed.start(), "an existing cluster has a member at this address")
    assert not (seed.directory / "cluster-id").exists()


@pytest.mark.root
@pytest.mark.parametrize(("addresses", "cause"), [(2, "addresses of several nodes"), (1, "has only the name")])
def test_one_name_for_all_nodes_creates_nothing(peers, tmp_path, addresses, cause):
    hosts, resolver = tmp_path / "hosts", tmp_path / "host.conf"
    hosts.write_text("".join(f"127.0.0.{number + 1} nodes\n" for number in range(addresses)))
    resolver.write_text("multi on\n")
    [node] = peers(1, 1)
    node.settings["cluster-peers"] = "nodes"
    private_hosts = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts]
    node.prefix = [*private_hosts, "env", f"RESOLV_HOST_CONF={resolver}"]
    wait_for(node.start(), cause)
    assert not (node.directory / "cluster-id").exists()


def test_nodes_find_each_other_at_rotated_addresses(cluster):
    nodes = cluster(nodes=4, shards=2).nodes
    nodes[0].call("SET", "key", 1)
    directories = [node.directory for node in nodes]
    for node in nodes:
        node.stop()
    for node, directory in zip(nodes, directories[1:] + directories[:1], strict=True):
        node.directory = directory
        node.launch()
    for node in nodes:
        wait_until("the cluster is healthy", lambda node=node: status(node)["healthy"])
        assert node.call("GET", "key") == b"1"


def test_different_lists_create_nothing(peers):
    first, second = peers(2, 2)
    second.settings["cluster-peers"] = ",".join(reversed(first.settings["cluster-peers"].split(",")))
    for node in (first, second):
        node.start()
    for node in (first, second):
        wait_for(node, "has a different cluster-peers")


def test_an_unauthenticated_bus_is_no_way_around_a_password(peers):
    (node,) = peers(1, 1, users="user app on >sesame")
    node.launch()
    wait_for(node, "needs cluster-secret or tls-cluster")


@pytest.mark.root
def test_a_node_that_restarts_on_a_full_disk_says_so(peers, small_disk):
    disk = small_disk(32)
    (node,) = peers(1, 1, dir=disk / "data")
    wait_ready([node.start()])
    node.kill()
    with pytest.raises(OSError, match="No space"):
        (disk / "ballast").write_bytes(bytes(32 << 20))
    node.start()
    wait_for(node, "disk is full")
    (disk / "ballast").unlink()
    wait_ready([node])


@pytest.mark.parametrize("victim", range(3))
@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_crash_during_creation_is_completed(peers, victim, loses_disk):
    nodes = peers(3, 3)
    for node in reversed(nodes):
        node.start()
    with nodes[victim].client() as client:
        wait = (client.call("CLUSTER", "DESCRIBE") for _ in range(1_000_000))
        assert any(fields[fields.index(b"cluster") + 1].strip(b"0") for fields in wait)
    wipe(nodes[victim]) if loses_disk else nodes[victim].kill()
    nodes[victim].start()
    for node in nodes:
        wait_until("it is ready", lambda node=node: readiness(node) == "ok", 120)
    assert len({status(node)["cluster"] for node in nodes}) == 1
    wait_until("the cluster is healthy", lambda: status(nodes[0])["healthy"])


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (["--cluster-peers", "a,b"], "needs 'cluster-enabled yes'"),
        (["--cluster-enabled", "yes", "--cluster-peers", "a:b"], "'a:b' is not an address"),
        (["--requirepass-file", "absent"], "No such file"),
        (["--requirepass-file", os.devnull], "must hold one line"),
    ],
)
def test_bad_settings_are_named(tmp_path, flags, words):
    done = subprocess.run([kvorum_binary(), "server", "--check", *flags], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert words in done.stderr


def test_the_password_comes_from_a_file_and_stays_there(server, tmp_path):
    password, config = tmp_path / "password", tmp_path / "kvorum.toml"
    password.write_bytes(b"\xef\xbb\xbfopen sesame\r\n")
    config.write_text("timeout = 0\n")
    node = server({"config": config, "requirepass-file": password}, start=False)
    node.launch()
    with wait_until("it listens", node.client) as client:
        wait_until("the password is accepted", lambda: client.call("AUTH", "open sesame"))
        wait_until("the file is rewritten", lambda: client.call("CONFIG", "REWRITE"))
    with pytest.raises(ReplyError, match="NOAUTH"):
        node.call("GET", "key")
    assert "sesame" not in config.read_text()


def test_a_byte_order_mark_is_no_part_of_the_cluster_secret(cluster, tmp_path):
    made = cluster(nodes=2, replicas=2, start=False)
    for node, mark in zip(made.nodes, ["\ufeff", ""], strict=True):
        (file := tmp_path / f"secret-{len(mark)}").write_text(f"{mark}known-to-every-node\r\n")
        node.settings["cluster-secret-file"] = file
    made.start().wait_healthy()
    first, second = made.nodes
    first.call("SET", "key", "value")
    assert second.call("GET", "key") == b"value"


@pytest.mark.root
@pytest.mark.parametrize(
    ("limit", "settings", "expected"),
    [
        (200_000_000, {}, [140_000_000, 20_000_000]),
        (200_000_000, {"maxmemory": 0, "lsm-block-cache-bytes": 1 << 30}, [0, 1 << 30]),
        (200_000_000, {"container-memory-percent": 0}, [0, 256 << 20]),
        (2**63 - 4096, {}, [0, 256 << 20]),
    ],
)
def test_the_image_fits_its_memory_limit(server, tmp_path, limit, settings, expected):
    """The server sees a directory of the test in place of the control groups, in a mount namespace of its own."""
    groups = tmp_path / "groups"
    (groups / "memory").mkdir(parents=True)
    for name in ("memory.max", "memory/memory.limit_in_bytes"):
        (groups / name).write_text(f"{limit}\n")
    prefix = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /sys/fs/cgroup && exec "$@"', str(groups)]
    if subprocess.run([*prefix, "true"], check=False).returncode != 0:
        pytest.skip("cannot create a mount namespace")
    node = server({"defaults": ROOT / "configs/container.toml", "bind": HOST, **settings}, prefix=prefix)
    assert [int(node.call("CONFIG", "GET", name)[1]) for name in ("maxmemory", "lsm-block-cache-bytes")] == expected


def test_the_image_is_built_from_all_embedded_files():
    copied = re.findall(r"^COPY (\w+) \./\1$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    assert "src" in copied
    assert all(f"!{folder}" in (ROOT / ".dockerignore").read_text().split() for folder in copied)
    for source in (ROOT / "src").rglob("*.rs"):
        code = "" if "tests" in str(source.relative_to(ROOT)) else source.read_text().partition("#[cfg(test)]\nmod tests")[0]
        for name in re.findall(r'include_(?:str|bytes)!\(\s*"([^"]+)"', code):
            assert (source.parent / name).resolve().relative_to(ROOT).parts[0] in copied, f"{source} embeds {name}"
