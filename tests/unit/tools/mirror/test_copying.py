"""The copier and promotion, between two services on virtual time."""

import asyncio

import pytest
from tests.integration.access.access_kit import commit, join_request, offsets
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.txn_kit import GROUP, a_cluster, a_producer
from tests.unit.tools.backup.kit import read, take
from tests.unit.tools.mirror.kit import ALL, Pair, a_pair, messages_of

from woodpecker.errors import Conflict, InvalidRequest, OutOfRange, Unavailable
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import (
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    OffsetFetchRequest,
    OffsetFetchTopic,
)
from woodpecker.kafka.wire.records_api import FetchRequest
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.batch_meta import Trim
from woodpecker.streaming.node.mirror import partitions
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror import pipeline, promotion
from woodpecker.tools.mirror.core.facts import Stage
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.plan import planned_topics, scope_of
from woodpecker.tools.mirror.survey import survey


async def dry_run(pair):
    found = await survey(pair.link, await scope_of(pair.link, ALL), Stage.PLAN)
    return planned_topics(found.topics)


async def trim(pair, offset, index=0):
    await (await pair.source.context.partitions.open("t", index)).delete_records(offset)


@on_virtual_time
async def test_it_follows_topics_partitions_settings_and_starts_until_they_are_promoted():
    async with a_pair({"retention.ms": "86400000", "segment.ms": "5"}) as pair:
        await pair.there.produce("t", batch(b"0", b"1", b"2"))
        await trim(pair, 1)
        async with pair.running() as copier:
            assert await pair.messages("t") == {1: b"1", 2: b"2"}
            await pair.there.create("new", {"cleanup.policy": "compact"})
            await pair.source.context.topics.grow("t", 2)
            await pair.there.produce("t", batch(b"second"), 1)
            await pair.there.alter("t", {"retention.ms": "7200000", "segment.ms": None})
            await trim(pair, 2)
            await asyncio.sleep(6)
            assert await pair.messages("t") == {2: b"2"}
            assert await messages_of(pair.target, "t", 1) == {0: b"second"}
            assert (await pair.here.settings("new"))["cleanup.policy"] == "compact"
            settings = await pair.here.settings("t")
            assert (settings["retention.ms"], settings.get("segment.ms")) == ("7200000", None)
            assert (await pair.here.produce("t", batch(b"early"))).error_code
            await pair.promote()
            await asyncio.wait_for(copier.task, 10)
        assert (await pair.here.produce("t", batch(b"3"))).base_offset == 3
        assert pair.warnings == []


@on_virtual_time
async def test_two_copiers_duplicate_nothing():
    async with a_pair() as pair, pair.running(), pair.running():
        for number in range(20):
            await pair.there.produce("t", batch(b"%d" % number))
            await asyncio.sleep(0.13)
        await asyncio.sleep(2)
        assert await pair.messages("t") == {number: b"%d" % number for number in range(20)}


@pytest.mark.deep
@on_virtual_time
async def test_it_waits_for_an_open_transaction_and_survives_the_loss_of_a_leader():
    async with a_cluster() as source, a_service() as target:
        pair, producer = Pair(source.brokers, target), await a_producer(source)
        await producer.write(b"aborted", 0)
        await producer.end(commit=False)
        await producer.write(b"committed", 3)
        async with pair.running(once=True) as copier:
            assert copier.progress.open_transactions == ["a:0", "b:0"]
            with pytest.raises(Conflict, match="a transaction is open"):
                await pair.promote()
            await source.kill("n1")
            assert not copier.task.done()
            await producer.end()
            await asyncio.wait_for(copier.task, 60)
        assert await pair.messages("a") == await pair.messages("b") == {2: b"committed"}
        assert await offsets(pair.here, GROUP) == {"a": 3}


@on_virtual_time
async def test_promotion_is_refused_while_anything_is_missing():
    async with a_pair() as pair:
        await pair.copy()
        for change, reason in (
            (
                lambda: pair.there.produce("t", batch(b"0", b"1")),
                "ends at offset 0 and the source at 2",
            ),
            (lambda: pair.source.context.topics.grow("t", 2), "1 partition here and 2 in"),
            (lambda: pair.there.create("u"), "u exists only in the source"),
        ):
            await change()
            with pytest.raises(Conflict, match=reason):
                await pair.promote()
            await pair.copy()
        await commit(pair.there, "busy", "t", 1)
        await pair.source.connect().ask(join_request("busy", "t", instance="one"))
        with pytest.raises(Conflict, match="group busy still reads"):
            await pair.promote()
        assert (await pair.here.produce("u", batch(b"early"))).error_code


