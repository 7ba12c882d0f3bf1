"""The test tools themselves: a skip, a typing mistake or a broken checker is never a pass."""

import os
import subprocess

import pytest
from harness import CANNOT_RUN, ROOT
from recording import check_histories

DRIVERS_WITH_ONLY = [
    path
    for path in sorted(ROOT.glob("tests/*/*"))
    if path.is_file() and os.access(path, os.X_OK) and 'add_argument("--only"' in path.read_text()
    # It passes the option on to a Rust program.
    and path.parent.name != "differential"
]


@pytest.mark.parametrize("driver", DRIVERS_WITH_ONLY, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_mistyped_only_is_refused(driver):
    done = subprocess.run([driver, "--only", "no_such_check"], capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "no_such_check" in done.stderr


@pytest.mark.parametrize(
    ("script", "status", "summary"),
    [
        ("true", 0, "all steps passed"),
        (f"echo SKIPPED needs root; exit {CANNOT_RUN}", 0, "did not run:\nSKIPPED needs root"),
        ("echo '  SKIPPED one of many'", 0, "did not run:\n  SKIPPED one of many"),
        (f"exit {CANNOT_RUN}", CANNOT_RUN, None),
        ("echo SKIPPED one; exit 1", 1, None),
    ],
)
def test_step_reports_skips(tmp_path, script, status, summary):
    def step(*arguments):
        environment = {"PATH": os.environ["PATH"], "XDG_CACHE_HOME": str(tmp_path), "KVORUM_RUN": "1"}
        return subprocess.run([ROOT / "scripts/step", *arguments], env=environment, capture_output=True, text=True)

    assert step("name", "sh", "-c", script).returncode == status
    if summary:
        printed = step("--summary").stdout
        assert summary in printed
        assert ("all steps passed" in printed) == (script == "true")


@pytest.mark.parametrize("checker", ["false", "true"])
def test_checker_that_judges_nothing_ends_the_run(tmp_path, monkeypatch, checker):
    (tmp_path / "round.jsonl").touch()
    monkeypatch.setenv("KVORUM_FAULTS_CHECKER", checker)
    with pytest.raises(SystemExit, match="did not judge"):
        check_histories(tmp_path)
