"""Random JSON and Bloom filter commands have the same results on every engine and in Kvrocks.

KVORUM_COMMANDS sets their number, and KVORUM_SEED repeats a run. differences.py has the tolerated differences.
"""

import os
import sys
from contextlib import ExitStack

import pytest
from cases import FIXED_SEED as SEED
from comparison import Comparison
from differences import RULES
from generator import Generator
from harness import ENGINES, ROOT, Server
from peers import Unavailable

sys.path.append(str(ROOT / "benches"))

from compare.contenders import Kvrocks

COMMANDS = int(os.environ.get("KVORUM_COMMANDS", 2000))
MOST_FAILURES = 10
# The share of each command's requests that must have a result, with only cosmetic differences.
LEAST_COMPARED = 0.05
# The share of Bloom filter requests that may differ by a false positive.
MOST_FALSE_POSITIVES = 0.005


@pytest.fixture
def comparison(tmp_path):
    with ExitStack() as stack:

        def connect(server):
            return stack.enter_context(stack.enter_context(server).client())

        try:
            kvrocks = connect(Kvrocks("kvrocks", tmp_path / "kvrocks"))
        except Unavailable as error:
            pytest.skip(str(error))
        engines = {engine: connect(Server("kvorum", tmp_path / engine, engine=engine)) for engine in ENGINES}
        yield Comparison(engines, kvrocks, RULES)


def extension_commands(client):
    names = (command[0].decode().upper() for command in client.call("COMMAND"))
    return {name for name in names if name.startswith(("JSON.", "BF."))}


def report(comparison):
    columns = (comparison.sent, comparison.identical, comparison.compared)
    print(f"{'command':30}{'sent':>10}{'identical':>10}{'compared':>10}")
    for name in sorted(comparison.sent):
        print(f"{name:30}" + "".join(f"{column[name]:10}" for column in columns))
    print(f"{'total':30}" + "".join(f"{column.total():10}" for column in columns))
    print(f"{comparison.not_sent} requests were not sent, because they crash Kvrocks\n\ntolerated differences")
    for rule in RULES:
        print(f"{rule.name:30}{comparison.tolerated[rule.name]:10}  {rule.apply.__doc__.splitlines()[0]}")
    for case, theirs, expected, applied in comparison.failures:
        print(f"\n{case.request.ours}\n  before:   {case.before}\n  kvorum:   {case.ours}\n  Kvrocks:  {theirs}")
        if applied:
            print(f"  expected: {expected}, by {', '.join(applied)}")


@pytest.mark.peer
@pytest.mark.timeout(600 + COMMANDS // 50)
def test_same_results_as_kvrocks(comparison):
    ours, theirs = map(extension_commands, (comparison.engines["hash"], comparison.kvrocks))
    print(f"\nKVORUM_SEED={SEED}; only in kvorum: {sorted(ours - theirs)}; only in Kvrocks: {sorted(theirs - ours)}")
    generator = Generator(SEED)
    while comparison.sent.total() < COMMANDS and len(comparison.failures) < MOST_FAILURES:
        if generator.chance(0.8):
            comparison.step(generator.json_request(comparison.documents))
        else:
            comparison.step(generator.bloom_request(comparison.filters))
    report(comparison)

    if comparison.failures:
        pytest.fail(f"{len(comparison.failures)} unexplained differences with KVORUM_SEED={SEED}", pytrace=False)
    for name in sorted(ours & theirs | set(comparison.sent)):
        assert comparison.compared[name] > LEAST_COMPARED * comparison.sent[name], f"{name} was hardly compared"
    bloom_requests = sum(count for name, count in comparison.sent.items() if name.startswith("BF."))
    assert comparison.tolerated["false_positive"] <= 2 + MOST_FALSE_POSITIVES * bloom_requests
