"""Puts the tests into the lanes of `make test`, in order. The fixtures for servers are in `system/conftest.py`."""

import os

import pytest
from drivers import DRIVERS, LANES, OTHER_TESTS_FOLLOW

SUMMARY = pytest.StashKey[list]()
LAST_BEGUN = pytest.StashKey[str]()


def driver_name(item):
    return item.callspec.id if item.path.name == "test_drivers.py" else None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    # Before `-m` selects, so that no test is left out of all lanes.
    for item in items:
        if not any(item.get_closest_marker(lane) for lane in LANES):
            item.add_marker("lane_1")
    result = yield
    names = [driver.name for driver in DRIVERS]

    def position(item):
        name = driver_name(item)
        return names.index(name) if name else names.index(OTHER_TESTS_FOLLOW) + 0.5

    items.sort(key=position)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Shows progress while `scripts/step` holds a lane's output back, and stops when the other lane has failed."""
    name = driver_name(item) or item.path.name
    descriptor = os.environ.get("KVORUM_PROGRESS_FD")
    if descriptor and item.config.stash.get(LAST_BEGUN, None) != name:
        item.config.stash[LAST_BEGUN] = name
        os.write(int(descriptor), f"     begun: {name}\n".encode())
    result = yield
    if os.path.exists(os.environ.get("KVORUM_STOP_FILE", "")) and not item.session.testsfailed:
        # `scripts/step` looks for these words.
        item.session.shouldstop = "the other lane failed"
    return result


@pytest.fixture
def summary(request):
    """Lines to print at the end of the run."""
    return request.config.stash.setdefault(SUMMARY, [])


def pytest_terminal_summary(terminalreporter, config):
    if lines := config.stash.get(SUMMARY, []):
        terminalreporter.section("drivers")
        for line in lines:
            terminalreporter.line(line)
