"""The chart on a real kubelet, installed by Helm and as rendered manifests."""

import base64
import json
import ssl
import subprocess
import time

import images
import kubernetes
import pytest
from harness import ROOT, Client, wait_until
from writer import Writer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]

CHART = ROOT / "configs/helm/kvorum"
# Helm takes this tag for a number.
IMAGE = "--set=image.repository={},image.tag={}".format(*images.IMAGE.split(":"))
SMALL = "--set=placement.machines=preferred,resources.requests.cpu=10m,resources.requests.memory=100Mi"
BAD_CONFIG = "--set-string=config=maxmemory-policy allkeys-lru"
SECRETS = {"password": "sesame", "cluster-secret": "0123456789abcdef"}
LAST_RELEASE = "0d8e9393"
PATIENCE_S = 300


@pytest.fixture(scope="session")
def cluster(prepared_lab):
    images.make_pause(prepared_lab)
    kubernetes.start(prepared_lab)
    return prepared_lab


class Release(Writer):
    """Its clients connect to the Service."""

    def __init__(self, lab, namespace):
        super().__init__(self.log_in)
        self.lab, self.namespace, self.name = lab, namespace, "kvorum"
        self.password, self.service, self.secure = SECRETS["password"], None, lambda plain: plain
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        kubernetes.create(lab, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": labels}})

    def line(self, program, *args):
        return [program, f"--namespace={self.namespace}", *args]

    def helm(self, *args):
        return self.lab.run(*self.line("helm", *args))

    def refused(self, *values):
        before = self.pods()
        output = self.lab.fails(*self.line("helm", "upgrade", "kvorum", CHART, "--reuse-values", *values))
        assert {name: pod["metadata"].get("deletionTimestamp") or pod["metadata"]["uid"] for name, pod in self.pods().items()} == uids(before)
        return output

    def upgrade(self, *values):
        self.helm("upgrade", "kvorum", CHART, "--reuse-values", *values)

    def apply(self, *values):
        manifests = self.helm("template", "kvorum", CHART, IMAGE, SMALL, "--set=auth.existingSecret=own,shards=5", *values)
        self.lab.run(*self.line("kubectl", "apply", "--filename=-"), text=manifests)

    def kubectl(self, *args):
        return self.lab.run(*self.line("kubectl", *args))

    def get(self, *args):
        return json.loads(self.kubectl("get", "--output=json", *args))

    def create_secret(self, name, data):
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}
        kubernetes.create(self.lab, secret, namespace=self.namespace)

    def secret(self):
        return {key: base64.b64decode(value).decode() for key, value in self.get("secret/kvorum")["data"].items()}

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in self.get("pods", "--selector=app.kubernetes.io/component=node")["items"]}

    def log_in(self):
        self.service = self.service or self.get(f"service/{self.name}")["spec"]["clusterIP"]
        client = Client(6379, timeout_s=10, host=self.service)
        client.socket = self.secure(client.socket)
        client.call("AUTH", self.password)
        return client

    def status(self):
        return json.loads(self.call("CLUSTER", "STATUS", "JSON"))

    def wait(self, nodes, replaced=()):
        """Waits for so many ready pods, none of them among the `replaced`, and returns the settled cluster's status."""

        def look():
            time.sleep(1)
            pods = self.pods()
            if len(pods) != nodes or not all(map(is_ready, pods.values())) or set(uids(pods).values()) & set(replaced):
                return None
            status = self.status()
            return status["healthy"] and status["settled"] and len(status["nodes"]) == nodes and status

        return wait_until(f"{nodes} pods are a healthy cluster", look, PATIENCE_S)

    def signal(self, pod, name):
        self.kubectl("exec", pod, "--", "bash", "-c", f"kill -{name} $(</proc/1/task/1/children)")

    def wait_held(self, pod):
        wait_until(f"{pod} refuses to stop", lambda: time.sleep(1) or "no replica to spare" in self.kubectl("logs", pod), PATIENCE_S)


