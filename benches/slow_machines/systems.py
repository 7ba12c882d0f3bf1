"""Three nodes of kvorum or etcd behind one interface, with default settings."""

import base64
import http.client
import json
import re
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Self

from cluster import grpc
from harness import HOST, Cluster, Disconnected, ReplyError, Server, free_port, wait_until
from network import Network, make  # type: ignore[import-not-found]
from peers import etcd_program
from traffic import Caller, RespCaller

TRANSFER = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"


class System(ExitStack):
    """The nodes run within a `with` block, and accept conditions."""

    nodes: list[Server]

    def start(self) -> None:
        raise NotImplementedError

    def leader_first(self) -> list[Server]:
        """The nodes, beginning with the leader of the first shard."""
        raise NotImplementedError

    def terms(self) -> int:
        """The sum of the terms of all shards."""
        raise NotImplementedError

    def problems(self, node: Server) -> set[str]:
        """What a node's own health report names."""
        raise NotImplementedError

    def caller(self, number: int) -> Caller:
        """A client for the test of overload."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        for node in self.nodes:
            self.callback(node.kill)
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self


class Kvorum(System):
    def __init__(self, directory: Path, shards: int, engine: str) -> None:
        super().__init__()
        # The balancer's transfers would count as elections.
        self.cluster = Cluster(directory, 3, shards, 3, {"cluster-balance": "off"}, engine).impose()
        self.nodes = self.cluster.nodes

    def start(self) -> None:
        make(self.cluster, self.enter_context(closing(Network(self.nodes))))
        self.cluster.wait_leaders_at_home()

    def status(self, node: Server) -> Any:
        return json.loads(node.call("CLUSTER", "STATUS", "JSON"))

    def leader_first(self) -> list[Server]:
        leader = self.status(self.nodes[0])["shards"][0]["leader"]
        return sorted(self.nodes, key=lambda node: node.call("CLUSTER", "MYID").decode() != leader)

    def terms(self) -> int:
        return sum(shard["term"] or 0 for shard in self.status(self.nodes[0])["shards"])

    def problems(self, node: Server) -> set[str]:
        listed = self.status(node)["problem_list"]
        advice = {"advice to recover" for it in listed if "cluster recover" in it["next_step"]}
        return ({it["code"] for it in listed} | advice) - {"disk-low"}

    def caller(self, number: int) -> Caller:
        return RespCaller(self.nodes[number % 3], ("EVAL", TRANSFER, 2, f"from:{number}", f"to:{number}"))


class EtcdClient:
    """Sends SET to etcd's JSON gateway."""

    def __init__(self, port: int, timeout_s: float) -> None:
        self.connection = http.client.HTTPConnection(HOST, port, timeout=timeout_s)

    def close(self) -> None:
        self.connection.close()

    def request(self, path: str, body: dict[str, str] | None = None) -> Any:
        try:
            self.connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body))
            return json.loads(self.connection.getresponse().read())
        except http.client.HTTPException as error:
            raise Disconnected(repr(error)) from error

    def call(self, command: str, key: str, value: bytes) -> None:
        assert command == "SET"
        body = {"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode()}
        if "header" not in (reply := self.request("/v3/kv/put", body)):
            raise ReplyError(reply.get("message"))


class EtcdMember(Server):
    def __init__(self, directory: Path) -> None:
        super().__init__("kvorum", directory, {"cluster-port": free_port()})
        self.peers = ""

    @property
    def peer_url(self) -> str:
        return f"http://{HOST}:{self.settings['cluster-announce-bus-port']}"

    def command(self) -> list[str]:
        flags = {
            "name": self.directory.name,
            "data-dir": self.directory / "data",
            "initial-cluster": self.peers,
            "listen-client-urls": f"http://{self.address}",
            "advertise-client-urls": f"http://{self.address}",
            "listen-peer-urls": f"http://{HOST}:{self.settings['cluster-port']}",
            "initial-advertise-peer-urls": self.peer_url,
        }
        return [str(etcd_program("etcd")), *(f"--{name}={value}" for name, value in flags.items())]

    def client(self, timeout_s: float = 30.0) -> Any:
        return EtcdClient(self.port, timeout_s)

    def call(self, *args: Any, timeout_s: float = 30.0) -> None:
        with closing(self.client(timeout_s)) as client:
            client.call(*args)

    def request(self, path: str, body: dict[str, str] | None = None) -> Any:
        with closing(self.client()) as client:
            return client.request(path, body)


class EtcdNetwork(Network):
    def index_of_dialler(self, sent: bytes) -> int | None:
        """Raft's requests name their sender's URL; probes do not."""
        if b"\r\n\r\n" not in sent:
            return None
        named = re.search(rb"(?i)x-peerurls: http://[\d.]+:(\d+)", sent)
        return [self.port(index) for index in range(len(self.nodes))].index(int(named[1])) if named else -1


class EtcdCaller:
    """Puts one key over gRPC."""

    def __init__(self, node: Server, key: bytes) -> None:
        self.connection, self.key = grpc.Connection((HOST, node.port)), key
        self.socket = self.connection.socket

    def ask(self) -> None:
        self.connection.put(self.key, b"1")

    def outcome(self) -> str | None:
        try:
            has_succeeded = self.connection.take()
        except SystemExit as closed:
            raise ConnectionResetError(str(closed)) from None
        return None if has_succeeded is None else "" if has_succeeded else "a put failed"


class Etcd(System):
    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.members = [EtcdMember(directory / f"member-{number}").impose() for number in range(3)]
        self.nodes = list(self.members)

    def start(self) -> None:
        self.enter_context(closing(EtcdNetwork(self.nodes)))
        for member in self.members:
            member.peers = ",".join(f"{it.directory.name}={it.peer_url}" for it in self.members)
            member.launch()
        wait_until("etcd serves", lambda: [member.call("SET", "ready", b"1") for member in self.members])

    def leader_first(self) -> list[Server]:
        def is_follower(member: EtcdMember) -> bool:
            status = member.request("/v3/maintenance/status", {})
            return bool(status.get("leader") != status["header"]["member_id"])

        return list(sorted(self.members, key=is_follower))

    def terms(self) -> int:
        return int(self.members[0].request("/v3/maintenance/status", {})["raftTerm"])

    def problems(self, node: Server) -> set[str]:
        health = self.members[self.nodes.index(node)].request("/health")
        return set() if health["health"] == "true" else {"unhealthy"}

    def caller(self, number: int) -> Caller:
        return EtcdCaller(self.nodes[number % 3], b"key:%d" % number)
