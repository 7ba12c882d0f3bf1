"""What the pytest cases of the fault rounds, the differential test and the programs share."""

import os
import runpy
import sys
import zlib
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from harness import ROOT


def source_seed(source: Path) -> int:
    """A hash of the Rust source: each version meets other faults, and every checkout of one version the same."""
    return zlib.crc32(b"".join(file.read_bytes() for file in sorted(source.rglob("*.rs")))) % 1_000_000


SEED = int(os.environ.get("KVORUM_SEED") or source_seed(ROOT / "src"))
# For cases that not every seed passes: comparisons with a peer, and short searches for a planted bug.
FIXED_SEED = int(os.environ.get("KVORUM_SEED") or 0)
# More nodes than replicas, and a delay on the bus. Such a cluster loses leaders on a busy machine: mark its cases `quiet`.
WIDE_NODES, WIDE_DELAY_MS = 6, 0.5
WIDE = ("--nodes", WIDE_NODES, "--bus-delay-ms", WIDE_DELAY_MS)


def seed_of(case: str, base: int = SEED) -> int:
    """Each case has its own seed, which does not change when other cases are added."""
    return base + zlib.crc32(case.encode()) % 100_000


def tables_of(program: str) -> SimpleNamespace:
    """The top-level names of a test program."""
    path = ROOT / program
    with patch.object(sys, "path", [str(path.parent), *sys.path]):
        return SimpleNamespace(**runpy.run_path(str(path)))