def uids(pods):
    return {name: pod["metadata"]["uid"] for name, pod in pods.items()}


def is_ready(pod):
    containers = pod["status"].get("containerStatuses", [])
    return containers and all(it["ready"] for it in containers) and "deletionTimestamp" not in pod["metadata"]


@pytest.fixture
def release(cluster, request, summary):
    made = Release(cluster, request.node.name.replace("_", "-")[:40].strip("-"))
    with cluster.entered():
        yield made
    if made.acknowledged:
        summary.append(f"{request.node.name}: the chart kept all {len(made.acknowledged)} acknowledged writes")
    # No pod may wait for a replacement that cannot come.
    cluster.run("kubectl", "delete", "namespace", made.namespace, f"--timeout={PATIENCE_S}s")


def test_the_life_of_a_helm_release(release):
    release.helm("install", "kvorum", CHART, IMAGE, SMALL, "--set=shards=3", "--wait")
    release.password = release.secret()["password"]
    created = release.wait(3)
    assert int(release.call("CONFIG", "GET", "maxmemory")[1]) == (2 << 30) // 100 * 70
    assert "do not reboot any machine" in release.kubectl("exec", "kvorum-0", "--", "kvorum", "cluster", "status")

    with release.writing():
        assert "kvorum.toml:1" in release.refused(BAD_CONFIG)
        assert "3 replicas of each shard need 3 nodes" in release.refused("--set=nodes=2")
        assert "cannot be renamed" in release.refused("--set=fullnameOverride=other")
        release.upgrade("--set=persistence.size=11Gi")
        assert [it["spec"]["resources"]["requests"]["storage"] for it in release.get("pvc")["items"]] == ["11Gi"] * 3
        assert "cannot get the size" in release.refused("--set=persistence.size=1Gi")

    # The password changes with an update, and a rollback to the first revision does not bring the old one back.
    with release.writing():
        before = uids(release.pods()).values()
        release.kubectl("patch", "secret/kvorum", '--patch={"stringData": {"password": "changed"}}')
        release.upgrade("--set=config=maxclients = 500")
        release.password = "changed"
        release.wait(3, before)
        assert release.call("CONFIG", "GET", "maxclients")[1] == b"500"
        before = uids(release.pods()).values()
        release.helm("rollback", "kvorum", 1)
        release.wait(3, before)
    assert release.secret()["password"] == "changed"

    # Scaling restarts no pod that stays, and a rollback reuses the removed pod's volume.
    with release.writing():
        before = uids(release.pods())
        release.upgrade("--set=nodes=4")
        release.wait(4)
        release.upgrade("--set=nodes=3")
        release.wait(3)
        release.helm("rollback", "kvorum")
        assert release.wait(4)["cluster"] == created["cluster"]
        assert before.items() < uids(release.pods()).items()

    with release.writing():
        release.kubectl("delete", "pvc/data-kvorum-0", "pod/kvorum-0", "--wait=false")
        release.wait(4, [before["kvorum-0"]])

    release.helm("uninstall", "kvorum")
    wait_until("the pods have stopped", lambda: time.sleep(1) or not release.pods(), PATIENCE_S)
    assert release.secret()["password"] == "changed"


def test_an_upgrade_from_the_last_chart(release, tmp_path):
    """The image is the present one throughout."""
    archive = subprocess.check_output(["git", "archive", LAST_RELEASE, "configs"], cwd=ROOT)
    subprocess.run(["tar", "--extract"], input=archive, cwd=tmp_path, check=True)
    release.helm("install", "kvorum", tmp_path / CHART.relative_to(ROOT), IMAGE, SMALL, "--set=config=maxclients = 500")
    release.password = release.secret()["password"]
    release.wait(3)
    with release.writing():
        before = uids(release.pods()).values()
        release.upgrade()
        release.wait(3, before)
    assert release.secret()["password"] == release.password
    assert release.call("CONFIG", "GET", "maxclients")[1] == b"500"