@on_virtual_time
async def test_promotion_copies_the_last_changes_and_reports_a_late_write():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0", b"1", b"2"))
        await pair.copy()
        await commit(pair.there, "g", "t", 2)
        await trim(pair, 1)
        await pair.there.alter("t", {"retention.bytes": "1000000"})
        promote = pair.mirrors.promote

        async def write_first(*arguments, **options):
            await pair.there.produce("t", batch(b"late"))
            return await promote(*arguments, **options)

        pair.mirrors.promote = write_first
        with pytest.raises(Conflict, match="t:0 has offsets 3 to 3 only in the source"):
            await pair.promote()
        assert await offsets(pair.here, "g") == {"t": 2}
        assert await pair.messages("t") == {1: b"1", 2: b"2"}
        assert (await pair.here.settings("t"))["retention.bytes"] == "1000000"


@on_virtual_time
async def test_a_group_never_passes_the_copy_and_is_left_alone_once_it_has_moved():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0", b"1"))
        await commit(pair.there, "g", "t", 5)
        await pair.copy()
        assert await offsets(pair.here, "g") == {"t": 2}
        assert [(one.state, one.lag) for one in (await pair.status())[1]] == [("behind", 3)]
        await commit(pair.here, "g", "t", 1)
        await pair.copy()
        assert await offsets(pair.here, "g") == {"t": 1}
        assert [one.state for one in (await pair.status())[1]] == ["moved"]


@on_virtual_time
async def test_a_topic_that_is_recreated_during_a_fetch_stops_until_its_copy_is_deleted():
    async with a_pair() as pair:
        await pair.there.create("other")
        await pair.there.produce("t", batch(b"old"))

        async def recreate(request):
            if isinstance(request, FetchRequest):
                del pair.before_request
                await pair.source.context.topics.delete("t")
                await pair.there.create("t")
                await pair.there.produce("t", batch(b"new", b"new"))
                # In Kafka, a new topic begins with the same leader epoch as the old one did.
                for topic in request.topics:
                    topic.partitions[0].current_leader_epoch = -1

        async with pair.running() as copier:
            pair.before_request = recreate
            await asyncio.sleep(8)
            assert "created it again" in copier.progress.stopped["t"]
            assert await pair.messages("t") == {0: b"old"}
            await pair.target.context.topics.delete("t")
            await asyncio.sleep(6)
            assert await pair.messages("t") == {0: b"new", 1: b"new"}


@on_virtual_time
async def test_it_passes_over_deleted_messages_only_when_told_to():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        await pair.copy()
        await pair.there.produce("t", batch(b"1", b"2", b"3"))
        await trim(pair, 3)
        with pytest.raises(Conflict, match="deleted offsets 1 to 2"):
            await pair.copy()
        assert [one.state for one in (await pair.status())[0]] == ["stopped"]
        await pair.copy(allow_gaps=True)
        assert await pair.messages("t") == {3: b"3"}


@pytest.mark.deep
@pytest.mark.parametrize("index", [0, 1], ids=["was empty", "was added"])
@on_virtual_time
async def test_it_notices_that_the_very_first_messages_of_a_partition_are_gone(index):
    async def fail_once(_):
        del pair.mirrors.append
        await asyncio.sleep(1)
        raise Unavailable("the bucket is down")

    async with a_pair() as pair:
        pair.mirrors.append = fail_once
        await pair.copy()
        await pair.source.context.topics.grow("t", 2)
        await pair.there.produce("t", batch(b"0", b"1", b"2"), index)
        await trim(pair, 2, index)
        lost = f"partition {index}: the source has deleted offsets 0 to 1"
        (planned,) = await dry_run(pair)
        assert lost in planned.problem
        for attempt in (pair.copy, pair.copy, pair.promote):
            with pytest.raises(Conflict, match=lost):
                await attempt()
        await pair.copy(allow_gaps=True)
        await pair.promote()
        assert await messages_of(pair.target, "t", index) == {2: b"2"}


@on_virtual_time
async def test_a_new_mirror_begins_where_its_source_does_and_marks_empty_partitions_once():
    async with a_pair() as pair:
        await pair.source.context.topics.grow("t", 2)
        await pair.there.produce("t", batch(b"0", b"1"), 1)
        await trim(pair, 1, 1)
        append, ends = pair.mirrors.append, []
        pair.mirrors.append = lambda sent: ends.extend(one.end for _, one in sent) or append(sent)
        for _ in range(2):
            async with pair.running():
                await asyncio.sleep(3)
        assert sorted(ends) == [0, 2]
        assert [one.ends for one in await pair.promote()] == [[0, 2]]


