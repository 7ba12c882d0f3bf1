"""The test tools themselves: a skip, a typing mistake or a broken checker is never a pass."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from harness import CANNOT_RUN, ROOT, wait_until
from programs import run_program
from recording import check_histories

# Besides tests/containers, which needs container runtimes.
LEFT_OUT_MAX = 39
# These Rust tests are marked `ignore` because another test starts them.
RUN_BY_OTHERS = {"one_simulation", "a_full_tmpfs_stalls"}
# A developer runs it, to write the replay corpus of a release.
NOT_TESTS = {"tests/system/corpus.py"}
PROGRAMS_WITH_ONLY = [
    path
    for path in sorted(ROOT.glob("tests/*/*"))
    if path.is_file() and os.access(path, os.X_OK) and 'add_argument("--only"' in path.read_text()
    # It passes the option on to a Rust program.
    and path.parent.name != "differential"
]


@pytest.mark.parametrize("program", PROGRAMS_WITH_ONLY, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_mistyped_only_is_refused(program):
    done = subprocess.run([program, "--only", "no_such_check"], capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "no_such_check" in done.stderr


@pytest.mark.parametrize("checker", ["false", "true"])
def test_checker_that_judges_nothing_ends_the_run(tmp_path, monkeypatch, checker):
    (tmp_path / "round.jsonl").touch()
    monkeypatch.setenv("KVORUM_FAULTS_CHECKER", checker)
    with pytest.raises(SystemExit, match="did not judge"):
        check_histories(tmp_path)


def test_every_executable_is_run():
    executables = {
        str(path.relative_to(ROOT))
        for folder in ("tests", "redis-tests")
        for path in (ROOT / folder).rglob("*")
        if path.is_file() and os.access(path, os.X_OK) and "node_modules" not in path.parts
    }
    tests = "".join(path.read_text() for path in ROOT.glob("tests/**/test_*.py"))
    not_run = {name for name in executables if not re.search(f'"{name}[" ]', tests)}
    assert not not_run - NOT_TESTS, "add these to tests/test_listed_programs.py"


@pytest.mark.heavy
def test_few_cases_are_left_out():
    command = [sys.executable, "-m", "pytest", "tests", "--collect-only", "--quiet", "-m", "slow", "--ignore=tests/containers"]
    left_out = [line for line in run_program(*command).splitlines() if "::" in line]
    rust = "".join(path.read_text() for folder in ("src", "tests") for path in (ROOT / folder).rglob("*.rs"))
    left_out += set(re.findall(r"(?s)#\[ignore.*?fn (\w+)", rust)) - RUN_BY_OTHERS
    assert 0 < len(left_out) <= LEFT_OUT_MAX, left_out


@pytest.mark.parametrize(("ci", "verdict"), [("true", "1 failed, 1 skipped"), ("", "2 skipped")])
def test_a_required_case_is_not_skipped_in_ci(tmp_path, ci, verdict):
    cases = "import pytest\n@pytest.mark.required_in_ci\ndef test_a(): pytest.skip()\ndef test_b(): pytest.skip()\n"
    (tmp_path / "test_skips.py").write_text(cases)
    shutil.copy(ROOT / "tests/conftest.py", tmp_path)
    command = [sys.executable, "-m", "pytest", "-c", ROOT / "tests/pytest.ini", "--rootdir=.", "--confcutdir=.", "."]
    done = subprocess.run(command, cwd=tmp_path, env={**os.environ, "CI": ci}, capture_output=True, text=True)
    assert verdict in done.stdout, done.stdout + done.stderr


def outcome_of(script, **options):
    """The verdict on a program that is this shell script, and the reason for it."""
    try:
        run_program("sh", "-c", script, **options)
    except pytest.skip.Exception as skip:
        return "skipped", skip.msg
    except pytest.fail.Exception as failure:
        return "failed", failure.msg
    return "passed", ""


@pytest.mark.parametrize(
    ("script", "verdict", "reason"),
    [
        ("echo nothing SKIPPED", "passed", ""),
        (f"echo SKIPPED needs root; exit {CANNOT_RUN}", "skipped", "needs root"),
        ("echo '  SKIPPED one'; echo '  SKIPPED two'", "skipped", "one; two"),
        (f"exit {CANNOT_RUN}", "skipped", "no reason"),
        ("echo SKIPPED one; exit 1", "failed", "status 1"),
        ("kill -KILL $$", "failed", "status -9"),
    ],
)
def test_verdict_on_a_program(script, verdict, reason):
    found, message = outcome_of(script)
    assert found == verdict
    assert reason in message


def test_time_limit_kills_the_process_group(tmp_path):
    verdict, reason = outcome_of(f"(trap '' TERM; exec sleep 600) & echo $! >{tmp_path}/pid; wait", limit_s=2)
    assert verdict == "failed"
    assert "killed after 2 s" in reason
    # A zombie has an empty command line.
    child = Path("/proc", (tmp_path / "pid").read_text().strip(), "cmdline")
    wait_until("the program's child ends", lambda: not child.exists() or not child.read_bytes(), 10)


@pytest.mark.heavy
@pytest.mark.parametrize(("crate", "is_found"), [("itoa", True), ("not-a-dependency", False)])
def test_an_advisory_fails_the_dependency_check(tmp_path, crate, is_found):
    # cargo-deny names the folder after the database's address.
    database = tmp_path / "advisory-dbs/advisory-db-3157b0e258782691"
    advisory = database / "crates" / crate / "RUSTSEC-2020-9999.md"
    advisory.parent.mkdir(parents=True)
    fields = f'[advisory]\nid = "RUSTSEC-2020-9999"\npackage = "{crate}"\ndate = "2020-01-01"\n[versions]\npatched = []'
    advisory.write_text(f"```toml\n{fields}\n```\n\n# Planted\n\nA test.\n")
    git = ["git", "-C", database, "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for arguments in (["init"], ["add", "."], ["commit", "-m", "plant"]):
        subprocess.run([*git, *arguments], check=True, capture_output=True)
    # The check runs offline, and needs the crates of all platforms.
    run_program("cargo", "fetch", "--locked", "--quiet")
    cargo_home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    for name in ("registry", "bin", "config.toml"):
        if (cargo_home / name).exists():
            (tmp_path / name).symlink_to(cargo_home / name)

    environment = {**os.environ, "CARGO_HOME": str(tmp_path), "CARGO_NET_OFFLINE": "true", "GIT_ALLOW_PROTOCOL": "file"}
    done = subprocess.run([ROOT / "scripts/check-dependencies"], env=environment, capture_output=True, text=True)
    assert (done.returncode != 0, "RUSTSEC-2020-9999" in done.stderr) == (is_found, is_found), done.stderr
    assert "SKIPPED" not in done.stdout
