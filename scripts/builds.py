"""Names the build that a benchmark measures."""

import hashlib
import os
import subprocess
from pathlib import Path

from harness import ROOT, kvorum_binary

SOURCES = ["src", "build.rs", "Cargo.toml", "Cargo.lock"]


def build_name() -> str:
    """The last commit that changed the program, unless the program may come from somewhere else."""
    program = Path(kvorum_binary())
    if "KVORUM_BIN" in os.environ or not (ROOT / ".git").exists():
        return f"sha256:{hashlib.sha256(program.read_bytes()).hexdigest()[:12]}"
    commit = subprocess.check_output(["git", "log", "-1", "--format=%h", "--", *SOURCES], cwd=ROOT, text=True).strip()
    changes = subprocess.check_output(["git", "status", "--porcelain", *SOURCES], cwd=ROOT)
    return commit + (" with uncommitted changes" if changes else "")
