"""Redis 8 and Valkey 9, which tests compare kvorum with. They are installed into the cache directory on first use.

They come from conda-forge if the machine has micromamba, and are otherwise built from Debian's source packages. Debian's Redis
is older, so a test of something newer than Redis 8.0 has to ask `version`. Run as a program, this file installs both peers.

Only benchmarks and a few tests need Kvrocks. Debian has no package of it, so without micromamba it
has to be on the PATH.
"""

import functools
import os
import re
import shutil
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from debian_archive import Archive, output_of
from harness import alone, cache_dir, refuse_in_quick_suite


class Unavailable(Exception):
    """A peer cannot be installed on this machine."""


@dataclass(frozen=True)
class Peer:
    """Where a peer comes from."""

    project: str
    conda_version: str
    debian_release: str
    debian_series: str

    @property
    def server(self) -> str:
        """The name of the server program, and of conda-forge's package."""
        return f"{self.project}-server"


PEERS = {"redis8": Peer("redis", "8.8", "trixie", "8"), "valkey": Peer("valkey", "9.1", "forky", "9")}
KVROCKS_VERSION = "2.14"
KUBERNETES = ("kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "kubernetes-helm=4", "etcd", "coredns")


def build(peer: Peer, prefix: Path) -> None:
    """Builds a peer from Debian's source package."""
    print(f"building {peer.server} from Debian's source package, which takes a few minutes", file=sys.stderr)
    with tempfile.TemporaryDirectory(dir=cache_dir()) as work:
        tree = Path(work) / "source"
        Archive(peer.debian_release, Path(work)).unpack_source(peer.project, peer.debian_series, tree)
        options = [f"-j{os.cpu_count() or 1}", "BUILD_TLS=yes", "MALLOC=libc", "OPTIMIZATION=-O2", f"PREFIX={prefix}"]
        # A make that runs this script must not pass its own variables on.
        output_of("env", "-u", "MAKEFLAGS", "make", "-C", tree / "src", *options, "install")


def install(peer: str, prefix: Path) -> None:
    """Installs one of PEERS, or "kvrocks"."""
    source = PEERS.get(peer)
    if shutil.which("micromamba"):
        package = f"{source.server}={source.conda_version}" if source else f"kvrocks={KVROCKS_VERSION}"
        output_of("micromamba", "create", "-y", "-p", prefix, "-c", "conda-forge", package)
    elif source:
        build(source, prefix)
    else:
        raise Unavailable(f"Kvrocks {KVROCKS_VERSION} is not installed: put kvrocks or micromamba on the PATH")


def program(peer: str, name: str | None = None) -> Path:
    """The path of one of a peer's programs; by default, of its server."""
    refuse_in_quick_suite(peer)
    server, prefix = peer if peer == "kvrocks" else PEERS[peer].server, cache_dir() / "peers" / peer
    if peer == "kvrocks" and (found := shutil.which(name or server)):
        return Path(found)
    with alone(f"peer-{peer}"):
        if not (prefix / ".complete").exists():
            shutil.rmtree(prefix, ignore_errors=True)
            install(peer, prefix)
            (prefix / ".complete").touch()
    return prefix / "bin" / (name or server)


def installed_redis() -> Path:
    """The machine's own Redis, or else Redis 8. Valkey and other forks also install a `redis-server`."""
    refuse_in_quick_suite("Redis")
    found = shutil.which("redis-server")
    return Path(found) if found and output_of(found, "--version").startswith("Redis server") else program("redis8")


def conda_tool(group: str, packages: tuple[str, ...], name: str) -> Path:
    """The path of a program in a group of packages that only conda-forge has."""
    refuse_in_quick_suite(name)
    prefix = cache_dir() / "peers" / group
    with alone(f"peer-{group}"):
        if not (prefix / ".complete").exists():
            if not shutil.which("micromamba"):
                raise Unavailable(f"put micromamba on the PATH, to install {', '.join(packages)}")
            shutil.rmtree(prefix, ignore_errors=True)
            output_of("micromamba", "create", "-y", "-p", prefix, "-c", "conda-forge", *packages)
            (prefix / ".complete").touch()
    return prefix / "bin" / name


def container_tool(name: str) -> Path:
    """The path of docker-compose, or of a program of Kubernetes, for `make test-containers`."""
    return conda_tool("compose", (name,), name) if name == "docker-compose" else conda_tool("kubernetes", KUBERNETES, name)


def etcd_program(name: str) -> Path:
    """The path of etcd or etcdctl, for `make bench-cluster`."""
    return Path(shutil.which(name) or conda_tool("etcd", ("etcd",), name))


def seaweedfs() -> Path:
    """The path of SeaweedFS, the S3 server of `tests/s3`."""
    return conda_tool("seaweedfs", ("seaweedfs=4",), "weed")


@functools.cache
def version(peer: str) -> tuple[int, ...]:
    """A peer's version, such as (8, 8, 0)."""
    number = re.findall(r"\b(?:v=|version )([\d.]+)", output_of(program(peer), "--version"))[0]
    return tuple(map(int, number.split(".")))


if __name__ == "__main__":
    for each in PEERS:
        program(each)
