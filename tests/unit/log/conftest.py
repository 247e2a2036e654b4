"""Runs the asynchronous tests and fixtures of some files on virtual time."""

import asyncio

from woodpecker.testing.virtual import VirtualLoop

ON_VIRTUAL_TIME = {"test_reader.py"}


def pytest_asyncio_loop_factories(item):
    return {"loop": VirtualLoop if item.path.name in ON_VIRTUAL_TIME else asyncio.new_event_loop}
