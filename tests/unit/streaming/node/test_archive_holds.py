"""Subscriptions hold their messages against retention, and holding them costs no requests."""

import asyncio

import pytest
from tests.unit.streaming.node.kit import VCID, P, until
from tests.unit.streaming.node.test_archive_rounds import archived, copied, shared_log, start_of

from woodpecker.streaming import requests
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.batch_meta import Keep
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.node.archive.starts import Starts
from woodpecker.testing.virtual import on_virtual_time

NAMED = {"pchannel": P, "vcid": VCID, "cursor": "s"}


async def subscribe(member):
    start = Start(form=StartForm.EARLIEST)
    return await member.endpoint.call(
        requests.OpenCursor(**NAMED, start=start, holder="h", nonce="n")
    )


@pytest.mark.parametrize("is_copied", [True, False])
@on_virtual_time
async def test_a_subscription_that_is_created_while_a_cut_is_decided_holds_its_messages(
    is_copied, monkeypatch
):
    read, created = Starts.checked, []

    async def read_and_subscribe(*arguments):
        # A round decides before it writes its slices. Dropping slices decides after its last await.
        if is_copied and not created:
            created.append(await subscribe(member))
        held = await read(*arguments)
        if not created:
            created.append(await subscribe(member))
        return held

    monkeypatch.setattr(Starts, "checked", read_and_subscribe)
    async with shared_log(archive_slice_bytes=1) as (_, member, producing):
        for _ in range(4):
            await producing.put(bytes(70_000))
        if is_copied:
            await copied(member)
        policy = SetPolicy(policy=Policy(retention_bytes=70_000))
        member.leader.sequencer.write_entry(policy, vcid=VCID)
        await asyncio.sleep(10)
        assert start_of(member)[0] <= created[0].done.seq
        assert len(await archived(member)) == 4


@on_virtual_time
async def test_an_idle_subscription_that_holds_expired_messages_costs_no_request():
    quick = {"checkpoint_age_ms": 2_000, "free_interval_ms": 1_000, "free_patience_ms": 0}
    async with shared_log(**quick) as (_, member, producing):
        member.leader.sequencer.write_entry(Keep(retention_age_s=5), vcid=VCID)
        await subscribe(member)
        await producing.put(b"held")
        await asyncio.sleep(30)
        sent = member.site.on_metadata.requests
        before = len(sent)
        await asyncio.sleep(60)
        assert [key for _, key in sent[before:] if "cursor" in key] == []
        assert any("cursor" in key for _, key in sent)
        assert await archived(member) == [(0, b"held")]
        await member.endpoint.call(requests.DeleteCursor(**NAMED))
        await until(lambda: start_of(member)[1] == 1, within_s=3)
