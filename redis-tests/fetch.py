"""Gets Redis 8.0's test suite from Debian 13's source package, and the programs that Debian built from that source.

Both go to the cache directory; nothing of Redis is kept in this repository. The patch version is left open, because Debian's
updates may change it.
"""

import os
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "scripts"))
from debian_archive import Archive
from harness import alone, cache_dir, refuse_in_quick_suite

SERIES = "8.0"
DEBIAN_RELEASE = "trixie"


def redis_source() -> Path:
    """The directory of the source, with the programs in `src` as after a build. It is fetched on first use."""
    if os.environ.get("REDIS_SOURCE"):
        return Path(os.environ["REDIS_SOURCE"]).resolve()
    tree = cache_dir() / f"redis-{SERIES}"
    refuse_in_quick_suite("Redis's source")
    with alone("redis-source"):
        if not (tree / ".complete").exists():
            fetch(tree)
    return tree


def fetch(tree: Path) -> None:
    """Fills `tree`."""
    print(f"fetching Debian's packages of redis {SERIES} …", flush=True)
    shutil.rmtree(tree, ignore_errors=True)
    root = tree / "debian-root"
    with tempfile.TemporaryDirectory(dir=cache_dir()) as work:
        archive = Archive(DEBIAN_RELEASE, Path(work))
        archive.unpack_source("redis", SERIES, tree)
        archive.unpack_binaries("redis-server", root)
    # The machine's own libraries may be too old, so the programs run with the loader and libraries of their release.
    loader = next(root.glob("usr/lib/*-linux-*/ld*.so.*"))
    for name in ("redis-server", "redis-cli", "redis-benchmark"):
        command = shlex.join(map(str, [loader, "--library-path", loader.parent, root / "usr" / "bin" / name]))
        (tree / "src" / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (tree / "src" / name).chmod(0o755)
    (tree / ".complete").touch()


if __name__ == "__main__":
    redis_source()
