"""All tests share one lab, and run in its network."""

import os
from contextlib import closing

import images
import pytest
from lab import Lab, install_packages


@pytest.fixture(scope="session")
def prepared_lab(tmp_path_factory):
    if os.geteuid() != 0:
        pytest.skip("needs root")
    install_packages()
    with closing(Lab(tmp_path_factory.mktemp("lab"))) as lab:
        images.make_debian(lab)
        images.make_kvorum(lab, images.make_packages(lab))
        yield lab


@pytest.fixture
def lab(prepared_lab):
    yield prepared_lab
    prepared_lab.run("podman", "rm", "--all", "--force", "--volumes", "--time=0")
