"""A Kubernetes of one machine in the lab: the control plane, a kubelet on containerd, kube-proxy, CoreDNS and local volumes."""

import json
import resource
import secrets

from harness import wait_until
from images import IMAGE, PAUSE
from lab import ADDRESS

PODS, SERVICES = "10.78.0.0/24", "10.79.0.0/24"
VOLUMES = 40
# The kubelet insists on these values, and would set them for the whole machine. It is shown files that have them.
KERNEL_SETTINGS = {
    "kernel/keys/root_maxbytes": 25_000_000,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}


def write(path, content):
    path.parent.mkdir(exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path


def create(lab, *objects, namespace="default"):
    lab.run("kubectl", f"--namespace={namespace}", "create", "--filename=-", text="\n".join(map(json.dumps, objects)))


def start_control_plane(lab):
    here, token = lab.directory, secrets.token_hex(16)
    authority, key = here / "certs/apiserver.crt", here / "key"
    lab.run("openssl", "genrsa", "-out", key, 2048)
    lab.start("etcd", f"--data-dir={here}/etcd", "--unsafe-no-fsync")
    lab.start(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        f"--advertise-address={ADDRESS}",
        f"--cert-dir={authority.parent}",
        f"--token-auth-file={write(here / 'tokens', f'{token},admin,1,system:masters')}",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        "--service-account-issuer=lab",
        f"--service-cluster-ip-range={SERVICES}",
        "--authorization-mode=RBAC",
        "--kubelet-preferred-address-types=InternalIP",
    )
    lab.run("kubectl", "config", "set-cluster", "lab", f"--server=https://{ADDRESS}:6443", f"--certificate-authority={authority}")
    lab.run("kubectl", "config", "set-credentials", "admin", f"--token={token}")
    lab.run("kubectl", "config", "set-context", "lab", "--cluster=lab", "--user=admin")
    lab.run("kubectl", "config", "use-context", "lab")
    wait_until("the API server is ready", lambda: lab.succeeds("kubectl", "get", "--raw=/readyz"), 300)
    shared = [f"--kubeconfig={here}/kubeconfig", "--leader-elect=false", "--secure-port=0"]
    lab.start("kube-scheduler", *shared)
    flags = [f"--root-ca-file={authority}", f"--service-account-private-key-file={key}", f"--flex-volume-plugin-dir={here}/plugins"]
    # The controller looks at a namespace again only after this period, or half of the pods' grace period.
    lab.start("kube-controller-manager", *shared, *flags, "--namespace-sync-period=10s")


def start_runtime(lab):
    here = lab.directory
    addresses = {"type": "host-local", "subnet": PODS, "routes": [{"dst": "0.0.0.0/0"}]}
    write(here / "cni/pods.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]})
    settings = f"""
        version = 2
        [plugins]
        "io.containerd.internal.v1.opt".path = "{here}/opt"
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE}"
        disable_apparmor = true
        restrict_oom_score_adj = true
        cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{here}/cni"}}
    """
    lab.start("containerd", f"--config={write(here / 'containerd.toml', settings)}")
    wait_until("containerd answers", lambda: lab.succeeds("ctr", "version"))
    for image in (PAUSE, IMAGE):
        lab.shell(f"podman save --quiet {image} | ctr --namespace k8s.io images import -")


def start_node(lab):
    here, access = lab.directory, f"--kubeconfig={lab.directory}/kubeconfig"
    for name, value in KERNEL_SETTINGS.items():
        lab.run("mount", "--bind", write(here / "kernel" / name.replace("/", "."), f"{value}\n"), f"/proc/sys/{name}")
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "evictionHard": {"memory.available": "100Mi"},
        "failCgroupV1": False,
        "failSwapOn": False,
        "imageGCHighThresholdPercent": 100,
        "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        "oomScoreAdj": 0,
        "protectKernelDefaults": True,
        "resolvConf": "",
        "volumePluginDir": f"{here}/plugins",
    }
    lab.start("kubelet", access, f"--config={write(here / 'kubelet.json', settings)}", f"--node-ip={ADDRESS}")
    unchanged = [f"--conntrack-{name}=0" for name in ("max-per-core", "tcp-timeout-established", "tcp-timeout-close-wait")]
    lab.start("kube-proxy", access, f"--cluster-cidr={PODS}", "--oom-score-adj=0", *unchanged)
    # Without the usual cache of 30 seconds, which would add to each pod's replacement.
    zone = f"cluster.local {{\nbind {ADDRESS}\nkubernetes cluster.local {{\nkubeconfig {here}/kubeconfig\nttl 1\n}}\n}}\n"
    lab.start("coredns", "-conf", write(here / "Corefile", zone))


def create_volumes(lab):
    """The class accepts larger claims, but nothing resizes these directories."""
    metadata = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    storage = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True}
    objects = [{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata, **storage}]
    anywhere = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}}
    for number in range(VOLUMES):
        (path := lab.directory / f"volumes/{number}").mkdir(parents=True)
        spec = {"storageClassName": "local", "capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "nodeAffinity": anywhere}
        spec["local"] = {"path": str(path)}
        objects.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"volume-{number}"}, "spec": spec})
    create(lab, *objects)


def start(lab):
    start_control_plane(lab)
    start_runtime(lab)
    start_node(lab)
    create_volumes(lab)
    wait_until("the node is ready", lambda: lab.succeeds("kubectl", "wait", "--for=condition=Ready", "node/lab", "--timeout=5s"), 300)
