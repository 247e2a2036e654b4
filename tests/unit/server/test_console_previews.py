"""What the console says about consumers whose next messages have been removed."""

from contextlib import asynccontextmanager, nullcontext
from functools import partial
from types import SimpleNamespace

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_group_admin import admin_of, commit

from woodpecker.errors import InvalidRequest
from woodpecker.server.console import changes
from woodpecker.server.console.asked import Resetting, ResettingGroup
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.node.read.moving_starts import delete_below
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def a_trimmed_topic(start):
    """Partition 0 holds the offsets from ``start`` to 9, and partition 1 holds three messages."""
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=2)
        channel = await service.native.open_channel("t")
        for name in ("ordinary", "shared"):
            async with channel.subscribe(name, shared=name == "shared"):
                pass
        for index, count in ((0, 5), (0, 5), (1, 3)):
            await client.produce("t", batch(*[b"x"] * count), index)
        # Only DeleteRecords cuts within a batch, and it would stop at the subscriptions.
        part = await service.context.partitions.open("t", 0)
        assert await delete_below(part._leader, part.vcid, start) == start
        yield service


def backend_of(service):
    return SimpleNamespace(
        runtime=service.runtime,
        service=lambda: nullcontext(service.native),
        ask=partial(ask_coordinator, service.native.environment),
        reception=SimpleNamespace(
            check=lambda *_: None, why_not=lambda *_: "", allows=lambda *_: True
        ),
        view=SimpleNamespace(may_change=False),
    )


@pytest.mark.parametrize("start", [2, 6, 10])
@on_virtual_time
async def test_the_reset_of_a_subscription_counts_only_messages_that_remain(start):
    async with a_trimmed_topic(start) as service:
        for name in ("shared", "ordinary"):
            for to, skipped in (
                ("earliest", 0),
                ("2001-01-01T00:00:00Z", 0),
                ("tick:1", 0),
                ("latest", 13 - start),
            ):
                asked = Resetting(name="t", subscription=name, to=to)
                found = await changes.reset_subscription(backend_of(service), asked)
                assert f"redeliver 0 messages and skip {skipped}." in found.effect


@pytest.mark.parametrize(
    ("committed", "topic", "to", "again", "skipped"),
    [
        (1, "t", "earliest", 0, 0),
        (1, "t", "latest", 0, 7),
        (1, "t:0", "8", 0, 2),
        (8, "t", "2", 2, 2),
        (99, "t", "earliest", 4, 0),
    ],
)
@on_virtual_time
async def test_the_reset_of_a_group_counts_only_messages_that_remain(
    monkeypatch, committed, topic, to, again, skipped
):
    async with a_trimmed_topic(6) as service:

        async def connect(_):
            return admin_of(service)

        monkeypatch.setattr(changes, "admin_of", connect)
        # The group has no commit in partition 1, so all messages there are unread.
        await commit(service.connect(), "g", "t", committed)
        asked = ResettingGroup(name="g", topic=topic, to=to)
        found = await changes.reset_group(backend_of(service), asked)
        assert f"redeliver {again} offsets and skip {skipped}." in found.effect


@on_virtual_time
async def test_a_seq_is_refused_for_several_partitions_as_by_the_reset_itself():
    async with a_trimmed_topic(0) as service:
        asked = Resetting(name="t", subscription="ordinary", to="1")
        with pytest.raises(InvalidRequest, match="single partition"):
            await changes.reset_subscription(backend_of(service), asked)
