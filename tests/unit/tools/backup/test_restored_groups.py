"""A group learns its place in a restored topic, and keeps what has happened to it since the backup."""

import pytest
from tests.unit.streaming.node.kit import P, one_node

from woodpecker.streaming.core.groups import share
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.groups.share import SharedTopic, ShareGroup
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.requests.backup import RestoreGroup, RestoreShareGroup
from woodpecker.testing.virtual import on_virtual_time


def group(name, offsets, metadata=""):
    return RestoreGroup(
        pchannel=P,
        group=name,
        vcids=[*offsets],
        offsets=[*offsets.values()],
        metadata=[metadata] * len(offsets),
    )


def share_group(name, vcid, **fields):
    return RestoreShareGroup(pchannel=P, group=name, topic="t", first_vcid=vcid, **fields)


async def durable_fold(member, *requests):
    for request in requests:
        await member.endpoint.call(request)
        assert member.leader.sequencer.acked == member.leader.sequencer.fold.next_seq
    return member.leader.sequencer.fold


@on_virtual_time
async def test_offsets_of_any_size_are_stored_but_replace_none():
    many, long = {vcid: 2 * vcid for vcid in range(20, 60)}, "x" * 4_000
    async with one_node() as (_, member):
        fold = await durable_fold(member, group("g", {20: 99}), group("g", many, long))
        expected = {vcid: Committed(offset, -1, long) for vcid, offset in many.items()}
        assert dict(fold.groups["g"].offsets) == expected | {20: Committed(99, -1, "")}


@on_virtual_time
async def test_a_share_group_keeps_its_own_settings_and_the_newest_topic_of_a_name():
    async with one_node() as (_, member):
        member.leader.write_records([share.SetShareSettings(group="g", changes={"a": "own"})])
        saved = ("a", "saved"), ("b", "saved")
        first = share_group("g", 20, partitions=3, applied=saved, settings=saved)
        late = (share_group("g", vcid, settings=(("c", "late"),)) for vcid in (20, 19))
        fold = await durable_fold(member, first, *late)
        assert fold.share_groups["g"] == ShareGroup(
            is_created=True,
            settings={"a": "own", "b": "saved"},
            topics={"t": SharedTopic(vcid=20, partitions=3, applied=dict(saved))},
        )
        await durable_fold(member, share_group("g", 30))
        assert fold.share_groups["g"].topics == {"t": SharedTopic(vcid=30)}


@on_virtual_time
async def test_a_group_is_refused_if_its_name_is_of_the_other_kind_or_has_no_room(monkeypatch):
    monkeypatch.setattr(share, "GROUPS_MAX", 2)
    async with one_node() as (_, member):
        known = group("plain", {20: 1}), share_group("shared", 20), share_group("second", 20)
        before = (await durable_fold(member, *known)).copy()
        for request, text in (
            (group("shared", {30: 1}), "is a share group now"),
            (share_group("plain", 30), "is a consumer group now"),
            (share_group("third", 30), "no room"),
        ):
            with pytest.raises(Refused, match=text):
                await member.endpoint.call(request)
        assert member.leader.sequencer.fold == before