def test_rendered_manifests_need_no_hook(release):
    assert "set auth.existingSecret" in release.lab.fails("helm", "template", CHART, IMAGE)
    release.create_secret("own", SECRETS)
    release.apply("--set=nodes=5")
    release.wait(5)
    with release.writing():
        release.apply("--set=nodes=3")
        assert all(len(shard["replicas"]) == 3 for shard in release.wait(3)["shards"])

    # A bad value stops one pod. The others restart with their own settings.
    with release.writing():
        release.apply(BAD_CONFIG)
        restarts = lambda name: release.pods().get(name, {}).get("status", {}).get("containerStatuses", [{}])[0].get("restartCount")  # noqa: E731
        wait_until("the last pod fails to start", lambda: time.sleep(1) or restarts("kvorum-2"), PATIENCE_S)
        release.signal("kvorum-0", "KILL")
        wait_until("the first pod restarts", lambda: time.sleep(1) or restarts("kvorum-0"), PATIENCE_S)
        release.proceeds()
        release.apply()
        release.wait(3)

    # An update of a degraded cluster waits until it is whole.
    with release.writing():
        before = uids(release.pods()).values()
        release.signal("kvorum-0", "STOP")
        release.apply("--set=config=maxclients = 500")
        release.wait_held("kvorum-2")
        release.proceeds()
        release.signal("kvorum-0", "CONT")
        release.wait(3, before)

    # Pods that are deleted together take turns.
    with release.writing():
        before = uids(release.pods()).values()
        release.kubectl("delete", "pods", "--all", "--wait=false")
        wait_until("a pod waits", lambda: any("must stay" in release.lab.attempt(*release.line("kubectl", "logs", f"kvorum-{it}")).stdout for it in range(3)))
        release.wait(3, before)

    with release.writing():
        release.kubectl("scale", "statefulset/kvorum", "--replicas=0")
        wait_until("all pods have stopped", lambda: time.sleep(1) or not release.pods(), PATIENCE_S)
        release.kubectl("scale", "statefulset/kvorum", "--replicas=3")
        release.wait(3)


def test_tls_users_backups_and_other_values(release, tmp_path):
    release.name = "store"
    service = f"store.{release.namespace}.svc.cluster.local"
    request = f"openssl req -x509 -nodes -newkey ed25519 -keyout key -out crt -subj /CN=kvorum -addext subjectAltName=DNS:{service}"
    subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True, timeout=60)
    certificate = (tmp_path / "crt").read_text()
    release.create_secret("tls", {"tls.crt": certificate, "ca.crt": certificate, "tls.key": (tmp_path / "key").read_text()})
    release.create_secret("own", {**SECRETS, "password": "sesame\n", "keys": "a" * 64, "users.acl": "user shop on >shop ~* +@all\n"})
    context = ssl.create_default_context(cadata=certificate)
    context.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    release.secure = lambda plain: context.wrap_socket(plain, server_hostname=service)
    # On one machine, all pods can mount this claim.
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archive"}, "spec": claim}
    kubernetes.create(release.lab, claim, namespace=release.namespace)
    restricted = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    other = {"image": images.IMAGE, "securityContext": restricted}
    linux = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}]}]}
    values = {
        "fullnameOverride": "store",
        "commonLabels": {"team": "a"},
        "nodes": 4,
        "auth": {"existingSecret": "own", "usersSecret": "own"},
        "tls": {"existingSecret": "tls", "authClients": True},
        "backup": {"url": "file:///archive/a", "encryption": {"existingSecret": "own"}},
        "extraVolumes": [{"name": "archive", "persistentVolumeClaim": {"claimName": "archive"}}],
        "extraVolumeMounts": [{"name": "archive", "mountPath": "/archive"}],
        "networkPolicy": {"enabled": True},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": linux}},
        "initContainers": [{"name": "first", "command": ["true"], **other}],
        "livenessProbe": {"failureThreshold": 9},
        # As OpenShift would assign them.
        "user": "platform",
        "podSecurityContext": {"runAsUser": 1000680000, "fsGroup": 1000680000},
    }
    release.helm("install", "kvorum", CHART, IMAGE, SMALL, f"--values={kubernetes.write(tmp_path / 'values.json', values)}")
    release.wait(4)
    pod = release.pods()["store-0"]
    assert pod["spec"]["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"}
    assert pod["spec"]["containers"][0]["livenessProbe"]["failureThreshold"] == 9
    assert release.kubectl("exec", "store-0", "--", "id", "-u") == "1000680000"
    assert all(it["metadata"]["labels"]["team"] == "a" for it in release.get("pods,services,statefulsets,networkpolicies,pdb,roles")["items"])
    assert release.call("AUTH", "shop", "shop") == "OK"
    with release.writing():
        release.upgrade("--set=nodes=3")
        release.wait(3)
    wait_until("backups work", lambda: release.status()["backup"]["state"] == "ok")
    assert release.status()["backup"]["needed_key_ids"]

    in_pod = ["exec", "store-0", "--", "env", "KVORUM_PASSWORD=sesame", "kvorum"]
    release.kubectl(*in_pod, "backup", "mark", "whole")
    release.call("FLUSHALL")
    release.kubectl(*in_pod, "restore", "file:///archive/a", "--mark=whole", "--node=127.0.0.1:6379", "--encryption-key-file=/run/kvorum/backup/keys")
    release.check()


