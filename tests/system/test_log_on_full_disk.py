"""Runs the Rust test of the write-ahead log that needs a mounted disk."""

import pytest
from programs import run_program


@pytest.mark.root
def test_log_waits_for_room(rust_tests, small_disk):
    command = [rust_tests["integration"], "--ignored", "a_full_tmpfs_stalls"]
    assert " 1 passed;" in run_program(*command, environment={"KVORUM_SMALL_DISK": small_disk(1)})
