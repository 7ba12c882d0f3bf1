"""Holds the status to its word: `healthy` means that writes and searches work, and `backup ok` that the newest point restores."""

import itertools
import json
import math
import subprocess
import threading
import time

from harness import Disconnected, ReplyError, kvorum_binary, wait_until
from outages import key_of_each_shard

HEALTHY_S = 5
FAILURES = (OSError, Disconnected, ReplyError)


def backup_settings(directory):
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "keys").write_text("k" * 64)
    files = {"backup-url": (directory / "archive").as_uri(), "backup-encryption-key-file": directory / "keys"}
    return files | {"backup-upload-interval-ms": 1000}


class Promises(threading.Thread):
    """Asks the nodes in turn. They need the `backup_settings` of the same directory."""

    def __init__(self, nodes, directory, restore_pause_s=5):
        super().__init__(daemon=True)
        self.nodes, self.directory, self.done = list(nodes), directory, threading.Event()
        self.broken, self.probes, self.restores, self.restore_pause_s = [], 0, 0, restore_pause_s
        wait_until("an index", lambda: nodes[0].call("FT.CREATE", "promise", "PREFIX", 1, "promise:", "SCHEMA", "text", "TEXT"))
        nodes[0].call("HSET", "promise:1", "text", "kept")

    def probe(self, node):
        """Returns why a write or the search has failed."""
        try:
            with node.client(10) as client:
                for key in key_of_each_shard(client):
                    client.call("SET", f"{{{key}}}:promise", 1)
                found = client.call("FT.SEARCH", "promise", "kept", "NOCONTENT")
        except FAILURES as error:
            return repr(error)
        self.probes += 1
        return None if found == [1, b"promise:1"] else f"the search found {found}"

    def restore(self):
        (file := self.directory / "restored.rdb").unlink(missing_ok=True)
        options = ["--encryption-key-file", self.directory / "keys", "--work-dir", self.directory, "--rdb", file]
        command = [kvorum_binary(), "restore", (self.directory / "archive").as_uri(), *options]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
        self.restores += 1
        if done.returncode != 0:
            self.broken.append(f"the status said 'backup ok', but: {done.stderr}")

    def run(self):
        # A fault may begin just after a status. So a failure counts if it is still there after five more healthy seconds.
        failing_since, restored_at = {}, -math.inf
        for node in itertools.takewhile(lambda _: not self.done.wait(0.3), itertools.cycle(self.nodes)):
            try:
                status = json.loads(node.call("CLUSTER", "STATUS", "JSON", timeout_s=5))
            except FAILURES:
                status = {"healthy": False}
            now = time.monotonic()
            if not status["healthy"]:
                failing_since.clear()
            elif not (why := self.probe(node)):
                failing_since.pop(node, None)
            elif now - failing_since.setdefault(node, time.monotonic()) > HEALTHY_S:
                self.broken.append(f"the status stayed healthy, but on {node.directory.name}: {why}")
            if (status.get("backup") or {}).get("state") == "ok" and now >= restored_at + self.restore_pause_s:
                self.restore()
                restored_at = time.monotonic()

    def finish(self):
        """Waits until the healed cluster has kept both promises once more."""
        probes, restores, self.restore_pause_s = self.probes, self.restores, 0
        wait_until("healthy and 'backup ok'", lambda: self.broken or (self.probes > probes and self.restores > restores), 180)
        self.done.set()
        self.join()
        assert not self.broken, self.broken[0]
