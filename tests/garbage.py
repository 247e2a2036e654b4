"""Keeps garbage collection cheap in a process that holds thousands of modules and tests."""

import gc
from collections.abc import Generator
from contextlib import contextmanager

import pytest

# The same as in the command line. Python's default collects after a few hundred allocations.
YOUNG_OBJECTS = 50_000


@contextmanager
def long_lived() -> Generator[None]:
    """Keeps the collector away from the objects created here, which stay until the end."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    gc.set_threshold(YOUNG_OBJECTS)
    with long_lived():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    """Exempts what outlives a file's tests, because the simulator collects after every run."""
    yield
    if nextitem is None or nextitem.path != item.path:
        gc.collect()
        gc.freeze()
