"""A real etcd, kube-apiserver and kube-controller-manager on loopback, and Helm pointed at them."""

import http.client
import json
import secrets
import ssl
import subprocess

from harness import HOST, free_port, start_process, wait_until
from peers import container_tool

NAMESPACE = "store"
CONTROLLERS = "statefulset,job,garbagecollector,endpointslice,disruption,serviceaccount,pvc-protection"


class ApiError(OSError):
    """The API server has refused a request."""


class ControlPlane:
    def __init__(self, directory):
        self.directory, self.processes = directory, []
        self.port, self.token = free_port(), secrets.token_hex(16)
        self.kubeconfig, self.authority = directory / "kubeconfig", directory / "certs/apiserver.crt"
        # Nothing of the user's own configuration or credentials is read.
        self.environment = {"HOME": str(directory), "KUBECONFIG": str(self.kubeconfig), "PATH": "/usr/bin:/bin"}

    def launch(self, name, *flags):
        with open(self.directory / f"{name}.log", "ab") as log:
            command = [container_tool(name), *flags]
            self.processes.append(start_process(command, env=self.environment, stdout=log, stderr=log))

    def start(self):
        here, etcd, etcd_peer = self.directory, f"http://{HOST}:{free_port()}", f"http://{HOST}:{free_port()}"
        (here / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", here / "key", "2048"], check=True, capture_output=True)
        cluster = {"server": f"https://{HOST}:{self.port}", "certificate-authority": str(self.authority)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        self.kubeconfig.chmod(0o600)
        self.launch(
            "etcd",
            f"--data-dir={here}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={etcd_peer}",
            f"--initial-advertise-peer-urls={etcd_peer}",
            f"--initial-cluster=default={etcd_peer}",
        )
        self.launch(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={self.port}",
            f"--cert-dir={here}/certs",
            f"--token-auth-file={here}/tokens",
            f"--service-account-key-file={here}/key",
            f"--service-account-signing-key-file={here}/key",
            "--service-account-issuer=test",
            "--service-cluster-ip-range=10.78.0.0/24",
            "--endpoint-reconciler-type=none",
            "--authorization-mode=RBAC",
        )
        restricted = {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        wait_until("the API server answers", lambda: self.call("POST", "/api/v1/namespaces", {"metadata": restricted}), 300)
        flags = [f"--kubeconfig={self.kubeconfig}", f"--controllers={CONTROLLERS}", "--leader-elect=false", "--secure-port=0"]
        self.launch("kube-controller-manager", *flags)
        wait_until("the controllers run", lambda: self.call("GET", "serviceaccounts/default"), 300)

    def close(self):
        for process in reversed(self.processes):
            process.kill()
            process.wait()

    def call(self, method, path, body=None, api="/api/v1"):
        """One request. A relative path is in the test's namespace."""
        path = path if path.startswith("/") else f"{api}/namespaces/{NAMESPACE}/{path}"
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        context = ssl.create_default_context(cafile=self.authority)
        connection = http.client.HTTPSConnection(HOST, self.port, timeout=60, context=context)
        try:
            headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status >= 300:
            raise ApiError(f"{method} {path}: {response.status} {text}")
        return json.loads(text)

    def helm(self, *args, succeeds=True):
        command = [container_tool("helm"), f"--kubeconfig={self.kubeconfig}", f"--namespace={NAMESPACE}", *map(str, args)]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=400, check=False)
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done.stdout + done.stderr
