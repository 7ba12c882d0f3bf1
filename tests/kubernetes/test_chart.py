"""The Helm chart against a real control plane, with its pods as processes."""

import json
import ssl
import subprocess
import threading
from contextlib import closing, contextmanager

import pytest
from control_plane import NAMESPACE, ApiError
from harness import ROOT, Client, Disconnected, ReplyError, wait_until
from kubelet import Kubelet

pytestmark = pytest.mark.slow

CHART = ROOT / "configs/helm/kvorum"
# Helm takes this tag for a number.
IMAGE = ["--set=image.repository=kvorum", "--set=image.tag=20260101"]
ARCHIVE = "file:///archive"
BACKUPS = [
    f"--set=backup.url={ARCHIVE}",
    "--set=extraVolumes[0].name=archive,extraVolumes[0].persistentVolumeClaim.claimName=archive",
    "--set=extraVolumeMounts[0].name=archive,extraVolumeMounts[0].mountPath=/archive",
]
PATIENCE_S = 240


class Release:
    def __init__(self, api, kubelet, *values, secure=lambda plain: plain):
        self.api, self.kubelet, self.secure = api, kubelet, secure
        shared = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        api.call("POST", "persistentvolumeclaims", {"metadata": {"name": "archive"}, "spec": shared})
        api.helm("install", "kvorum", CHART, *IMAGE, *BACKUPS, "--set=shards=3", *values)
        self.secrets = kubelet.data("secrets", "kvorum")
        self.acknowledged = []

    def upgrade(self, *values, succeeds=True):
        return self.api.helm("upgrade", "kvorum", CHART, "--reuse-values", *values, succeeds=succeeds)

    def client(self, pod):
        client = Client(6379, host=pod.ip)
        client.socket = self.secure(client.socket)
        client.call("AUTH", self.secrets["password"])
        return client

    def call(self, *args):
        with self.client(self.kubelet.ready["kvorum-0"]) as client:
            return client.call(*args)

    def wait(self, nodes, replaced=()):
        """Waits for so many ready pods, none at one of the `replaced` addresses, and returns the settled cluster's status."""

        def look():
            assert self.kubelet.failure is None
            ready = self.kubelet.ready
            if len(ready) != nodes or any(pod.ip in replaced for pod in ready.values()):
                return None
            with self.client(ready["kvorum-0"]) as client:
                status = json.loads(client.call("CLUSTER", "STATUS", "JSON"))
            return status["healthy"] and status["settled"] and len(status["nodes"]) == nodes and status

        return wait_until(f"{nodes} pods are a healthy cluster", look, PATIENCE_S)

    def addresses(self):
        return {pod.ip for pod in self.kubelet.ready.values()}

    @contextmanager
    def writing(self):
        """Writes through the ready pods meanwhile, and then looks for every write that was ever acknowledged."""
        is_done, before = threading.Event(), len(self.acknowledged)

        def write():
            while not is_done.wait(0.1):
                for pod in self.kubelet.ready.values():
                    key = f"key:{len(self.acknowledged)}"
                    try:
                        with self.client(pod) as client:
                            client.call("SET", key, key)
                        self.acknowledged.append(key)
                    except (OSError, Disconnected, ReplyError):
                        pass

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
            wait_until("a write is acknowledged", lambda: len(self.acknowledged) > before)
        finally:
            is_done.set()
            thread.join()
        self.check_writes()

    def check_writes(self):
        assert self.call("MGET", *self.acknowledged) == [key.encode() for key in self.acknowledged]


