"""Private network, mount, PID and host name namespaces for the container runtimes. Whatever runs in them ends with them."""

import ctypes
import resource
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

from harness import cache_dir, start_process, wait_until
from peers import container_tool

CLONE_NEWNET = 0x40000000
# The lab's own address. Its default route leads nowhere.
ADDRESS = "10.77.0.1"
DEBIAN_PACKAGES = (
    "podman runc netavark aardvark-dns catatonit containerd containernetworking-plugins iptables iproute2 conntrack debootstrap dpkg-dev"
).split()


def install_packages():
    states = subprocess.run(["dpkg-query", "-W", "-f", "${db:Status-Status}\n", *DEBIAN_PACKAGES], capture_output=True, text=True, check=False)
    if states.stdout.split() != ["installed"] * len(DEBIAN_PACKAGES):
        for arguments in (["update"], ["install", "--yes", "--no-install-recommends", *DEBIAN_PACKAGES]):
            subprocess.run(["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", *arguments], check=True, timeout=900)


class Lab:
    def __init__(self, directory):
        self.directory, self.daemons = directory, []
        tools = ":".join(str(container_tool(name).parent) for name in ("helm", "docker-compose"))
        self.environment = {
            "HOME": str(directory),
            "PATH": f"{directory}/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{tools}",
            "CONTAINERS_CONF": f"{directory}/containers.conf",
            "CONTAINERS_STORAGE_CONF": f"{directory}/storage.conf",
            "DOCKER_HOST": "unix:///run/podman.sock",
            "KUBECONFIG": f"{directory}/kubeconfig",
        }
        self.configure_podman()
        first = ["unshare", "--net", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child", "catatonit", "-P"]
        self.parent = start_process(first)
        children = Path(f"/proc/{self.parent.pid}/task/{self.parent.pid}/children")
        self.pid = wait_until("the namespaces exist", children.read_text).strip()
        wait_until("their first process runs", lambda: Path(f"/proc/{self.pid}/comm").read_text() == "catatonit\n")
        for folder in ("/var/lib", "/var/log"):
            (own := directory / Path(folder).name).mkdir()
            self.run("mount", "--bind", own, folder)
        self.shell(f"""
            for folder in /run /dev/shm; do mount -t tmpfs tmpfs $folder; done
            mount --make-rshared /
            hostname lab
            ip link add outside type bridge
            ip address add {ADDRESS}/24 dev outside
            for link in lo outside; do ip link set $link up; done
            ip route add default dev outside
            echo 1 > /proc/sys/net/ipv4/ip_forward
        """)

    def configure_podman(self):
        # Raising a limit needs CAP_SYS_RESOURCE, and Podman's defaults would.
        limits = {"nofile": resource.RLIMIT_NOFILE, "nproc": resource.RLIMIT_NPROC}
        ulimits = [f"{name}={resource.getrlimit(kind)[1]}:{resource.getrlimit(kind)[1]}" for name, kind in limits.items()]
        (self.directory / "containers.conf").write_text(f"""
            containers = {{default_ulimits = {ulimits}, log_driver = "k8s-file"}}
            network = {{network_backend = "netavark", network_config_dir = "/var/lib/networks"}}
            engine = {{runtime = "runc", cgroup_manager = "cgroupfs", events_logger = "file", static_dir = "/var/lib/pods", volume_path = "/var/lib/volumes"}}
        """)
        # The images outlive the lab, so that the next run reuses their layers.
        storage = f'storage = {{driver = "overlay", runroot = "/run/containers", graphroot = "{cache_dir()}/images"}}'
        (self.directory / "storage.conf").write_text(storage)

    def command(self, *args, is_online=False):
        return ["nsenter", f"--target={self.pid}", "--mount", "--uts", "--pid", *([] if is_online else ["--net"]), *map(str, args)]

    def attempt(self, *args, text=None, is_online=False, timeout_s=600):
        """Runs a command in the lab. Only the installation of packages is online."""
        line = self.command(*args, is_online=is_online)
        return subprocess.run(line, env=self.environment, input=text or "", capture_output=True, text=True, timeout=timeout_s, check=False)

    def run(self, *args, **options):
        done = self.attempt(*args, **options)
        assert done.returncode == 0, f"{args}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def fails(self, *args, **options):
        done = self.attempt(*args, **options)
        assert done.returncode != 0, f"{args}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def succeeds(self, *args):
        return self.attempt(*args).returncode == 0

    def shell(self, script):
        return self.run("bash", "-euo", "pipefail", "-c", script)

    def start(self, name, *args):
        with open(self.directory / f"{Path(name).name}.log", "ab") as log:
            self.daemons.append(start_process(self.command(name, *args), env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    @contextmanager
    def entered(self):
        """Moves this thread, and the threads that it starts, into the lab's network."""
        libc = ctypes.CDLL(None)
        with open("/proc/thread-self/ns/net") as before, open(f"/proc/{self.pid}/ns/net") as inside:
            assert libc.setns(inside.fileno(), CLONE_NEWNET) == 0
            try:
                yield
            finally:
                assert libc.setns(before.fileno(), CLONE_NEWNET) == 0

    def close(self):
        self.attempt("podman", "rm", "--all", "--force", "--time=0")
        self.parent.kill()
        for process in (self.parent, *self.daemons):
            process.wait()
        wait_until("the lab's processes have ended", lambda: not Path(f"/proc/{self.pid}/ns/net").exists())
        groups = Path("/sys/fs/cgroup")
        for top in [found for name in ("kubepods", "libpod_parent") for pattern in (name, f"*/{name}") for found in groups.glob(pattern)]:
            for group in sorted(top.glob("**/"), reverse=True):
                # A group that another runtime uses is not empty.
                with suppress(OSError):
                    group.rmdir()
