"""A change of the retention age reaches all partitions or none [C132]."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, service_on

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.coordinator.changing import Changes
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time


def ages(service):
    (owner,) = service.node.owners.values()
    return {one.retention_age_s for one in owner.serving.sequencer.fold.vchannels.values()}


async def interrupt_change(service, age_s, **change):
    """Change the age of one partition of three, and return the orders that did not arrive."""
    call, orders = Owners.call, []

    async def crash_half_way(owners, pchannel, make):
        if getattr(make(0), "kind", "") == "vc-keep":
            orders.append(lambda: call(owners, pchannel, make))
            if len(orders) > 1:
                raise Refused(
                    Refusal(kind=ErrorCode.INVALID, message="the coordinator has crashed")
                )
        return await call(owners, pchannel, make)

    await service.native.create_channel("t", partitions=3, retention_age_s=age_s)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(InvalidRequest, match="crashed"):  # noqa: PT012  the patch must end with the call
        patch.setattr(Owners, "call", crash_half_way)
        await service.native.alter_channel("t", **change)
    assert ages(service) == {None, 3}
    # The description has the age for as long as any log applies it.
    assert (await service.native.open_channel("t")).retention_age_s == 3
    return orders[1:]


@pytest.mark.parametrize("more", [{}, {"compact": True}])
@on_virtual_time
async def test_an_interrupted_removal_is_undone_and_its_delayed_orders_are_refused(more):
    async with a_service() as service:
        (delayed,) = await interrupt_change(service, 3, retention_age_s=0, **more)
        await asyncio.sleep(5)
        with pytest.raises(Refused, match="later change"):
            await delayed()
        assert ages(service) == {3}


@pytest.mark.parametrize("is_marked", [True, False])
@on_virtual_time
async def test_the_next_coordinator_gives_all_logs_the_age_of_the_record(monkeypatch, is_marked):
    async with a_store() as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        with monkeypatch.context() as patch:
            patch.setattr(Changes, "repair", lambda *_: asyncio.sleep(0))
            async with service_on(store) as service:
                await interrupt_change(service, None, retention_age_s=3)
        if not is_marked:
            # This is what release 27bd2caa left behind.
            await records.change(
                VCHANNELS.key("t"),
                lambda old: replace(old, retention_age_s=None, is_policy_unsettled=False),
            )
        async with service_on(store) as service:
            await asyncio.sleep(5)
            age_s = 3 if is_marked else None
            assert ages(service) == {age_s}
            for name in ("t", "t:1", "t:2"):
                record = (await records.load(VCHANNELS.key(name))).record
                assert (record.retention_age_s, record.is_policy_unsettled) == (age_s, False)
