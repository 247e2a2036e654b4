"""The check that decides whether topics are ready, each of its findings, and their remedies."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.integration.access.access_kit import commit, delete_offsets, join_request, offsets
from tests.unit.kafka import share_kit
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.txn_kit import GROUP, a_cluster, a_producer
from tests.unit.tools.mirror.kit import ALL, Pair, a_pair, fill_again, without_ids_and_epochs
from tests.unit.tools.mirror.moves import LazyLimits, commit_in, offsets_in

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Conflict, InvalidRequest, Unavailable
from woodpecker.kafka.admin.routing import Router
from woodpecker.kafka.wire.groups_api import DeleteGroupsRequest, OffsetFetchRequest
from woodpecker.streaming.core.mirror import health
from woodpecker.streaming.requests import ChangeChannel
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.core.facts import Stage
from woodpecker.tools.mirror.core.findings import OF_PROMOTION, allowed_keys
from woodpecker.tools.mirror.core.readiness import check
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.groups import GroupCopier
from woodpecker.tools.mirror.plan import scope_of
from woodpecker.tools.mirror.source import GroupDenied, Source
from woodpecker.tools.mirror.status import alarms, status_without_source
from woodpecker.tools.mirror.survey import survey

pytestmark = pytest.mark.deep


class LazyPair(Pair):
    """Its source reports ``limits``, by topic and setting, and does not enforce them."""

    @property
    def link(self):
        async def connect(*_):
            return LazyLimits(self.source.connect(), self, self.limits)

        source = Source("source:9092", Router([("localhost", 9092)], connect))
        return replace(super().link, source=source)


@asynccontextmanager
async def with_group(*topics):
    """Each topic has ten messages, and the group g has read four of them."""
    async with a_pair() as plain:
        pair = LazyPair(plain.brokers, plain.target)
        pair.source, pair.there, pair.limits = plain.source, plain.there, {}
        for topic in ("t", *topics):
            await pair.there.create(topic)
            await pair.there.produce(topic, batch(*[bytes(200)] * 10))
            await commit(pair.there, "g", topic, 4)
        yield pair


async def keys(pair):
    return [one.key for one in (await pair.verdict()).blocking]


async def dry_run(pair):
    found = await survey(pair.link, await scope_of(pair.link, ALL), Stage.PLAN)
    return check(found.facts)


async def group_states(pair):
    return [(one.group, one.state) for one in (await pair.status())[1]]


async def copy_groups(pair):
    """One round of a copier that still believes in all topics."""
    ends = {(one.name, 0): (one, 10) for one in await pair.mirrors.topics()}
    await GroupCopier(pair.link).copy(ends)


@pytest.mark.parametrize("setting", ["retention.bytes", "retention.ms"])
@on_virtual_time
async def test_limits_that_the_source_has_not_applied_yet_hold_up_the_promotion(setting):
    async with with_group() as pair:
        pair.limits["t", setting] = "1000"
        predicted = [one.key for one in (await dry_run(pair)).findings]
        assert predicted == (["retention:t"] if setting == "retention.bytes" else [])
        await pair.copy()
        await asyncio.sleep(2)
        assert [one.key for one in (await dry_run(pair)).findings] == ["retention:t"]
        assert [one.is_ready for one in (await pair.status())[0]] == [False]
        with pytest.raises(
            Conflict, match=f"t: .*{setting}=1000.*group g has 6 left.*raise {setting}"
        ):
            await pair.promote(allowed=["retention:other", "old-messages:t"])
        await commit(pair.there, "g", "t", 10)
        assert await keys(pair) == ["old-messages:t"]
        pair.limits["t", setting] = "1000000"
        await pair.promote()
        assert (await pair.here.settings("t"))[setting] == "1000000"


@on_virtual_time
async def test_a_group_must_finish_a_compacted_topic_unless_that_is_too_young_for_compaction():
    async with with_group("young") as pair:
        pair.limits = {(name, "cleanup.policy"): "compact" for name in ("t", "young")}
        pair.limits["young", "min.compaction.lag.ms"] = "86400000"
        pair.limits["t", "retention.bytes"] = "1"
        await pair.copy()
        assert await keys(pair) == ["compaction:t"]
        await commit(pair.there, "g", "t", 10)
        await pair.promote()


@on_virtual_time
async def test_services_that_share_a_group_id_move_in_different_waves():
    async with with_group("u") as pair:
        await pair.copy(Selection(["t"]))
        assert [one.unmirrored_topics for one in (await pair.status())[1]] == [["u"]]
        assert "mirror u before you move" in (await pair.verdict()).remarks[0]
        await commit(pair.here, "g", "t", 4)
        await pair.promote(Selection(["t"]))
        member = await pair.target.connect().ask(join_request("g", "t", instance="one"))
        await pair.copy()
        assert await offsets(pair.here, "g") == {"t": 4, "u": 4}
        await commit(pair.there, "g", "u", 7)
        await pair.source.connect().ask(join_request("g", "t", instance="one"))
        assert await group_states(pair) == [("g", "behind")]
        await pair.promote(allowed=["group-active:g"])
        assert await offsets(pair.here, "g") == {"t": 4, "u": 7}
        assert member.member_id in pair.target.context.coordinator.find("g").group.members


@on_virtual_time
async def test_a_group_that_has_read_on_in_the_source_after_its_move_is_refused():
    async with with_group() as pair:
        await pair.copy()
        await commit(pair.here, "g", "t", 5)
        await commit(pair.there, "g", "t", 8)
        assert await keys(pair) == ["group-diverged:g"]
        await commit(pair.here, "g", "t", 8)
        await pair.promote()


@on_virtual_time
async def test_a_consumer_that_assigns_its_partition_is_seen_by_its_commits():
    async def consume(wire):
        for offset in range(10):
            await commit(wire, "g", "t", offset)
            await asyncio.sleep(5)

    async with with_group() as pair:
        await pair.copy()
        consumer = asyncio.ensure_future(consume(pair.source.connect()))
        assert [one.is_active_in_source for one in (await pair.status(watch_ms=6_000))[1]] == [True]
        with pytest.raises(Conflict, match="group g still reads t from the source"):
            await pair.promote()
        await cancel_and_wait(consumer)
        verdicts = []
        await pair.promote(on_verdict=verdicts.append)
        assert await offsets(pair.here, "g") == await offsets(pair.there, "g")
        assert "left to read and no member in the source" in verdicts[0].remarks[0]


@on_virtual_time
async def test_consumers_that_assign_their_partitions_may_move_one_by_one():
    async def commit_later():
        await asyncio.sleep(5)
        await commit_in(pair.source.connect(), "g", ("t", 1), 1)

    async with with_group() as pair:
        await pair.source.context.topics.grow("t", 2)
        await pair.there.produce("t", batch(b"0", b"1"), 1)
        await pair.copy()
        await commit(pair.here, "g", "t", 10)
        consumer = asyncio.ensure_future(commit_later())
        with pytest.raises(Conflict, match="group g still reads t from the source"):
            await pair.promote()
        await consumer
        await pair.promote()
        assert await offsets_in(pair.here, "g", "t") == {0: 10, 1: 1}


@on_virtual_time
async def test_a_commit_during_the_promotion_is_reported():
    async def commit_first(*arguments, **options):
        await commit(pair.there, "g", "t", 9)
        return await promote(*arguments, **options)

    async with with_group() as pair:
        await pair.copy()
        promote, pair.mirrors.promote = pair.mirrors.promote, commit_first
        with pytest.raises(Conflict, match=r"are promoted, but group g .*group reset g t:0 9"):
            await pair.promote()


@pytest.mark.parametrize("by", ["copier", "new copier", "promotion"])
@on_virtual_time
async def test_a_copied_offset_goes_when_the_sources_does(by):
    async with with_group("u") as pair:
        await commit(pair.there, "h", "t", 9)
        async with pair.running():
            await asyncio.sleep(6)
            assert await offsets(pair.here, "h") == {"t": 9}
            await pair.there.ask(DeleteGroupsRequest(groups_names=["h"]))
            await delete_offsets(pair.there, "g", "u")
            assert await group_states(pair) == [("g", "behind"), ("h", "behind")]
            await asyncio.sleep(6 if by == "copier" else 0)
        if by != "copier":
            await (pair.promote() if by == "promotion" else pair.copy())
        assert [await offsets(pair.here, name) for name in "gh"] == [{"t": 4}, {}]


@on_virtual_time
async def test_a_group_that_has_moved_keeps_the_offsets_that_the_source_deletes():
    async with with_group("u") as pair:
        await pair.copy()
        await commit(pair.here, "g", "t", 6)
        await pair.there.ask(DeleteGroupsRequest(groups_names=["g"]))
        await pair.copy()
        assert await offsets(pair.here, "g") == {"t": 6, "u": 4}
        assert await keys(pair) == ["group-deleted:g"]
        await commit(pair.here, "g", "u", 0)
        await pair.promote()


@on_virtual_time
async def test_offsets_stay_if_the_source_deletes_their_topic_or_leaves_them_out_once():
    async def nothing(*_):
        return {}

    async with with_group("u") as pair:
        await pair.copy()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Source, "committed", nothing)
            await copy_groups(pair)
        await pair.source.context.topics.delete("u")
        await copy_groups(pair)
        assert await offsets(pair.here, "g") == {"t": 4, "u": 4}


@on_virtual_time
async def test_a_copier_that_knows_an_earlier_end_does_not_lower_an_offset():
    async with with_group() as pair:
        await pair.copy()
        (topic,) = await pair.mirrors.topics()
        await GroupCopier(pair.link).copy({("t", 0): (topic, 2)})
        assert await offsets(pair.here, "g") == {"t": 4}


@on_virtual_time
async def test_an_offset_beyond_the_end_is_refused_and_one_below_the_start_is_copied():
    async with with_group() as pair:
        await commit(pair.there, "g", "t", 11)
        await pair.copy()
        assert await keys(pair) == ["group-beyond-end:g"]
        await commit(pair.there, "g", "t", 2)
        await (await pair.source.context.partitions.open("t", 0)).delete_records(5)
        await pair.promote()
        assert (await offsets(pair.here, "g"), min(await pair.messages("t"))) == ({"t": 2}, 5)


@pytest.mark.parametrize("error", [GroupDenied, Unavailable])
@on_virtual_time
async def test_one_groups_trouble_stops_no_other(error):
    async def refuse(request):
        if isinstance(request, OffsetFetchRequest) and request.group_id in refused:
            raise error("it is refused")

    async with with_group() as pair:
        await commit(pair.there, "a", "t", 1)
        refused, pair.before_request = ["a"], refuse
        async with pair.running():
            await asyncio.sleep(6)
        assert [await offsets(pair.here, name) for name in "ag"] == [{}, {"t": 4}]
        if error is GroupDenied:
            assert await keys(pair) == []
            assert "group a is left out" in (await pair.verdict()).remarks[0]
            assert "group a is left out" in pair.warnings[0]
        refused[:] = ["g"]
        assert await keys(pair) == ["group-unknown:g"]
        refused.clear()
        await pair.promote()


def break_topic(monkeypatch, fault):
    """Give ``t`` a fault in the source, until the returned list is cleared."""
    topics, offsets_of, broken = Source.topics, Source.offsets, ["t"]

    async def listed(self):
        found = await topics(self)
        for name in broken if fault != "storage error" else ():
            own = [one._replace(leader=-1) for one in found[name].partitions]
            found[name] = replace(found[name], partitions=own if fault == "no leader" else [])
        return found

    async def asked(self, partitions, *arguments, **options):
        if fault == "storage error" and any(one.topic in broken for one in partitions):
            raise Unavailable("KAFKA_STORAGE_ERROR")
        return await offsets_of(self, partitions, *arguments, **options)

    monkeypatch.setattr(Source, "topics", listed)
    monkeypatch.setattr(Source, "offsets", asked)
    return broken


@pytest.mark.parametrize("fault", ["no leader", "no partitions", "storage error"])
@on_virtual_time
async def test_an_unavailable_topic_holds_up_no_other(monkeypatch, fault):
    async with with_group("u") as pair:
        broken = break_topic(monkeypatch, fault)
        assert [one.key for one in (await dry_run(pair)).blocking] == ["unavailable:t"]
        broken.clear()
        await pair.copy()
        await commit(pair.there, "g", "t", 6)
        broken.append("t")
        topics, groups = await pair.status()
        assert [(one.state, one.is_ready) for one in topics] == [
            ("unknown", False),
            ("caught up", True),
        ]
        assert [one.state for one in groups] == ["behind"]
        with pytest.raises(Unavailable, match="nothing was promoted; t cannot be checked"):
            await pair.promote(allowed=["unavailable:t"])
        assert [one.topic for one in await pair.promote(Selection(["u"]), watch_ms=0)] == ["u"]


@on_virtual_time
async def test_the_check_waits_for_an_election(monkeypatch):
    async with with_group() as pair:
        await pair.copy()
        asyncio.get_running_loop().call_later(1, break_topic(monkeypatch, "no leader").clear)
        assert await keys(pair) == []


@on_virtual_time
async def test_a_recreated_topic_is_not_promoted_although_its_offsets_match(monkeypatch):
    without_ids_and_epochs(monkeypatch)
    async with with_group("u") as pair:
        await pair.copy()
        await fill_again(pair, *[b"other"] * 10)
        with pytest.raises(Conflict, match=r"t: partition 0: the source has other messages"):
            await pair.promote(watch_ms=0)
        assert await pair.promote(Selection(["u"]), watch_ms=0)


@on_virtual_time
async def test_a_share_group_must_leave_the_source_first():
    async with with_group() as pair:
        sharer = share_kit.Sharer(pair.source.connect(), group="jobs")
        await sharer.heartbeat()
        await asyncio.sleep(1)
        await pair.copy()
        assert await keys(pair) == ["share-group:jobs"]
        await sharer.leave()
        await share_kit.delete(pair.there, "jobs")
        await pair.promote()


@on_virtual_time
async def test_the_first_offsets_of_a_group_may_be_pending_in_a_transaction():
    async with a_cluster() as source, a_service() as target:
        pair, producer = Pair(source.brokers, target), await a_producer(source)
        await pair.copy()
        await producer.write(b"first", 0)
        await producer.end()
        await pair.copy()
        await producer.write(b"second", 1)
        assert f"group-pending:{GROUP}" in await keys(pair)
        await producer.end()
        await pair.copy()
        await pair.promote()
        assert await offsets(pair.here, GROUP) == {"a": 1}


@on_virtual_time
async def test_a_group_before_the_last_marker_has_nothing_left_to_read():
    async with a_cluster() as source, a_service() as target:
        pair, producer = Pair(source.brokers, target), await a_producer(source)
        await producer.write(b"only", 1)
        await producer.end()
        await pair.copy()
        assert (await pair.verdict()).remarks == []


@on_virtual_time
async def test_status_shows_a_stop_and_the_last_complete_time_even_without_the_source():
    async with with_group("u") as pair:
        await pair.copy()
        stop = ChangeChannel(name="u", attributes=((health.STOPPED, "a batch is too large"),))
        await pair.mirrors.change(stop)
        topics = await pair.mirrors.topics()
        now_ms = pair.target.runtime.now_us() // 1000
        for found in (
            (await pair.status())[0],
            await status_without_source(pair.mirrors, topics, "source:9092", "it is down"),
        ):
            assert alarms(found, now_ms, 60_000) == ["u is stopped: a batch is too large"]
            assert alarms(found, now_ms + 90_000, 60_000)[0].startswith("t was last complete")
        with pytest.raises(Conflict, match="u: a batch is too large"):
            await pair.promote(allowed=["stopped:u"])


@pytest.mark.parametrize(
    ("key", "reason"),
    [
        ("retention", "add the name"),
        ("behind:t", "behind cannot be overridden"),
        ("gaps:t", "give it to `mirror run`"),
        ("retenion:t", "'retenion' is not known"),
    ],
)
def test_an_override_that_cannot_apply_is_refused_by_name(key, reason):
    with pytest.raises(InvalidRequest, match=reason):
        allowed_keys(["group-active:a:b", key], OF_PROMOTION)
