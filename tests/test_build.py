"""The Rust tests, the lints and the installation of client libraries, as entries of the queue."""

import os
import re
import sys

import pytest
from harness import ROOT, cache_dir
from programs import run_program

sys.path.append(str(ROOT / "tests" / "clients"))

import libraries

# At low priority, a command may get little of the CPU for most of a run.
pytestmark = pytest.mark.timeout(5400)
# The Rust test binaries; `kvorum` is that of the library.
TIMED = ("kvorum", "integration")
# These wait for nothing, so they can run at low priority.
COMPUTING = ("balance", "differential")
# Simulations, model checkers and the longest property tests, which are too heavy for the quick suite. They only compute
# too, and so use the CPU time that the quiet tests leave.
SEARCHES = {
    "kvorum": (
        "raft::tests::simulation::",
        "shard::slots::model::",
        "shard::locks::model::",
        "backup::marks::model::",
        "command::docs::page::costs::",
        "storage::store::tests::a_store_that_rolls_back_is_like_one_that_never_wrote",
        "storage::store::tests::a_fork_answers_as_the_real_store_and_leaves_it_alone",
        "storage::store::slots::tests::wrong_and_damaged_chunks_are_refused",
        "storage::rows::btree::tests::deferred_rows_are_read_in_place_and_outlast_a_restart_and_a_mirror",
        "storage::field_expiry::tests::random_hashes_match_the_model",
        "storage::sets::tests::random_sets_match_the_model",
        "storage::hash::small_set::tests::both_forms_agree_with_a_model",
        "search::tests::a_graph_keeps_its_recall_through_replacements_and_its_file",
        "types::hll::tests::forms_agree",
        "types::bloom::tests::the_false_positive_rate_stays_within_the_requested_one",
    ),
    "integration": (
        "engine_conformance::random_histories_match_the_model",
        "engine_conformance::streams::engines_agree_on_streams",
        "faults::random::long_",
        "walks::",
    ),
}


@pytest.mark.peer
@pytest.mark.builds("client_libraries")
@pytest.mark.needs
def test_client_libraries_install():
    """Before the other tests, so that none spends its time limit on a download."""
    clients, programs = cache_dir() / "clients", cache_dir() / "programs"
    libraries.install_python(clients / "python")
    libraries.install_python(clients / "embedding", libraries.EMBEDDING_PACKAGES)
    libraries.install_python(clients / "glide", libraries.GLIDE_PACKAGES)
    libraries.install_python(programs / "python", libraries.PYTHON_PROGRAMS)
    libraries.install_python(programs / "arq", libraries.ARQ_PACKAGES)
    assert (libraries.install_node(clients / "node") / "ioredis").is_dir()
    assert (libraries.install_node(programs / "node", libraries.NODE_PROGRAMS) / "bullmq").is_dir()


@pytest.mark.builds("rust_tests")
@pytest.mark.needs
@pytest.mark.low_priority
def test_rust_tests_compile(rust_tests):
    assert set(rust_tests) == {*TIMED, *COMPUTING}, "add a new test binary to TIMED or COMPUTING"
    declared = set(re.findall(r"(?m)^mod (\w+);", (ROOT / "tests/integration.rs").read_text()))
    assert {it.stem for it in ROOT.glob("tests/*.rs")} - declared == {"integration"}, "declare it in tests/integration.rs"


@pytest.mark.needs
@pytest.mark.parametrize(
    ("binary", "searches"),
    [
        *(pytest.param(it, (), id=it) for it in TIMED),
        *(pytest.param(it, (), id=it, marks=pytest.mark.low_priority) for it in COMPUTING),
        *(
            pytest.param(it, searches, id=f"{it}-searches", marks=[pytest.mark.heavy, pytest.mark.low_priority])
            for it, searches in SEARCHES.items()
        ),
    ],
)
def test_rust_tests_pass(rust_tests, summary, binary, searches):
    """Runs a binary as `cargo test` does, with its tests in one process, but without waiting for cargo's lock."""
    filters = searches or [f"--skip={it}" for it in SEARCHES.get(binary, ())]
    # Many tests wait for timers, and would leave two cores idle.
    threads = f"--test-threads={max(4, len(os.sched_getaffinity(0)))}"
    only_computes = bool(searches) or binary in COMPUTING
    limit_s = None if only_computes else 1800
    output = run_program(rust_tests[binary], threads, *filters, limit_s=limit_s, low_priority=only_computes)
    passed = int(re.findall(r"test result: ok\. (\d+) passed", output)[-1])
    assert passed > 0
    assert [it for it in searches if it not in output] == [], "these entries of SEARCHES match no test"
    summary.append(f"{passed:4} Rust {'searches' if searches else 'tests'} pass in {binary}")
    summary += [f"     ignored {name}: {why}" for name, why in re.findall(r"(?m)^test (\S+) \.\.\. ignored, (.*)", output)]


@pytest.mark.heavy
@pytest.mark.low_priority
@pytest.mark.needs
@pytest.mark.parametrize("target", ["lint-format", "lint-scripts", "lint-dependencies"])
def test_lint(target, summary):
    output = run_program("make", target, low_priority=True)
    summary += re.findall(r"(?m)^(?:NOTE|advisories):.*", output)


@pytest.mark.heavy
@pytest.mark.low_priority
@pytest.mark.needs("rust_tests")
def test_lint_with_the_compiler():
    """Waits for the build of the Rust tests, because cargo locks its build directory."""
    run_program("make", "--keep-going", "lint-clippy", "lint-rustdoc", "lint-fuzz", low_priority=True)
