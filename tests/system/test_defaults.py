"""Each documented way to start kvorum has the safe durability, read policy and access, unless it names another."""

import re
import shlex
from typing import NamedTuple

import pytest
from harness import ROOT, ReplyError, free_port, info, kvorum_binary, wait_until
from programs import run_program
from test_configuration import Configured

PASSWORD = "a password for the table"
CONFIGS = ROOT / "configs"
SECRET = ["--cluster-secret", "a-secret-of-sixteen-characters"]


class InForce(NamedTuple):
    log: str = "always"
    keeps_writes: bool = True
    read_policy: str = "read-index"
    # Who is served without a password: clients on this machine, all of them, or none.
    open_to: str = "local"


def command_of(path, pattern):
    """The arguments after `kvorum server` in one of the project's files."""
    line = re.search(pattern, (ROOT / path).read_text(), re.MULTILINE)[1]
    return shlex.split(line.replace("/etc/kvorum/container.toml", str(CONFIGS / "container.toml")))


IMAGE = command_of("configs/image/redis-server", r'^exec kvorum server (.*) "\$@"')
DROP_IN = command_of("configs/package/redis-server.conf", r"kvorum server /etc/redis/(.*)")
# The arguments, the text of redis.conf, and what must be in force.
WAYS = {
    "no arguments": ([], "", InForce()),
    "make run": (["--config", ROOT / command_of("Makefile", r"server --config (\S+) --port")[0]], "", InForce()),
    "engines.toml": (["--config", CONFIGS / "engines.toml"], "", InForce()),
    "cache.toml": (["--config", CONFIGS / "cache.toml"], "", InForce("memory", False)),
    "appendonly no": (["--appendonly", "no"], "", InForce()),
    "cache by flags": (["--appendonly", "no", "--save", ""], "", InForce("memory", False)),
    "redis.conf of comments": (["redis.conf"], "# nothing", InForce()),
    "redis.conf with appendonly": (["redis.conf"], "appendonly yes", InForce()),
    "redis.conf with everysec": (["redis.conf"], "appendonly no\r\nAPPENDFSYNC everysec", InForce("everysec")),
    "redis.conf with no": (["redis.conf"], "appendfsync no", InForce("no")),
    "redis.conf with a password": (["redis.conf"], f'requirepass "{PASSWORD}"', InForce(open_to="none")),
    "include": (["--include", "redis.conf"], "appendonly no", InForce()),
    "systemd drop-in": (DROP_IN, "timeout 0", InForce()),
    "image": (IMAGE, "", InForce()),
    "image with a password": (["env", f"KVORUM_PASSWORD={PASSWORD}", *IMAGE], "", InForce(open_to="none")),
    "image with the opt-out": ([*IMAGE, "--protected-mode", "no"], "", InForce(open_to="all")),
    "image with appendonly no": ([*IMAGE, "--appendonly", "no"], "", InForce()),
    "cluster by flags": (["--cluster-enabled", "yes"], "", InForce()),
    "cluster with lease": (["--cluster-enabled", "yes", "--read-policy", "lease"], "", InForce(read_policy="lease")),
    "cluster with a password": (["--cluster-enabled", "yes", "--requirepass", PASSWORD, *SECRET], "", InForce(open_to="none")),
    "cluster by redis.conf": (["redis.conf"], "cluster-enabled yes", InForce()),
    **{path.name: (["--config", path], "", InForce()) for path in sorted(CONFIGS.glob("cluster/*.toml"))},
}


class Started(Configured):
    environment = ()

    def command(self):
        return [*self.environment, *super().command()]

    def logged_in(self):
        client = self.client()
        client.pipeline([("AUTH", PASSWORD)])
        return client

    def ask(self, *command):
        with self.logged_in() as client:
            return client.call(*command)

    def setting(self, name):
        return self.ask("CONFIG", "GET", name)[1].decode()


def open_to(node):
    with node.client() as client:
        if isinstance(client.pipeline([("DBSIZE",)])[0], ReplyError):
            return "none"
    return "local" if node.setting("protected-mode") == "yes" else "all"


@pytest.mark.parametrize("way", WAYS)
def test_what_is_in_force(tmp_path, servers, way):
    arguments, text, expected = WAYS[way]
    servers.append(node := Started("kvorum", tmp_path))
    (tmp_path / "redis.conf").write_text(text + "\n")
    if arguments[:1] == ["env"]:
        node.environment, arguments = arguments[:2], arguments[2:]
    node.arguments = [*arguments, "--dir", tmp_path / "data", "--cluster-port", free_port()]
    node.launch()
    if wait_until("the start", lambda: node.setting("cluster-enabled")) == "yes":
        create = ["cluster", "create", "--nodes", node.address, "--replicas", 1]
        login = {"KVORUM_PASSWORD": PASSWORD} if expected.open_to == "none" else {}
        run_program(kvorum_binary(), *create, environment=login)
    wait_until("a write", lambda: node.ask("SET", "key", 1))
    with node.logged_in() as client:
        log = info(client)["raft_log_policy"]
    read_policy, access = node.setting("read-policy"), open_to(node)
    node.kill()
    node.launch()
    (found,) = wait_until("the restart", lambda: node.ask("MGET", "key"))
    assert InForce(log, found == b"1", read_policy, access) == expected


def test_the_compose_file_and_the_chart_weaken_no_default():
    files = [CONFIGS / "compose/compose.yaml", *CONFIGS.glob("helm/kvorum/**/*.yaml"), *CONFIGS.glob("helm/kvorum/**/*.tpl")]
    for path in files:
        lines = [line for line in path.read_text().splitlines() if not line.lstrip().startswith("#")]
        assert not [line for line in lines if re.search("appendfsync|appendonly|read-policy|protected-mode", line)], path
