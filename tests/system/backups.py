"""What the tests of backups share: an archive in a directory, the CLI, and the contents of a server."""

import json
import os
import subprocess

from harness import ReplyError, kvorum_binary, wait_until

# Short intervals, so that tests need not wait for the archive.
QUICK = {"backup-mark-interval-ms": 100, "backup-upload-interval-ms": 200}


def kvorum(*args, code=0, environment=None):
    """Runs the CLI, checks its exit code, and returns all that it prints."""
    command = [kvorum_binary(), *map(str, args)]
    options = {"env": {"PATH": os.environ["PATH"], **(environment or {})}, "stdin": subprocess.DEVNULL, "timeout": 300}
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == code, f"{' '.join(command[1:])}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr


class Archive:
    """An archive in a directory. Start servers or clusters with its `settings`."""

    def __init__(self, tmp_path, name="archive"):
        self.path, self.work_dir = tmp_path / name, tmp_path / f"{name}-work"
        self.path.mkdir()
        self.work_dir.mkdir()
        self.url = self.path.as_uri()
        self.settings = {"backup-url": self.url, **QUICK}

    def mark(self, node, name):
        """Takes a named mark, after the first full backup if necessary, and returns its time once it is restorable."""
        wait_for_full_backup(node)
        return node.call("BACKUP", "MARK", name, timeout_s=60)

    def restore(self, target, *options, code=0):
        """Runs `kvorum restore` into a server or a node."""
        return kvorum(*self.restore_arguments(target, *options), code=code)

    def restore_arguments(self, target, *options):
        return ["restore", self.url, "--node", target.address, "--work-dir", self.work_dir, *options]

    def list(self):
        return json.loads(kvorum("backup", "list", self.url, "--json"))

    def objects(self):
        """Without the temporary files of uploads in progress, and the renewals of the lease."""
        return sorted(it for it in self.path.rglob("*") if it.is_file() and "#" not in it.name and it.parent.name != "lease")


def fields(flat):
    return {name.decode(): it.decode() if isinstance(it, bytes) else it for name, it in zip(flat[::2], flat[1::2], strict=True)}


def backup_status(node):
    return fields(node.call("BACKUP", "STATUS"))


def wait_for_full_backup(node):
    wait_until("a full backup is complete", lambda: int(backup_status(node)["last_full_id"]))


READS = {
    "string": lambda client, key: client.call("GET", key),
    "list": lambda client, key: client.call("LRANGE", key, 0, -1),
    "set": lambda client, key: set(client.call("SMEMBERS", key)),
    "zset": lambda client, key: client.call("ZRANGE", key, 0, -1, "WITHSCORES"),
    "hash": lambda client, key: dict(zip((flat := client.call("HGETALL", key))[::2], flat[1::2], strict=True)),
    "stream": lambda client, key: (client.call("XRANGE", key, "-", "+"), client.call("XINFO", "GROUPS", key)),
}


def contents(node, databases=16, pattern="*"):
    """Each key's value and expiry, by database and key. The node has to be a proxy for all shards."""
    found = {}
    with node.client() as client:
        for db in range(databases):
            try:
                client.call("SELECT", db)
            except ReplyError:
                break
            for key in client.call("KEYS", pattern):
                found[db, key] = READS[client.call("TYPE", key)](client, key), client.call("PEXPIRETIME", key)
    return found
