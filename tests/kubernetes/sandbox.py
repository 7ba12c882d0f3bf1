"""Runs a container's command as a process with its own network namespace, address and root directory, as user 999."""

import ctypes
import itertools
import os
import shlex
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

from harness import ROOT, kvorum_binary, start_process, wait_until

CLONE_NEWNET = 0x40000000
USER = 999
SUBNET = "10.77.0"


def run(*command):
    subprocess.run(list(map(str, command)), check=True, timeout=30)


@contextmanager
def private_network():
    """Moves this thread, and whatever it starts, into a network that has only loopback and a bridge."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as before:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        try:
            run("ip", "link", "set", "lo", "up")
            # Otherwise the bridge's address changes as containers come and go.
            run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "type", "bridge")
            run("ip", "address", "add", f"{SUBNET}.1/24", "dev", "pods")
            run("ip", "link", "set", "pods", "up")
            yield
        finally:
            assert libc.setns(before.fileno(), CLONE_NEWNET) == 0


class Host:
    """Starts containers. No address is given out twice, and a shared hosts file stands in for DNS."""

    def __init__(self, directory):
        self.directory, self.etc = directory, directory / "etc"
        self.numbers, self.containers = itertools.count(2), []
        (self.etc / "kvorum").mkdir(parents=True)
        shutil.copy(ROOT / "configs/container.toml", self.etc / "kvorum")
        shutil.copy("/etc/ld.so.cache", self.etc)
        (self.etc / "nsswitch.conf").write_text("hosts: files\n")
        self.publish({})

    def publish(self, addresses):
        (self.etc / "hosts.new").write_text("".join(f"{ip} {name}\n" for name, ip in addresses.items()))
        (self.etc / "hosts.new").replace(self.etc / "hosts")

    def volume(self, name):
        path = self.directory / "volumes" / name
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, USER, USER)
        return path

    def start(self, name, command, environment, mounts, memory_bytes):
        self.containers.append(Container(self, name, command, environment, mounts, memory_bytes))
        return self.containers[-1]

    def close(self):
        for container in self.containers:
            container.kill()


class Container:
    """`mounts` maps paths inside to directories outside. The memory limit is shown to the process, and not enforced."""

    def __init__(self, host, name, command, environment, mounts, memory_bytes):
        number = next(host.numbers)
        self.ip, self.log_path = f"{SUBNET}.{number}", host.directory / f"{name}.log"
        self.environment = {"PATH": "/opt:/usr/sbin:/usr/bin:/sbin:/bin", **environment}
        root = host.directory / "roots" / str(number)
        (root / "sys/fs/cgroup/memory").mkdir(parents=True)
        for file in ("memory.max", "memory/memory.limit_in_bytes"):
            (root / "sys/fs/cgroup" / file).write_text(str(memory_bytes))
        (root / "opt").mkdir()
        (root / "opt/kvorum").touch()
        system = {path: path for path in ("/usr", "/bin", "/lib", "/lib64", "/dev", "/proc") if Path(path).exists()}
        mounts = {**system, "/etc": host.etc, **mounts}
        for inside in mounts:
            (root / inside[1:]).mkdir(parents=True, exist_ok=True)
        steps = [["mount", "--rbind", outside, root / inside[1:]] for inside, outside in mounts.items()]
        steps += [
            ["mount", "--bind", kvorum_binary(), root / "opt/kvorum"],
            ["read", "-r", "_"],
            ["ip", "link", "set", "lo", "up"],
            ["ip", "address", "add", f"{self.ip}/24", "dev", "eth0"],
            ["ip", "link", "set", "eth0", "up"],
            ["exec", "chroot", f"--userspec={USER}:{USER}", root, *command],
        ]
        script = " && ".join(shlex.join(map(str, step)) for step in steps)
        with open(self.log_path, "ab") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log}
            self.process = start_process(["unshare", "--net", "--mount", "sh", "-c", script], env=self.environment, **streams)
        own = os.readlink("/proc/thread-self/ns/net")
        wait_until("the namespace exists", lambda: os.readlink(f"/proc/{self.process.pid}/ns/net") != own)
        run("ip", "link", "add", "name", f"veth{number}", "type", "veth", "peer", "name", "eth0", "netns", self.process.pid)
        run("ip", "link", "set", f"veth{number}", "master", "pods", "up")
        self.process.stdin.write(b"\n")
        self.process.stdin.close()

    def execute(self, *command):
        """Like `docker exec`."""
        line = ["nsenter", "--net", "--target", str(self.process.pid), f"--root=/proc/{self.process.pid}/root", "--wd=/"]
        line += [f"--setuid={USER}", f"--setgid={USER}", *command]
        return subprocess.run(line, env=self.environment, capture_output=True, text=True, timeout=60, check=False)

    def kill(self):
        self.process.kill()
        self.process.wait()
