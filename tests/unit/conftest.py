import asyncio

import pytest


@pytest.fixture
def no_threads(monkeypatch):
    """Virtual time cannot wait for a thread, so files are read and written in the loop."""

    async def at_once(work, *args):
        return work(*args)

    monkeypatch.setattr(asyncio, "to_thread", at_once)
