"""Going back to the source, between two services on virtual time."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.integration.access.access_kit import commit, offsets
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.service_kit import batch
from tests.unit.tools.mirror.kit import ALL, Pair, a_pair, fill_again, without_ids_and_epochs

from woodpecker.errors import Conflict
from woodpecker.kafka.wire import groups_api
from woodpecker.streaming.core import fold
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.mirror.source import FORMER_SERVERS, FORMER_TOPIC_ID
from woodpecker.streaming.requests import ChangeChannel
from woodpecker.streaming.requests.mirror import CopiedRange
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.core.revert import GroupFacts, PartitionFacts, TopicFacts, plan_revert
from woodpecker.tools.mirror.core.rules import Comparison, Selection
from woodpecker.tools.mirror.revert import Revert, copied_topics

CHANGING = (groups_api.OffsetCommitRequest, groups_api.OffsetDeleteRequest)


class Killed(BaseException):
    pass


async def revert(pair, *allowed, may_write=True, selection=ALL, before_request=None):
    """Do what the command does, and return the findings by key."""
    ours = Pair({"localhost": pair.target}, pair.target)
    if before_request is not None:
        ours.before_request = pair.before_request = before_request
    reverting = Revert(pair.link, ours.link.source, await copied_topics(pair.mirrors, selection))
    plan = await reverting.check(allowed, may_write=may_write)
    if not plan.verdict.blocking:
        await reverting.carry_out(plan)
    return {one.key: one.problem for one in plan.verdict.blocking}


@asynccontextmanager
async def moved():
    """``t`` has 10 messages and is promoted. The group ``g`` left the source at 2, and is at 7."""
    async with a_pair() as pair:
        await pair.there.produce("t", batch(*[b"x"] * 10))
        for group in ("g", "stayed"):
            await commit(pair.there, group, "t", 2)
        await pair.copy()
        await commit(pair.here, "g", "t", 7)
        await pair.promote(watch_ms=0)
        yield pair


async def is_writable(pair):
    return not (await pair.mirrors.describe(await pair.mirrors.topics()))[-1].is_mirrored


@on_virtual_time
async def test_the_move_is_undone_and_made_again():
    async with moved() as pair:
        await commit(pair.here, "new", "t", 99)
        await commit(pair.there, "stayed", "t", 4)
        await pair.there.produce("t", batch(b"late"))
        for _ in range(2):
            assert await revert(pair) == {}
        assert (await pair.here.produce("t", batch(b"refused"))).error_code
        for group, offset in {"g": 7, "new": 10, "stayed": 4}.items():
            assert await offsets(pair.there, group) == {"t": offset}
        for offset in (8, 9):
            await commit(pair.there, "g", "t", offset)
            await pair.copy()
            assert await offsets(pair.here, "g") == {"t": offset}
        await commit(pair.there, "g", "t", 10)
        assert await revert(pair) == {}
        assert [one.ends for one in await pair.promote()] == [[11]]
        assert await offsets(pair.here, "g") == {"t": 10}
        assert (await pair.here.produce("t", batch(b"new"))).base_offset == 11


@on_virtual_time
async def test_without_the_flag_it_says_what_is_repeated_and_never_writes_to_the_source():
    async with moved() as pair:
        found = await revert(pair, may_write=False)
        assert "repeat offsets 2 to 6 of t:0" in found.pop("group-offsets:g") and not found
        assert await is_writable(pair)
        assert await revert(pair, "group-offsets:g", may_write=False) == {}
        assert [await offsets(one, "g") for one in (pair.there, pair.here)] == [{"t": 2}, {}]


@pytest.mark.parametrize("kind", CHANGING)
@on_virtual_time
async def test_it_can_be_repeated_after_a_kill(kind):
    async def kill(request):
        if isinstance(request, kind):
            raise Killed

    async with moved() as pair:
        with pytest.raises(Killed):
            await revert(pair, before_request=kill)
        del pair.before_request
        assert await revert(pair) == {}
        assert [await offsets(one, "g") for one in (pair.there, pair.here)] == [{"t": 7}, {}]


@on_virtual_time
async def test_a_shared_group_returns_only_from_the_selected_topic():
    async with moved() as pair:
        await pair.here.create("own")
        await commit(pair.here, "g", "own", 0)
        assert await revert(pair, selection=Selection(["t", "own"])) == {}
        assert await offsets(pair.there, "g") == {"t": 7}
        assert await offsets(pair.here, "g") == {"own": 0}


@on_virtual_time
async def test_after_a_write_only_the_groups_return_and_no_further_than_the_copy():
    async with moved() as pair:
        await pair.here.produce("t", batch(b"new", b"new"))
        await commit(pair.here, "g", "t", 12)
        assert "offsets 10 to 11 of partition 0" in (await revert(pair))["written:t"]
        assert await offsets(pair.there, "g") == {"t": 2}
        assert await revert(pair, "written:t") == {}
        assert [await offsets(one, "g") for one in (pair.there, pair.here)] == [
            {"t": 10},
            {"t": 12},
        ]
        assert await is_writable(pair)


@on_virtual_time
async def test_writes_to_both_clusters_are_a_finding_of_their_own():
    async with moved() as pair:
        await pair.here.produce("t", batch(b"new"))
        await pair.there.produce("t", batch(b"late", b"late"))
        await commit(pair.here, "g", "t", 11)
        found = await revert(pair, "written:t")
        assert "offsets 10 to 11 of partition 0" in found.pop("late-writes:t") and not found
        assert await offsets(pair.there, "g") == {"t": 2}
        assert await revert(pair, "written:t", "late-writes:t") == {}
        assert await offsets(pair.there, "g") == {"t": 10}


@pytest.mark.parametrize("state", ["ends in a gap", "promoted at level 5", "written"])
@on_virtual_time
async def test_a_source_with_other_messages_at_the_same_offsets_is_refused(monkeypatch, state):
    without_ids_and_epochs(monkeypatch)
    if state == "promoted at level 5":
        monkeypatch.setattr(fold, "REVERTS", LEVEL + 1)  # so the promotion forgets the last copy
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"same", b"copied"))
        await pair.copy()
        await commit(pair.here, "g", "t", 1)
        (topic,) = await pair.mirrors.topics()
        if state == "ends in a gap":
            gap = CopiedRange(vcid=topic.vcid, expected_end=2, end=40)
            await pair.mirrors.append([(topic, gap)])
        else:
            await pair.mirrors.promote(topic, [2])
        if state == "written":
            await pair.here.produce("t", batch(b"new"))
        await fill_again(pair, b"same", *[b"other"] * 39)
        found = await revert(pair, "truncated:t")
        assert "other messages than the copy (at offset 1 of partition 0)" in found["truncated:t"]
        assert await offsets(pair.there, "g") == {}


@on_virtual_time
async def test_a_group_with_consumers_is_refused_on_either_side():
    async with moved() as pair:
        ours = await Consumer(pair.here, "a").heartbeat()
        await Consumer(pair.there, "b").heartbeat()
        assert list(await revert(pair)) == ["group-active-here:g"]
        assert await revert(pair, "group-active-here:g") == {}
        assert await offsets(pair.here, "g") == {"t": 7}
        await ours.send(member_epoch=-1)
        assert list(await revert(pair)) == ["group-active:g"]


@on_virtual_time
async def test_a_consumer_without_membership_is_noticed_when_it_commits():
    async def commit_again(request):
        if isinstance(request, groups_api.FindCoordinatorRequest):
            await commit(pair.here, "g", "t", 8)

    async with moved() as pair:
        with pytest.raises(Conflict, match="group g still commits here"):
            await revert(pair, before_request=commit_again)
        assert await offsets(pair.here, "g") == {"t": 8}


@pytest.mark.deep
@on_virtual_time
async def test_what_has_changed_since_the_promotion_is_found():
    async with moved() as pair:
        await pair.here.alter("t", {"cleanup.policy": "compact,delete"})
        await (await pair.target.context.partitions.open("t", 0)).delete_records(3)
        assert list(await revert(pair)) == ["trimmed:t", "compacted:t", "group-skips:g"]
        await pair.target.context.topics.grow("t", 2)
        assert "partitions:t" in await revert(pair, "partitions:t")
        await pair.source.context.topics.grow("t", 2)
        assert await revert(pair, "trimmed:t", "compacted:t", "group-skips:g") == {}
        await pair.there.produce("t", batch(b"added"), 1)
        await pair.copy()
        with pytest.raises(Conflict, match="lacks old messages"):
            await pair.promote(watch_ms=0)
        promoted = await pair.promote(watch_ms=0, allowed=["trimmed:t"])
        assert [one.ends for one in promoted] == [[10, 1]]


@pytest.mark.deep
@on_virtual_time
async def test_a_running_copier_takes_the_topic_and_the_group_back():
    async with moved() as pair:
        await pair.there.create("other")
        async with pair.running():
            assert await revert(pair, selection=Selection(["t"])) == {}
            await pair.there.produce("t", batch(b"next"))
            await commit(pair.there, "g", "t", 11)
            await asyncio.sleep(15)
            assert (await pair.messages("t"))[10] == b"next"
            assert await offsets(pair.here, "g") == {"t": 11}


@on_virtual_time
async def test_it_needs_the_same_topic_in_the_source():
    async with moved() as pair:
        await pair.source.native.delete_channel("t")
        await asyncio.sleep(1)
        assert list(await revert(pair)) == ["other-topic:t"]
        await pair.there.create("t")
        assert list(await revert(pair, "other-topic:t")) == ["other-topic:t"]


@pytest.mark.deep
@on_virtual_time
async def test_a_topic_that_an_earlier_release_promoted_must_be_allowed():
    async with moved() as pair:
        await pair.mirrors.change(
            ChangeChannel(name="t", without=(FORMER_SERVERS, FORMER_TOPIC_ID))
        )
        assert list(await revert(pair)) == ["unverified:t"]
        assert await revert(pair, "unverified:t") == {}
        await pair.there.produce("t", batch(b"next"))
        await pair.copy()
        assert (await pair.messages("t"))[10] == b"next"


SOURCE = Comparison(start=0, stable=10, end=10, copied=10, epoch=3, epoch_end=(3, 10))


@pytest.mark.parametrize(
    ("source", "there", "kinds", "wanted"),
    [
        ({}, 8, ["group-ahead"], 7),
        ({"start": 5}, 2, ["expired"], 7),
        ({"start": 9}, 2, ["expired", "group-unread"], 9),
        ({"start": 12, "end": 15}, 2, ["gaps", "expired", "group-unread"], 12),
        ({"end": 9}, 2, ["truncated"], 7),
        ({"end": 15, "epoch_end": (3, 8)}, 2, ["truncated"], 7),
    ],
)
def test_what_the_source_has_lost_or_gained_is_found(source, there, kinds, wanted):
    partition = PartitionFacts(start=0, end=10, is_mirrored=False, source=replace(SOURCE, **source))
    plan = plan_revert(
        [TopicFacts(name="t", count=1, partitions=[partition])],
        [GroupFacts(name="g", here={("t", 0): 7}, there={("t", 0): there})],
        (),
        may_write=True,
    )
    assert [one.kind for one in plan.verdict.blocking] == kinds
    assert plan.groups[0].offsets[0].wanted == wanted
