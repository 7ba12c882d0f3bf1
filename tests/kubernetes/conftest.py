"""Each test runs in a network namespace of its own, from which nothing else can be reached."""

import os
from contextlib import closing

import pytest
from control_plane import ControlPlane
from peers import container_tool
from sandbox import Host, private_network


@pytest.fixture
def host(tmp_path):
    if os.geteuid() != 0:
        pytest.skip("needs root")
    # The tools are installed while there is still a network.
    container_tool("helm")
    with private_network(), closing(Host(tmp_path)) as made:
        yield made


@pytest.fixture
def api(host):
    with closing(ControlPlane(host.directory)) as plane:
        plane.start()
        yield plane