@pytest.mark.timeout(1800)
def test_the_life_of_a_release(api, host, summary):
    with closing(Kubelet(api, host)) as kubelet:
        release = Release(api, kubelet)
        with release.writing():
            created = release.wait(3)
        pods = api.call("GET", "pods")["items"]
        assert {node["zone"] for node in created["nodes"]} == {"machine-0", "zone-1", "zone-2"}
        assert int(release.call("CONFIG", "GET", "maxmemory")[1]) == (2 << 30) // 100 * 70
        assert kubelet.probe(pods[0]["spec"]["containers"][0], "livenessProbe", kubelet.ready["kvorum-0"])
        assert kubelet.ready["kvorum-1"].execute("kvorum", "cluster", "status", "--node", "127.0.0.1:6379").returncode == 0

        # A rolling update takes one pod at a time, and keeps the secrets.
        before, kubelet.fewest_ready = release.addresses(), 3
        with release.writing():
            release.upgrade("--set=config=maxclients = 500")
            release.wait(3, replaced=before)
        assert kubelet.fewest_ready == 2
        assert release.call("CONFIG", "GET", "maxclients")[1] == b"500"
        assert api.call("GET", "pods/kvorum-0")["spec"]["containers"][0]["image"] == "kvorum:20260101"
        assert kubelet.data("secrets", "kvorum") == release.secrets

        # All pods crash, and come back at new addresses.
        before = release.addresses()
        with release.writing():
            for pod in list(kubelet.ready.values()):
                pod.kill()
            release.wait(3, replaced=before)

        # The disruption budget allows one eviction at a time.
        def evict(name):
            return api.call("POST", f"pods/{name}/eviction", {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})

        before = {kubelet.ready["kvorum-1"].ip}
        wait_until("a pod is evicted", lambda: evict("kvorum-1"))
        with pytest.raises(ApiError, match="disruption budget"):
            evict("kvorum-2")
        release.wait(3, replaced=before)

        # The first pod loses its volume.
        before = {kubelet.ready["kvorum-0"].ip}
        with release.writing():
            api.call("DELETE", "persistentvolumeclaims/data-kvorum-0")
            api.call("DELETE", "pods/kvorum-0")
            repaired = release.wait(3, replaced=before)
        assert len({node["id"] for node in repaired["nodes"]} - {node["id"] for node in created["nodes"]}) == 1

        # Scaling restarts no pod that stays.
        before = release.addresses()
        with release.writing():
            release.upgrade("--set=nodes=5")
            grown = release.wait(5)
        assert len({replica["node"] for shard in grown["shards"] for replica in shard["replicas"]}) == 5
        with release.writing():
            release.upgrade("--set=nodes=3")
            shrunk = release.wait(3)
        assert release.addresses() == before
        assert [len(shard["replicas"]) for shard in shrunk["shards"]] == [3, 3, 3]

        # Fewer pods than replicas are refused before any pod is deleted.
        release.upgrade("--set=nodes=2", succeeds=False)
        assert "3 replicas of each shard need 3 nodes" in "".join(log.read_text() for log in host.directory.glob("*scale-down*.log"))
        assert api.call("GET", "statefulsets/kvorum", api="/apis/apps/v1")["spec"]["replicas"] == 3

        # A removed pod returns with a new volume.
        api.call("DELETE", "persistentvolumeclaims/data-kvorum-3")
        with release.writing():
            release.upgrade("--set=nodes=4")
            assert release.wait(4)["cluster"] == created["cluster"]

        # A flush is undone from inside a pod.
        def run(*args):
            done = kubelet.ready["kvorum-0"].execute("kvorum", *args, "--node", "127.0.0.1:6379")
            assert done.returncode == 0, done.stdout + done.stderr

        run("backup", "mark", "whole")
        release.call("FLUSHALL")
        run("restore", ARCHIVE, "--mark", "whole")
        release.check_writes()

        api.helm("uninstall", "kvorum")
        assert kubelet.data("secrets", "kvorum") == release.secrets
        summary.append(f"the chart kept all {len(release.acknowledged)} acknowledged writes")


