"""The queue runs every test once, in the order and the company that its marks ask for."""

import shutil
import subprocess
import sys

import pytest
from harness import ROOT
from scheduling import Job, next_job, read_times, write_times

CORES = 2
HEAVY, LIGHT = Job("heavy", 50, 75), Job("light", 40, 2)
BURSTY = Job("bursty", 200, 20)
QUIET = Job("quiet", 5, 5, is_quiet=True)
BUILD, DEPENDENT = Job("build", 1, 0, builds="server"), Job("dependent", 99, 0.1, needs=("server",))


@pytest.mark.parametrize(
    ("waiting", "running", "expected"),
    [
        ([LIGHT, HEAVY], [], HEAVY),
        ([LIGHT], [HEAVY, HEAVY], None),
        ([HEAVY, QUIET], [LIGHT], QUIET),
        ([QUIET], [HEAVY], None),
        ([QUIET, LIGHT], [HEAVY], None),
        ([HEAVY, BURSTY, LIGHT], [QUIET], LIGHT),
        ([QUIET._replace(name="another")], [QUIET], None),
        ([DEPENDENT, BUILD], [QUIET], BUILD),
        ([DEPENDENT, LIGHT], [BUILD], LIGHT),
        ([DEPENDENT], [], DEPENDENT),
    ],
)
def test_choice_of_the_next_test(waiting, running, expected):
    assert next_job(sorted(waiting, key=Job.rank), running, CORES) == expected


@pytest.fixture
def run_queue(tmp_path):
    """Runs a file of tests in a copy of the queue. Returns the exit status and the output."""
    (tests := tmp_path / "tests").mkdir()
    for name in ("pytest.ini", "conftest.py", "programs.py", "progress.py", "scheduling.py"):
        shutil.copy(ROOT / "tests" / name, tests)
    (tests / "faults").symlink_to(ROOT / "tests/faults")
    (tmp_path / "scripts").symlink_to(ROOT / "scripts")
    write_times({"test_sample.py::test_gone": (1, 1)}, tests / "times.txt")

    def run(source):
        (tests / "test_sample.py").write_text(f"import os, pathlib, pytest\n{source}")
        command = [sys.executable, "-m", "pytest", "tests", "-n", "2", "--record-times", "--basetemp", tmp_path / "tmp"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    return run


def test_each_outcome_is_reported(run_queue, tmp_path):
    status, output = run_queue("""
def test_passes(summary): summary.append(pathlib.Path("built").read_text())
def test_fails(): assert 6 * 7 == 0
def test_crashes(): os._exit(1)
def test_skips(): pytest.skip("no disk")
@pytest.mark.xfail(reason="known bug")
def test_fails_as_expected(): assert False
@pytest.mark.builds("client_libraries")
@pytest.mark.needs
def test_builds(): pathlib.Path("built").write_text("a note from the build")
""")
    assert status == 1
    assert "2 failed, 2 passed, 1 skipped, 1 xfailed" in output
    for words in ("a note from the build", "no disk", "known bug", "the whole run"):
        assert words in output
    recorded = {name.split("::")[1] for name in read_times(tmp_path / "tests/times.txt")}
    assert recorded == {"test_passes", "test_builds", "test_fails_as_expected"}
