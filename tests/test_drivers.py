"""Each entry of `drivers.py` as one test."""

import pytest
from drivers import DRIVERS


# A driver has its own limit, which also kills its process group.
@pytest.mark.timeout(0)
@pytest.mark.parametrize("driver", [pytest.param(it, id=it.name, marks=getattr(pytest.mark, it.lane)) for it in DRIVERS])
def test_driver(driver, summary):
    driver.run(summary.append)
