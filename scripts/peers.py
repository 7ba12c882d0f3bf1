"""Redis 8 and Valkey 9, which tests compare kvorum with. They are installed into the cache directory on first use."""

import subprocess
from pathlib import Path

from harness import alone, cache_dir

PACKAGES = {"redis8": "redis-server=8.8", "valkey": "valkey-server=9.1"}
SERVERS = {"redis8": "redis-server", "valkey": "valkey-server"}


def program(peer: str, name: str | None = None) -> Path:
    """The path of one of a peer's programs; by default, of its server."""
    prefix = cache_dir() / "peers" / peer
    with alone(f"peer-{peer}"):
        if not (prefix / ".complete").exists():
            command = ["micromamba", "create", "-q", "-y", "-p", str(prefix), "-c", "conda-forge", PACKAGES[peer]]
            subprocess.run(command, check=True, timeout=600, stdout=subprocess.DEVNULL)
            (prefix / ".complete").touch()
    return prefix / "bin" / (name or SERVERS[peer])
