"""A process whose directory is deleted or moved acknowledges nothing, and spares its successor."""

import shutil
from contextlib import AsyncExitStack, suppress

import pytest
from tests.integration.sharing.kit import here, payloads_of, send, until

import woodpecker as wp


@pytest.fixture(params=["deleted", "moved"])
def remove(request, tmp_path):
    if request.param == "deleted":
        return shutil.rmtree
    return lambda path: path.rename(tmp_path / "aside")


@pytest.mark.parametrize("mode", ["file", "object"])
async def test_a_writer_acknowledges_nothing_more(tmp_path, remove, mode):
    path = tmp_path / "store"
    async with AsyncExitStack() as old:
        store = await old.enter_async_context(wp.connect(str(path)))
        log = await store.create_log("orders", mode=mode, append_timeout_ms=2000)
        writer = await log.open_writer()
        await writer.append(b"kept")
        remove(path)
        with pytest.raises(wp.WoodpeckerError, match="deleted or moved"):
            await writer.append(b"lost")
        with pytest.raises(wp.InvalidRequest, match="deleted or moved"):
            await store.create_log("other")
        with suppress(wp.WoodpeckerError):
            await old.aclose()
    assert not path.exists()


async def test_a_service_leaves_a_new_store_at_its_path_alone(tmp_path, remove, caplog):
    path = tmp_path / "store"
    async with AsyncExitStack() as old:
        service = await old.enter_async_context(here(str(path)))
        stale = await old.enter_async_context(service.connect(timeout_s=2))
        for name in "abc":
            await send(await stale.create_channel(name), b"old")
        remove(path)
        async with here(str(path)) as new, new.connect() as client:
            await send(await client.create_channel("orders"), b"new")
        files = set(path.rglob("*"))
        with pytest.raises(wp.Unavailable):
            await stale.create_channel("d")
        await until(lambda: "deleted or moved" in caplog.text)
    assert set(path.rglob("*")) == files
    async with here(str(path)) as new, new.connect() as client:
        assert await payloads_of(await client.open_channel("orders")) == [b"new"]
