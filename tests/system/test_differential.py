"""Random commands get the same replies from kvorum as from Redis and Valkey. KVORUM_SEED is added to every seed."""

from random import Random

import pytest
from cases import FIXED_SEED, WIDE, seed_of
from harness import ENGINES
from programs import run_program

RUN = "tests/differential/run"
pytestmark = pytest.mark.usefixtures("rust_tests")


@pytest.mark.peer
@pytest.mark.parametrize("peer", ["redis8", "valkey"])
def test_standalone_replies_match(peer):
    run_program(RUN, "--peer", peer, "--commands", 100_000, "--seed", 804910919119 + FIXED_SEED)


# An election makes replies differ.
@pytest.mark.quiet
@pytest.mark.timeout(1800)
def test_replies_of_six_nodes_match():
    """The long form is `make differential-cluster`."""
    seed = seed_of("differential", FIXED_SEED)
    engine = Random(seed).choice(ENGINES)
    run_program(RUN, "--cluster", *WIDE, "--peer", "redis8", "--engines", engine, "--commands", 2000, "--seed", seed)