def test_options_and_bad_values(api, host):
    api.helm("lint", "--strict", CHART, *IMAGE)
    assert "set image.repository" in api.helm("template", CHART, succeeds=False)
    for value, words in [("nodes=0", "nodes"), ("replicas=5", "replicas"), ("backup.url=s3://bucket", "need either")]:
        assert words in api.helm("template", CHART, *IMAGE, f"--set={value}", succeeds=False)

    # The operator's own definitions are not at hand, so these accept any content.
    group, schema = "monitoring.coreos.com", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    for kind in ("ServiceMonitor", "PrometheusRule"):
        plural, version = f"{kind.lower()}s", {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
        api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": f"{plural}.{group}"}, "spec": spec})
        wait_until(f"{kind} is served", lambda plural=plural: api.call("GET", plural, api=f"/apis/{group}/v1"))
    values = {
        "auth": {"existingSecret": "own"},
        "placement": {"machines": "preferred", "zones": "required"},
        "monitoring": {"serviceMonitor": True, "rules": True, "labels": {"team": "a"}},
        "backup": {"url": "s3://bucket/prefix", "s3": {"endpoint": "http://127.0.0.1:1", "region": "r", "existingSecret": "s3"}},
        "config": 'backup-retention = 86400\nloglevel = "notice"\n',
        "podLabels": {"team": "a"},
        "extraEnv": [{"name": "EXTRA", "value": "1"}],
        "tolerations": [{"operator": "Exists"}],
        "nodes": 1,
    }
    (host.directory / "values.json").write_text(json.dumps(values))
    own = {"password": "sesame\n", "cluster-secret": "0123456789abcdef"}
    for name, data in {"own": own, "s3": {"access-key-id": "id", "secret-access-key": "key"}}.items():
        api.call("POST", "secrets", {"metadata": {"name": name}, "stringData": data})
    with closing(Kubelet(api, host)) as kubelet:
        release = "a-release-with-the-longest-name-that-helm-will-accept"
        api.helm("install", release, CHART, *IMAGE, f"--values={host.directory}/values.json")
        (pod,) = wait_until("the pod is ready", lambda: kubelet.ready, PATIENCE_S).values()
        with Client(6379, host=pod.ip) as client:
            client.call("AUTH", "sesame")
            assert client.call("CONFIG", "GET", "backup-url")[1] == b"s3://bucket/prefix"
        api.helm("upgrade", release, CHART, "--reuse-values")
        assert "no member has to leave" in "".join(log.read_text() for log in host.directory.glob("*-scale*.log"))
    (rules,) = api.call("GET", "prometheusrules", api=f"/apis/{group}/v1")["items"]
    assert rules["metadata"]["namespace"] == NAMESPACE
    alerts = [rule for it in rules["spec"]["groups"] for rule in it["rules"]]
    assert len(alerts) == (ROOT / "configs/monitoring/alerts.yml").read_text().count("- alert:")
    (monitor,) = api.call("GET", "servicemonitors", api=f"/apis/{group}/v1")["items"]
    selector = ",".join(f"{key}={value}" for key, value in monitor["spec"]["selector"]["matchLabels"].items())
    (service,) = api.call("GET", f"services?labelSelector={selector}")["items"]
    assert service["metadata"]["labels"][monitor["spec"]["jobLabel"]] == "kvorum"
    assert monitor["spec"]["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]


@pytest.mark.timeout(900)
def test_tls_and_encrypted_backups(api, host, tmp_path):
    service = f"kvorum.{NAMESPACE}.svc.cluster.local"
    request = f"openssl req -x509 -nodes -newkey ed25519 -keyout key -out crt -subj /CN=kvorum -addext subjectAltName=DNS:{service}"
    subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True, timeout=60)
    certificate, key = (tmp_path / "crt").read_text(), (tmp_path / "key").read_text()
    for name, data in {"tls": {"tls.crt": certificate, "ca.crt": certificate, "tls.key": key}, "keys": {"keys": "a" * 64}}.items():
        api.call("POST", "secrets", {"metadata": {"name": name}, "stringData": data})
    context = ssl.create_default_context(cadata=certificate)
    context.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    values = "--set=enabled=true,nodes=4,tls.existingSecret=tls,tls.authClients=true,backup.encryption.existingSecret=keys"
    with closing(Kubelet(api, host)) as kubelet:
        release = Release(api, kubelet, values, secure=lambda plain: context.wrap_socket(plain, server_hostname=service))
        with release.writing():
            release.wait(4)
            release.upgrade("--set=nodes=3")
            release.wait(3)
        wait_until("backups work", lambda: release.wait(3)["backup"]["state"] == "ok")
        assert release.wait(3)["backup"]["needed_key_ids"]
