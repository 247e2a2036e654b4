"""A benchmark stops before it fills the disk."""

import asyncio
from types import SimpleNamespace

import pytest

from woodpecker.bench.free_space import within_free_space
from woodpecker.errors import Unavailable


async def test_work_is_cancelled_when_it_reaches_the_reserve(tmp_path, monkeypatch):
    disk = SimpleNamespace(free=60e9)
    monkeypatch.setattr("shutil.disk_usage", lambda _: disk)
    monkeypatch.setattr("woodpecker.bench.free_space.CHECK_S", 0.001)

    async def fill():
        disk.free = 3e9
        await asyncio.Event().wait()

    assert await within_free_space(tmp_path, asyncio.sleep(0, "done")) == "done"
    filling = asyncio.create_task(fill())
    with pytest.raises(Unavailable, match=r"only 3\.0 GB left"):
        await within_free_space(tmp_path, filling)
    assert filling.cancelled()