@pytest.mark.parametrize("start", [1, 2, 3], ids=["in a batch", "between batches", "at the end"])
@pytest.mark.parametrize("has_cut", [True, False], ids=["new", "copied by 0.7.0"])
@on_virtual_time
async def test_a_replica_is_refused_by_a_copy_that_began_late(start, has_cut, monkeypatch):
    if not has_cut:
        monkeypatch.setattr(partitions, "cut_after_skip", lambda *_: Trim(before=0))
    async with a_pair() as pair:
        await pair.there.create("whole")
        for topic in ("t", "whole"):
            await pair.there.produce(topic, batch(b"0", b"1"))
            await pair.there.produce(topic, batch(b"2"))
        await trim(pair, start)
        await pair.copy()
        note, *_ = promotion.remarks_on(await pair.promote())
        assert "first messages of t were removed" in note
        late, whole = [await pair.target.native.open_channel(name) for name in ("t", "whole")]
        with pytest.raises(OutOfRange, match="first messages"):
            await late.replica(lambda _: None)
        assert await read(late) == [*range(start, 3)]
        seen = []
        async with await whole.replica(seen.extend):
            assert len(seen) == 3


@on_virtual_time
async def test_of_the_readers_of_an_empty_copy_only_replicas_need_its_first_messages():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        await pair.there.produce("t", batch(b"1"))
        await trim(pair, 1)
        append = pair.mirrors.append

        async def slowly(ranges):
            await asyncio.sleep(3)
            return await append(ranges)

        pair.mirrors.append = slowly
        async with pair.running():
            channel = await pair.target.native.open_channel("t")
            async with await channel.replica(lambda _: None) as replica:
                (first,) = await take(channel.consume(), 1)
                assert first.payload == b"1"
                with pytest.raises(OutOfRange, match="expired or were trimmed"):
                    await replica.catch_up()


@on_virtual_time
async def test_readers_notice_the_messages_that_a_mirror_has_skipped():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        await pair.copy()
        channel, seen = await pair.target.native.open_channel("t"), []
        async with await channel.replica(seen.extend) as running:
            await pair.there.produce("t", batch(b"1"))
            await pair.there.produce("t", batch(b"2"))
            await trim(pair, 2)
            await pair.copy(allow_gaps=True)
            with pytest.raises(OutOfRange, match="expired or were trimmed"):
                await running.catch_up()
        assert [one.payload for one in seen] == [b"0"]
        with pytest.raises(OutOfRange, match="expired or were trimmed"):
            await read(channel, start=seen[0].position.after())
        assert await read(channel) == [2]


@on_virtual_time
async def test_a_mirror_cannot_be_trimmed_until_it_is_promoted():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0", b"1"))
        await pair.copy()
        channel = await pair.target.native.open_channel("t")
        partition = await pair.target.context.partitions.open("t", 0)
        with pytest.raises(InvalidRequest, match="trim its source"):
            await channel.trim("latest")
        with pytest.raises(KafkaRefusal, match="trim its source"):
            await partition.delete_records(1)
        await pair.promote()
        assert await pair.messages("t") == {0: b"0", 1: b"1"}
        assert await partition.delete_records(1) == 1
        assert (await channel.trim("latest")).messages == 1


@pytest.mark.deep
@on_virtual_time
async def test_a_compacted_topic_that_lagged_too_long_stays_stopped_after_a_restart():
    settings = {
        "cleanup.policy": "compact",
        "delete.retention.ms": "1000",
        "max.compaction.lag.ms": "1000",
    }
    async with a_pair(settings) as pair:
        await pair.there.produce("t", batch(b"value"))
        await pair.copy()
        await pair.there.produce("t", batch(None, None))
        await pair.there.produce("t", pack([Record(0, 1_000, b"other", b"last")], base_offset=0))
        await asyncio.sleep(400)
        assert 1 not in await messages_of(pair.source, "t")
        for attempt in (pair.copy, pair.copy, pair.promote):
            with pytest.raises(Conflict, match="tombstones"):
                await attempt()
        await pair.copy(allow_gaps=True)
        assert [one.ends for one in await pair.promote()] == [[4]]


@on_virtual_time
async def test_slow_writes_overlap_up_to_the_window(monkeypatch):
    monkeypatch.setattr(pipeline, "FETCH_BYTES", 1_000)
    monkeypatch.setattr(pipeline, "WINDOW_BYTES", 8_000)
    async with a_pair() as pair:
        for _ in range(24):
            await pair.there.produce("t", batch(bytes(1_000)))
        append, calls, is_open = pair.mirrors.append, [], asyncio.Event()

        async def stall(ranges):
            calls.append(ranges)
            await is_open.wait()
            return await append(ranges)

        pair.mirrors.append = stall
        async with pair.running(once=True) as copier:
            assert len(calls) == 8
            is_open.set()
            await copier.task
        assert len(await pair.messages("t")) == len(calls) == 24


@on_virtual_time
async def test_a_forced_promotion_ends_a_copier_whose_source_is_gone():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        async with pair.running() as copier:
            pair.brokers.clear()
            await pair.source.server.close()
            await asyncio.sleep(2)
            (promoted,) = await promotion.force(pair.mirrors, await pair.mirrors.topics())
            await asyncio.wait_for(copier.task, 10)
        assert promoted.ends == [1]
        assert "still trying: localhost is down" in pair.warnings


