"""Storages that logs were given later are believed only once they have shown whose they are."""

import shutil

import pytest

import woodpecker as wp
from woodpecker.errors import InvalidRequest


@pytest.fixture
def far(tmp_path):
    """A disk mounted at ``far``; ``far.gone()`` leaves the empty mount point."""
    return tmp_path / "far"


def marker(far):
    return list((far / "objects/stores").glob("*"))


async def fill(store, far, mode="object"):
    async with wp.connect(store, background=False) as client:
        log = await client.create_log("x", mode=mode)
        await log.alter(storage=far.as_uri())
        async with await log.open_writer() as writer:
            await writer.append_many([b"a", b"b"])
        return log


async def read(store, *, write=b""):
    async with wp.connect(store, background=False) as client:
        log = await client.open_log("x")
        if write:
            async with await log.open_writer() as writer:
                await writer.append(write)
        return [entry.payload async for entry in log.read()]


async def test_an_empty_mount_point_is_not_taken_for_an_empty_log(tmp_path, far):
    store = tmp_path / "store"
    await fill(store, far)
    assert len(marker(far)) == 1
    far.rename(tmp_path / "unmounted")
    far.mkdir()
    for write in (b"", b"c"):
        with pytest.raises(
            (InvalidRequest, wp.NotWritten), match="does not hold what log 'x' keeps there"
        ):
            await read(store, write=write)
    shutil.rmtree(far)
    (tmp_path / "unmounted").rename(far)
    assert await read(store, write=b"c") == [b"a", b"b", b"c"]


async def test_a_storage_of_before_gets_its_marker_once_its_segments_are_found(tmp_path, far):
    store = tmp_path / "store"
    await fill(store, far)
    [old] = marker(far)
    old.unlink()
    assert await read(store) == [b"a", b"b"]
    assert marker(far) == [old]


async def test_a_storage_of_before_that_was_never_written_to_can_be(tmp_path, far):
    store = tmp_path / "store"
    async with wp.connect(store, background=False) as client:
        log = await client.create_log("x", mode="object")
        await log.alter(storage=far.as_uri())
    [old] = marker(far)
    old.unlink()
    assert await read(store, write=b"a") == [b"a"]
    assert marker(far) == [old]


async def test_a_person_can_say_that_an_empty_place_is_right(tmp_path, far):
    store = tmp_path / "store"
    async with wp.connect(store, background=False) as client:
        log = await client.create_log("x", mode="object")
        await log.alter(storage=far.as_uri())
        writer = await log.open_writer()
        await writer.append(b"a")
        del writer  # killed, and the disk with it
    shutil.rmtree(far)
    with pytest.raises(InvalidRequest, match="log alter x --storage URL"):
        await read(store, write=b"b")
    async with wp.connect(store, background=False) as client:
        await (await client.open_log("x")).alter(storage=far.as_uri())
    assert await read(store, write=b"b") == [b"b"]


async def test_two_stores_may_keep_segments_in_one_place(tmp_path, far):
    for name in ("one", "two"):
        await fill(tmp_path / name, far)
    assert len(marker(far)) == 2
    assert await read(tmp_path / "one") == await read(tmp_path / "two") == [b"a", b"b"]


async def test_a_read_only_client_leaves_no_marker(tmp_path, far):
    store = tmp_path / "store"
    await fill(store, far)
    for found in marker(far):
        found.unlink()
    async with wp.connect(store, read_only=True) as client:
        log = await client.open_log("x")
        assert [entry.payload async for entry in log.read()] == [b"a", b"b"]
    assert not marker(far)
