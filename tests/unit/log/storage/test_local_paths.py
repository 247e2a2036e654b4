"""Where a directory store keeps records of the streaming service, and names with capitals."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.kit.conformance.object_store import listing, read

from woodpecker.base.host.file_names import mark_case, unmark_case
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import AlreadyExists, Conflict, InvalidRequest
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.streaming.codec.records import COUNTERS

KEY = COUNTERS.path


async def keys(store, prefix):
    return [info.key for info in await listing(store, prefix)]


@pytest.fixture
async def open_store(tmp_path, monkeypatch):
    """Opens the same directory again. ``tests/compatibility/portable`` uses a file system that really ignores case."""
    stores = []

    def open_one(*, ignores_case=False):
        monkeypatch.setattr(
            "woodpecker.log.storage.local_paths.ignores_case", lambda _: ignores_case
        )
        stores.append(LocalObjectStore(tmp_path, SystemRuntime()))
        return stores[-1]

    yield open_one
    for store in stores:
        await store.close()


async def test_records_of_the_streaming_service_can_be_replaced(open_store):
    store = open_store()
    await store.replace(KEY, b"two", etag=await store.create(KEY, b"one"))
    assert await read(store, KEY) == b"two"


async def test_a_record_that_an_older_version_left_as_a_plain_file_lives_on(open_store, tmp_path):
    (tmp_path / "stream").mkdir()
    (tmp_path / KEY).write_bytes(b"old")
    store = open_store()
    value, info = await store.get(KEY)
    assert (value, await keys(store, "stream/")) == (b"old", [KEY])
    with pytest.raises(AlreadyExists):
        await store.create(KEY, b"again")

    rivals = (open_store().replace(KEY, b"new", etag=info.etag) for _ in range(3))
    outcomes = await asyncio.gather(*rivals, return_exceptions=True)
    assert sum(isinstance(outcome, Conflict) for outcome in outcomes) == 2
    assert (await read(store, KEY), await keys(store, "")) == (b"new", [KEY])

    await store.delete([KEY])
    assert (await store.head(KEY), await keys(store, "")) == (None, [])


@pytest.mark.parametrize("name", [".DS_Store", "._a.versions", ".nfs00000001", ".fuse_hidden01"])
async def test_files_that_the_system_leaves_are_not_listed(open_store, tmp_path, name):
    store = open_store()
    await store.create("meta/logs/a", b"one")
    for directory in (tmp_path, tmp_path / "meta/logs"):
        (directory / name).write_bytes(b"x")
    assert await keys(store, "") == ["meta/logs/a"]


@pytest.mark.parametrize(
    ("first", "path"), [(False, "meta/A/Orders.versions"), (True, "meta/A^ae/Orders^ae.versions")]
)
async def test_a_store_moves_between_both_kinds_of_file_system(open_store, tmp_path, first, path):
    etag = await open_store(ignores_case=first).create("meta/A/Orders", b"one")
    assert (tmp_path / path).is_dir()
    store = open_store(ignores_case=not first)
    await store.replace("meta/A/Orders", b"two", etag=etag)
    await store.create("meta/A/ORDERS", b"other")
    assert await keys(store, "meta/A/") == ["meta/A/ORDERS", "meta/A/Orders"]
    assert await read(store, "meta/A/Orders") == b"two"


async def test_a_name_that_would_share_the_file_of_an_unmarked_one_is_refused(open_store):
    await open_store().create("meta/Orders", b"one")
    with pytest.raises(InvalidRequest, match="cannot tell 'orders' from 'Orders'"):
        await open_store(ignores_case=True).delete(["meta/orders"])


@given(st.text("aAzZ0.:_", min_size=1, max_size=200) | st.just("A" * 200))
def test_a_marked_name_keeps_its_spelling_and_fits_into_a_file_name(name):
    marked = mark_case(name)
    assert unmark_case(marked.lower()) == unmark_case(marked.upper()) == name
    assert len(marked + ".versions") <= 255