@on_virtual_time
async def test_a_plan_names_what_cannot_be_copied_and_creates_nothing():
    async with a_pair() as pair:
        # The source stands for another vendor's cluster, and would refuse this on its port.
        await pair.source.context.topics.configure("t", {"confluent.tier.enable": "true"})
        await pair.there.produce("t", batch(b"0", b"1"))
        for side in (pair.here, pair.there):
            await side.create("taken")
        new, taken = await dry_run(pair)
        assert (new.action, new.lag, taken.action) == ("create", 2, "refuse")
        assert "confluent.tier.enable=true is not copied" in new.notes[0]
        assert "check that the source is not this service" in taken.problem
        assert [one.name for one in await pair.mirrors.topics()] == ["taken"]


@on_virtual_time
async def test_promotion_does_not_take_an_ordinary_topic_of_the_same_name_for_a_copy():
    async with a_pair() as pair:
        await pair.there.create("earlier")
        await pair.copy()
        earlier, topic = await pair.mirrors.topics()
        await promotion.force(pair.mirrors, [earlier])
        for side in (pair.here, pair.there):
            await side.create("taken")
        with pytest.raises(Conflict, match=r"nothing was promoted; taken: .* not a mirror"):
            await promotion.promote(pair.link, [topic], ALL)
        assert await promotion.promote(pair.link, [topic], Selection(excluded=["taken"]))


@on_virtual_time
async def test_promotion_says_what_to_do_about_partitions_that_were_added_here():
    async with a_pair() as pair:
        await pair.copy()
        await pair.target.context.topics.grow("t", 2)
        with pytest.raises(Conflict, match="add the others to the source"):
            await pair.promote()
        await pair.source.context.topics.grow("t", 2)
        assert [one.ends for one in await pair.promote()] == [[0, 0]]


@pytest.mark.deep
@on_virtual_time
async def test_an_idle_group_is_copied_again_after_it_was_deleted_here():
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0", b"1"))
        await commit(pair.there, "g", "t", 1)
        async with pair.running():
            await asyncio.sleep(6)
            await commit(pair.here, "g", "t", 2)
            await pair.here.ask(DeleteGroupsRequest(groups_names=["g"]))
            await asyncio.sleep(32)
            assert await offsets(pair.here, "g") == {"t": 1}


@on_virtual_time
async def test_a_group_that_subscribes_in_the_source_is_a_consumer_group_here():
    async def types():
        found = await pair.here.ask(DescribeGroupsRequest(groups=["assigns", "subscribes"]))
        return [one.protocol_type for one in found.groups]

    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        for group in ("assigns", "subscribes"):
            await commit(pair.there, group, "t", 1)
        await pair.copy()
        assert await types() == ["", ""]
        await pair.source.connect().ask(join_request("subscribes", "t", instance="one"))
        await pair.copy()
        assert await types() == ["", "consumer"]
        assert [one.state for one in (await pair.status())[1]] == ["caught up"] * 2


async def first_offset(pair, group):
    """Return the offset and the error that a consumer gets when it starts here."""
    topics = [OffsetFetchTopic(name="t", partition_indexes=[0])]
    answer = await pair.here.ask(OffsetFetchRequest(group_id=group, topics=topics))
    found = answer.topics[0].partitions[0]
    return found.committed_offset, found.error_code


@on_virtual_time
async def test_an_early_consumer_waits_until_the_groups_are_copied():
    async def refuse_groups(request):
        if isinstance(request, OffsetFetchRequest):
            raise Unavailable("the coordinator is down")

    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0", b"1"))
        await commit(pair.there, "g", "t", 1)
        pair.before_request = refuse_groups
        async with pair.running():
            await asyncio.sleep(20)
            assert len(await pair.messages("t")) == 2
            assert await first_offset(pair, "g") == (-1, Error.UNSTABLE_OFFSET_COMMIT)
        del pair.before_request
        async with pair.running():
            await asyncio.sleep(6)
            assert await first_offset(pair, "g") == (1, Error.NONE)
            assert await first_offset(pair, "new") == (-1, Error.NONE)


@pytest.mark.parametrize("end", ["one copy", "forced promotion"])
@on_virtual_time
async def test_no_consumer_waits_for_a_copier_that_has_ended_for_good(end):
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        async with pair.running():
            assert await first_offset(pair, "new") == (-1, Error.UNSTABLE_OFFSET_COMMIT)
        if end == "one copy":
            await pair.copy()
        else:
            await promotion.force(pair.mirrors, await pair.mirrors.topics())
        assert await first_offset(pair, "new") == (-1, Error.NONE)
