"""Stands in for the scheduler, the kubelets and DNS: runs the API server's pods in `sandbox`, and reports their state."""

import base64
import http.client
import re
import threading

from control_plane import NAMESPACE, ApiError

MACHINES = 6
ZONE = "topology.kubernetes.io/zone"
UNITS = {"Mi": 1 << 20, "Gi": 1 << 30}


def http_status(ip, port, path):
    connection = http.client.HTTPConnection(ip, port, timeout=2)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def expand(text, environment):
    """Kubernetes's substitution of $(NAME) in commands."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda it: environment.get(it[1], it[0]) if it[1] else "$", text)


class Kubelet:
    def __init__(self, api, host):
        self.api, self.host = api, host
        # By the pod's UID.
        self.containers, self.reported = {}, {}
        # The ready pods of the StatefulSet by name, and the fewest that there were since a test reset the number.
        self.ready, self.fewest_ready = {}, 0
        self.failure, self.is_ending = None, threading.Event()
        for number in range(MACHINES):
            labels = {"kubernetes.io/hostname": f"machine-{number}", ZONE: f"zone-{number % 3}"}
            api.call("POST", "/api/v1/nodes", {"metadata": {"name": f"machine-{number}", "labels": labels}})
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def close(self):
        self.is_ending.set()
        self.thread.join()

    def run(self):
        try:
            while not self.is_ending.wait(0.4):
                self.look()
        except Exception as error:
            self.failure = error
            raise

    def look(self):
        ready = {}
        for pod in self.api.call("GET", "pods")["items"]:
            try:
                if self.follow(pod):
                    ready[pod["metadata"]["name"]] = self.containers[pod["metadata"]["uid"]]
            except ApiError as error:
                print(error)
        self.ready, self.fewest_ready = ready, min(self.fewest_ready, len(ready))
        names = {}
        for group in self.api.call("GET", "endpointslices", api="/apis/discovery.k8s.io/v1")["items"]:
            domain = f"{group['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc.cluster.local"
            endpoints = [it for it in group.get("endpoints") or [] if "hostname" in it and it["conditions"]["ready"]]
            names |= {f"{it['hostname']}.{domain}": it["addresses"][0] for it in endpoints}
        self.host.publish(names)

    def follow(self, pod):
        """Takes one step for a pod, and returns whether it is ready."""
        name, uid, spec = pod["metadata"]["name"], pod["metadata"]["uid"], pod["spec"]
        container = self.containers.get(uid)
        if "deletionTimestamp" in pod["metadata"]:
            if container and container.process.poll() is None:
                container.process.terminate()
            else:
                self.api.call("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            return False
        if "nodeName" not in spec:
            number = int(pod["metadata"]["labels"].get("apps.kubernetes.io/pod-index", "0"))
            # An admission plugin would copy the zone of the machine. The first pod goes without.
            if number > 0:
                self.api.call("PATCH", f"pods/{name}", {"metadata": {"labels": {ZONE: f"zone-{number % 3}"}}})
            target = {"name": f"machine-{number}"}
            self.api.call("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": target})
            return False
        if not container or (container.process.poll() is not None and spec["restartPolicy"] == "Always"):
            container = self.containers[uid] = self.start(pod)
        code = container.process.poll() if spec["restartPolicy"] == "Never" else None
        is_ready = self.probe(spec["containers"][0], "readinessProbe", container)
        status = {
            "phase": {None: "Running", 0: "Succeeded"}.get(code, "Failed"),
            "podIP": container.ip,
            "podIPs": [{"ip": container.ip}],
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
        }
        if self.reported.get(uid) != status:
            self.api.call("PATCH", f"pods/{name}/status", {"metadata": {"uid": uid}, "status": status})
            self.reported[uid] = status
        return is_ready

    @staticmethod
    def probe(spec, kind, container):
        if kind not in spec:
            return False
        request = spec[kind]["httpGet"]
        port = next(port["containerPort"] for port in spec["ports"] if port["name"] == request["port"])
        return http_status(container.ip, port, request["path"]) == 200

    def data(self, kind, name):
        data = self.api.call("GET", f"{kind}/{name}")["data"]
        return {key: base64.b64decode(value).decode() if kind == "secrets" else value for key, value in data.items()}

    def variable(self, pod, variable):
        match variable.get("valueFrom"):
            case None:
                return variable["value"]
            case {"secretKeyRef": source}:
                return self.data("secrets", source["name"])[source["key"]]
            case {"configMapKeyRef": source}:
                return self.data("configmaps", source["name"])[source["key"]]
            case {"fieldRef": {"fieldPath": path}}:
                if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
                    return pod["metadata"]["labels"].get(label[1], "")
                part, field = path.split(".")
                return pod[part][field]
        raise NotImplementedError(variable)

    def volume(self, pod, volume):
        if "persistentVolumeClaim" in volume:
            claim = self.api.call("GET", f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")
            return self.host.volume(claim["metadata"]["uid"])
        path = self.host.volume(f"{pod['metadata']['uid']}-{volume['name']}")
        if "emptyDir" in volume:
            return path
        source = ("secrets", volume["secret"]["secretName"]) if "secret" in volume else ("configmaps", volume["configMap"]["name"])
        for key, value in self.data(*source).items():
            (path / key).write_text(value)
        return path

    def start(self, pod):
        (spec,) = pod["spec"]["containers"]
        environment = {variable["name"]: self.variable(pod, variable) for variable in spec["env"]}
        volumes = {volume["name"]: self.volume(pod, volume) for volume in pod["spec"].get("volumes", [])}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in spec.get("volumeMounts", [])}
        command = [expand(word, environment) for word in spec["command"] + spec.get("args", [])]
        limit = spec["resources"]["limits"]["memory"]
        return self.host.start(pod["metadata"]["name"], command, environment, mounts, int(limit[:-2]) * UNITS[limit[-2:]])
