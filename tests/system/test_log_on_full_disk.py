"""Runs the Rust test of the write-ahead log that needs a mounted disk."""

import os
import subprocess

import pytest
from harness import ROOT


@pytest.mark.root
def test_log_waits_for_room(small_disk):
    command = [ROOT / "scripts/cargo-tests", "nextest", "run", "--release", "--locked", "--test", "raft_log"]
    environment = {**os.environ, "KVORUM_SMALL_DISK": str(small_disk(1))}
    subprocess.run([*command, "--run-ignored=only", "a_full_tmpfs_stalls"], cwd=ROOT, env=environment, check=True)
