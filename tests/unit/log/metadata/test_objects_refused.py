"""A store that refuses conditions which hold: told as such, and never tried without end."""

import pytest

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import Conflict, Unavailable
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.objects import ObjectMetadata
from woodpecker.log.rules.commands import CreateLog, OpenWriter
from woodpecker.log.rules.manifest import Options
from woodpecker.log.storage.memory import MemoryObjectStore

RUNTIME = SystemRuntime()


class Held(MemoryObjectStore):
    """Somebody holds a lease on what is there: each condition fails."""

    is_held = False
    writes = 0

    async def replace(self, key, data, *, etag):
        self.writes += 1
        if self.is_held:
            raise Conflict(f"{key}: HTTP 412")
        return await super().replace(key, data, etag=etag)


async def test_a_change_of_a_held_record_ends_at_its_deadline() -> None:
    store = Held(runtime=RUNTIME)
    catalog = Catalog(ObjectMetadata(store, RUNTIME), RUNTIME)
    create = CreateLog(name="a", log_id="0" * 32, now_ms=1, options=Options(), attributes={})
    manifest = await catalog.change("a", create)
    store.is_held = True
    take = OpenWriter(log_id=manifest.log_id, seen_epoch=manifest.epoch, token="1" * 32)
    with pytest.raises(Unavailable, match="look for a lock on the object"):
        await catalog.change("a", take, timeout_ms=300)
    assert store.writes < 20


async def test_a_real_conflict_stays_one() -> None:
    metadata = ObjectMetadata(MemoryObjectStore(runtime=RUNTIME), RUNTIME)
    stale = await metadata.put("meta/x", b"1", expect=None)
    await metadata.put("meta/x", b"2", expect=stale)
    for expect in (None, stale):
        with pytest.raises(Conflict):
            await metadata.put("meta/x", b"3", expect=expect)
