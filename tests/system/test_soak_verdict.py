"""The soak tells a leak from a resource that levels off."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from harness import ROOT

sys.path += [str(ROOT / "benches"), str(ROOT / "tests" / "clients")]

from usage import Sample, Usage


def usage_with(descriptors):
    usage = Usage([SimpleNamespace(directory=Path("node-1"))])
    usage.samples = [Sample(minute, 0, (50, 100, 30, descriptors(minute)), True) for minute in range(1, 61)]
    return usage


def test_a_steady_leak_fails_and_a_warm_up_does_not():
    usage_with(lambda minute: 90 + 10 * min(minute, 15)).check([0])
    with pytest.raises(AssertionError, match="still growing: file descriptors of node-1$"):
        usage_with(lambda minute: 90 + 2 * minute).check([0])
