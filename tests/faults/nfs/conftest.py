"""Runs each test of this folder in a guest of its own, under a second pytest without this file."""

import pytest
from tests.faults.nfs.guest import PYTEST, run_in_guest

LIMIT_S = 580


def pytest_itemcollected(item):
    item.add_marker(pytest.mark.timeout(LIMIT_S + 60))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if run_in_guest([*PYTEST, "--capture=no", pyfuncitem.nodeid], limit_s=LIMIT_S):
        pytest.fail("the test failed in the guest: see its output", pytrace=False)
    return True
