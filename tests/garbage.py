"""Keeps garbage collection cheap in a process that holds thousands of modules and tests."""

from __future__ import annotations

import gc
from collections.abc import Generator

import pytest

# The same as in the command line. Python's default collects after a few hundred allocations.
YOUNG_OBJECTS = 50_000


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Nearly everything that is created while tests are imported stays until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    """Exempts what outlives a file's tests, because the simulator collects after every run."""
    yield
    if nextitem is None or nextitem.path != item.path:
        gc.collect()
        gc.freeze()
