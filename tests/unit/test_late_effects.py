"""A call whose effect may still come raises ``OutcomeUnknown``, which older handlers catch too."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.kafka.distant_kit import a_distant_service, set_trip_ms

from woodpecker.app.client import connect_through
from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.observability.base import SILENT
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.backup.place import BackupRepository


def is_caught_as_before(error):
    """Release 0.3.0 raised Unavailable here, and 0.4.0 OutcomeUnknown."""
    return isinstance(error, Unavailable) and error.code == "outcome_unknown"


class Vanishing(MemoryObjectStore):
    """Once ``last_reply`` is set, it stores one more object and then cannot be reached."""

    last_reply = ""
    is_gone = False

    async def create(self, key, data, **options):
        self._check_reachable()
        etag = await super().create(key, data, **options)
        self.is_gone = bool(self.last_reply)
        if self.last_reply == "lost":
            raise OutcomeUnknown("the connection was cut")
        return etag

    async def get(self, key, **options):
        self._check_reachable()
        return await super().get(key, **options)

    def _check_reachable(self):
        if self.is_gone:
            raise Unavailable("the connection was refused")


@pytest.mark.parametrize("reply", ["lost", "received"])
@on_virtual_time
async def test_an_object_that_was_put_before_an_outage(reply):
    bucket = Vanishing()
    options = {"runtime": VirtualRuntime(), "background": False, "observer": SILENT}
    async with connect_through(bucket, "s3://bucket/wal", **options) as client:
        objects = (await client.create_log("a")).objects
        bucket.last_reply = reply
        with pytest.raises(OutcomeUnknown, check=is_caught_as_before):
            await objects.put("state", b"x")
        with pytest.raises(Unavailable) as caught:
            await objects.put("other", b"x")
        assert not isinstance(caught.value, OutcomeUnknown)
        bucket.is_gone = False
        assert [one.name for one in await objects.list()] == ["state"]


@on_virtual_time
async def test_a_catalog_of_backups_that_was_written_before_an_outage():
    bucket = Vanishing()
    place = BackupRepository(bucket, VirtualRuntime())
    await place.prepare()
    bucket.last_reply = "lost"
    with pytest.raises(OutcomeUnknown, check=is_caught_as_before):
        await place.change(lambda catalog: replace(catalog, next_number=2))


@on_virtual_time
async def test_a_change_of_a_channel_that_outlasts_its_call():
    async with a_distant_service() as service:
        await service.native.create_channel("t")
        set_trip_ms(service, 100_000)
        with pytest.raises(OutcomeUnknown, check=is_caught_as_before):
            await service.native.alter_channel("t", retention_age_s=60)
        set_trip_ms(service, 0)
        await asyncio.sleep(100)
