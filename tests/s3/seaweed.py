"""SeaweedFS as an S3 server on loopback, with fixed keys, over HTTP and over HTTPS with a private CA."""

import json
import subprocess
import urllib.request
from pathlib import Path

import peers
from harness import HOST, free_port, start_process, wait_until

KEY_ID, SECRET = "KVORUMTESTKEYID", "kvorum/test+secret/key"
BUCKET = "backups"
PARTS = ("master", "volume", "filer", "s3")
PORTS = [f"{part}.port{kind}" for part in PARTS for kind in ("", ".grpc")]


class Seaweed:
    def __init__(self, directory):
        self.program, self.directory, self.process = peers.seaweedfs(), directory, None
        self.ports = {name: free_port() for name in (*PORTS, "s3.port.https")}
        self.endpoint = f"http://{HOST}:{self.ports['s3.port']}"
        self.tls_endpoint = f"https://{HOST}:{self.ports['s3.port.https']}"
        credentials = [{"accessKey": KEY_ID, "secretKey": SECRET}]
        user = {"name": "kvorum", "credentials": credentials, "actions": ["Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
        self.ca = self.certificate("ca")
        leaf = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:FALSE"]
        self.certificate("s3", "-CA", "ca.crt", "-CAkey", "ca.key", *leaf)

    def certificate(self, name, *options):
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        command = ["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-out", f"{name}.crt", *options]
        subprocess.run(command, cwd=self.directory, capture_output=True, check=True, timeout=60)
        return self.directory / f"{name}.crt"

    def start(self):
        options = {
            **self.ports,
            "dir": self.directory,
            "ip": HOST,
            "ip.bind": HOST,
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 32,
            "volume.minFreeSpace": 0,
            "filer.localSocket": "filer.sock",
            "s3": "true",
            "s3.config": "s3.json",
            "s3.cert.file": "s3.crt",
            "s3.key.file": "s3.key",
            "s3.localSocket": "s3.sock",
            "s3.port.iceberg": 0,
        }
        command = [self.program, "-logtostderr", "server", *(f"-{name}={value}" for name, value in options.items())]
        with (self.directory / "weed.log").open("ab") as log:
            self.process = start_process(command, cwd=self.directory, stdout=log, stderr=log)
        wait_until("SeaweedFS serves S3", lambda: self.request("s3.port", "/status") is not None, within_s=120)
        # Too large to be kept inside the directory entry, so it needs a volume.
        wait_until("SeaweedFS stores data", lambda: self.put("ready", bytes(100_000)), within_s=120)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            # No option moves these sockets.
            for part in PARTS:
                Path(f"/tmp/seaweedfs-{part}-grpc-{self.ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)

    def request(self, port, path, **options):
        request = urllib.request.Request(f"http://{HOST}:{self.ports[port]}{path}", **options)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as reply:
            return reply.read()

    def put(self, name, data):
        return self.request("filer.port", f"/buckets/{BUCKET}/{name}", data=data, method="PUT")

    def delete(self, name):
        self.request("filer.port", f"/buckets/{BUCKET}/{name}", method="DELETE")

    def sizes(self, folder):
        """The size of each object in a folder, by name."""
        path = f"/buckets/{BUCKET}/{folder}/?limit=100000"
        entries = json.loads(self.request("filer.port", path, headers={"Accept": "application/json"}))["Entries"]
        return {entry["FullPath"].rsplit("/")[-1]: entry["FileSize"] for entry in entries or []}