def test_values_that_are_only_rendered(release, tmp_path):
    lab, secret = release.lab, "--set=auth.existingSecret=own"
    lab.run("helm", "lint", "--strict", CHART, IMAGE, secret)
    assert "set image.repository" in lab.fails("helm", "template", CHART, secret)
    for value, words in [("nodes=0", "nodes"), ("nodes=2", "at least replicasPerShard"), ("replicas=5", "replicas"), ("backup.url=s3://bucket", "need either"), ("user=0", "user")]:
        assert words in lab.fails("helm", "template", CHART, IMAGE, secret, f"--set={value}")

    # The operator's own definitions are not at hand, so these accept any content.
    group, schema = "monitoring.coreos.com", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    for kind in ("ServiceMonitor", "PrometheusRule"):
        plural, version = f"{kind.lower()}s", {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
        kubernetes.create(lab, {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{plural}.{group}"}, "spec": spec})
        wait_until(f"{kind} is served", lambda plural=plural: lab.succeeds("kubectl", "get", plural))
    values = {
        "placement": {"zones": "required"},
        "monitoring": {"serviceMonitor": True, "rules": True, "labels": {"team": "a"}},
        "backup": {"url": "s3://bucket/prefix", "s3": {"endpoint": "http://127.0.0.1:1", "region": "r", "existingSecret": "s3"}},
        "extraContainers": [{"name": "sidecar", "image": images.IMAGE}],
        "tolerations": [{"operator": "Exists"}],
    }
    name = "a-release-with-the-longest-name-that-helm-will-accept"
    manifests = release.helm("template", name, CHART, IMAGE, secret, f"--values={kubernetes.write(tmp_path / 'values.json', values)}")
    accepted = lab.run(*release.line("kubectl", "apply", "--dry-run=server", "--output=json", "--filename=-"), text=manifests)
    objects = json.loads(accepted)["items"]
    by_kind = {it["kind"]: it for it in objects}
    assert [it["name"] for it in by_kind["StatefulSet"]["spec"]["template"]["spec"]["containers"]] == ["kvorum", "sidecar"]
    alerts = [rule for it in by_kind["PrometheusRule"]["spec"]["groups"] for rule in it["rules"]]
    assert len(alerts) == (ROOT / "configs/monitoring/alerts.yml").read_text().count("- alert:")
    monitor = by_kind["ServiceMonitor"]["spec"]
    (service,) = [it for it in objects if it["kind"] == "Service" and monitor["selector"]["matchLabels"].items() <= it["metadata"]["labels"].items()]
    assert service["metadata"]["labels"][monitor["jobLabel"]] == "kvorum"
    assert monitor["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]
