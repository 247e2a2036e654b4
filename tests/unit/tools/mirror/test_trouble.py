"""Trouble stays with its topic, is confirmed before it stops one, and ends when its cause does."""

import asyncio
import itertools

import pytest
from tests.unit.kafka.service_kit import batch
from tests.unit.tools.mirror.kit import Connection, a_pair

from woodpecker.errors import Conflict, InvalidRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import FetchRequest, ListOffsetsRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.mirror.health import last_complete_ms, stop_reason_of
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror import copier, pipeline
from woodpecker.tools.mirror.core import batches, keys, trouble
from woodpecker.tools.mirror.core.rules import Selection

pytestmark = pytest.mark.deep


@pytest.fixture(autouse=True)
def few_idle_turns(monkeypatch):
    monkeypatch.setattr(pipeline, "EMPTY_PAUSE_MS", 1_000)
    monkeypatch.setattr(copier, "TICK_MS", 250)
    monkeypatch.setattr(trouble, "RECHECK_MS", 10_000)


@pytest.fixture
def faults(monkeypatch):
    """A list of functions that may change each response of the source."""
    found, ask = [], Connection.ask

    async def ask_and_change(self, request):
        response = await ask(self, request)
        for fault in found:
            fault(request, response)
        return response

    monkeypatch.setattr(Connection, "ask", ask_and_change)
    return found


def hidden(request, response):
    if isinstance(request, MetadataRequest):
        response.topics = [one for one in response.topics if one.name != "t"]


def recreated(request, response):
    for one in response.topics if isinstance(request, MetadataRequest) else ():
        if one.name == "t":
            one.topic_id = b"x" * 16


def listing(**fields):
    def change(request, response):
        for topic in response.topics if isinstance(request, ListOffsetsRequest) else ():
            for one, (name, value) in itertools.product(topic.partitions, fields.items()):
                if topic.name == "t":
                    setattr(one, name, value)

    return change


def fetched(request, response):
    topics = response.responses if isinstance(request, FetchRequest) else ()
    for topic in topics:
        topic.partitions = list(topic.partitions)
    return [one for topic in topics if topic.topic == "t" for one in topic.partitions]


def damaged(request, response):
    for one in fetched(request, response):
        if data := b"".join(one.records):
            one.records = [data[:-1] + b"?"]


def compacting(*removed):
    """Leaves out the batches at these offsets, as Kafka's cleaner would."""

    def change(request, response):
        for one in fetched(request, response):
            data, one.records = b"".join(one.records), []
            while data:
                size = 12 + int.from_bytes(data[8:12])
                if int.from_bytes(data[:8]) not in removed:
                    one.records.append(data[:size])
                data = data[size:]

    return change


FAULTS = {
    "hides it": hidden,
    "created it again": recreated,
    "was truncated": listing(offset=0),
    "before they were copied": listing(offset=2),
    "TOPIC_AUTHORIZATION_FAILED": listing(error_code=Error.TOPIC_AUTHORIZATION_FAILED),
    "cannot be copied": damaged,
}


async def stored_reason(pair, name="t"):
    (topic,) = (one for one in await pair.mirrors.topics() if one.name == name)
    return stop_reason_of(topic.attributes)


async def write(pair, *pairs):
    for key, value in pairs:
        await pair.there.produce("t", pack([Record(0, 1_000, key, value)], base_offset=0))


async def begin(pair):
    """Copies one message of ``t``, and leaves one more in it and in ``u``."""
    await pair.there.create("u")
    await pair.there.produce("t", batch(b"0"))
    await pair.copy()
    await pair.there.produce("t", batch(b"1"))
    await pair.there.produce("u", batch(b"0"))


@pytest.mark.parametrize("reason", FAULTS)
@on_virtual_time
async def test_a_wrong_response_stops_nothing(faults, reason):
    async with a_pair() as pair:
        await begin(pair)
        faults.append(FAULTS[reason])
        async with pair.running(once=True) as running:
            assert await pair.messages("t") == {0: b"0"}
            faults.clear()
            await running.task
        assert await pair.messages("t") == {0: b"0", 1: b"1"}
        assert pair.warnings == []


@pytest.mark.parametrize("reason", FAULTS)
@on_virtual_time
async def test_a_lasting_problem_stops_one_topic_across_restarts_until_it_is_gone(faults, reason):
    async with a_pair() as pair:
        await begin(pair)
        faults.append(FAULTS[reason])
        for offset in (1, 2):
            await pair.there.produce("u", batch(b"more"))
            with pytest.raises(Conflict, match=f"1 of the topics stopped; t: .*{reason}"):
                await pair.copy()
            assert offset in await pair.messages("u")
            assert reason in await stored_reason(pair)
        async with pair.running() as running:
            assert list(running.progress.stopped) == ["t"]
            faults.clear()
            await asyncio.sleep(21)
            assert (running.progress.stopped, await stored_reason(pair)) == ({}, "")
        assert await pair.messages("t") == {0: b"0", 1: b"1"}
        assert pair.warnings[-1] == "resumed copying t"


@on_virtual_time
async def test_a_topic_that_one_listing_lacks_is_not_taken_for_deleted(faults):
    def once(request, response):
        if isinstance(request, MetadataRequest) and request.topics is None:
            faults.clear()
            hidden(request, response)

    async with a_pair() as pair, pair.running() as running:
        faults.append(once)
        await asyncio.sleep(5)
        assert (faults, running.progress.topics) == ([], 0)
        await pair.there.produce("t", batch(b"0"))
        await asyncio.sleep(7)
        assert (await pair.messages("t"), pair.warnings) == ({0: b"0"}, [])


@on_virtual_time
async def test_status_shows_a_batch_that_is_too_large_until_it_is_skipped(monkeypatch):
    monkeypatch.setattr(batches, "BATCH_MAX_BYTES", 500)
    async with a_pair() as pair:
        await begin(pair)
        await pair.copy()
        for name, value in (("t", bytes(600)), ("t", b"3"), ("u", b"1"), ("u", b"2")):
            await pair.there.produce(name, batch(value))
        with pytest.raises(Conflict, match="the limit is 500"):
            await pair.copy(allow_gaps=True)
        stopped, other = (await pair.status())[0]
        assert (stopped.state, other.state) == ("stopped", "caught up")
        assert "--allow gaps:" in stopped.problem
        await pair.there.produce("u", batch(b"lost"))
        for name, offset in (("t", 3), ("u", 4)):
            await (await pair.source.context.partitions.open(name, 0)).delete_records(offset)
        with pytest.raises(Conflict, match=r"1 of the topics stopped; u: .*offsets 3 to 3"):
            await pair.copy(gaps_in=["t"])
        assert (await pair.messages("t"), await stored_reason(pair)) == ({3: b"3"}, "")


@pytest.mark.parametrize(
    "reasons",
    [
        ["was truncated"],
        ["was truncated", "TOPIC_AUTHORIZATION_FAILED"],
    ],
)
@on_virtual_time
async def test_a_source_that_was_filled_again_does_not_heal_its_truncation(faults, reasons):
    def other_values(request, response):
        for one in fetched(request, response):
            if request.topics[0].partitions[0].fetch_offset == 0:
                one.records = [batch(b"another")]

    async with a_pair() as pair:
        await begin(pair)
        for reason in reasons:
            faults[:] = [FAULTS[reason]]
            with pytest.raises(Conflict, match=reason):
                await pair.copy()
        faults[:] = [other_values]
        with pytest.raises(Conflict, match="was truncated"):
            await pair.copy()
        assert await pair.messages("t") == {0: b"0"}


@on_virtual_time
async def test_an_unavailable_topic_holds_up_no_other_topic_of_its_broker(faults):
    async with a_pair() as pair:
        await begin(pair)
        faults.append(listing(error_code=Error.KAFKA_STORAGE_ERROR))
        async with pair.running() as running:
            assert (await pair.messages("u"), running.progress.stopped) == ({0: b"0"}, {})


@on_virtual_time
async def test_only_a_lasting_refusal_of_the_login_ends_the_mirror():
    async def refuse(_):
        raise InvalidRequest("cannot log in")

    async with a_pair() as pair, pair.running() as running:
        pair.before_request = refuse
        await asyncio.sleep(12)
        del pair.before_request
        await pair.there.produce("t", batch(b"0"))
        await asyncio.sleep(7)
        assert (await pair.messages("t"), running.progress.stopped) == ({0: b"0"}, {})
        pair.before_request = refuse
        with pytest.raises(InvalidRequest, match="cannot log in"):
            await asyncio.wait_for(running.task, 60)


@on_virtual_time
async def test_no_reason_is_stored_in_an_ordinary_topic_of_the_same_name():
    async with a_pair() as pair:
        await pair.here.create("t")
        with pytest.raises(Conflict, match="is not a mirror"):
            await pair.copy()
        assert await stored_reason(pair) == ""


@on_virtual_time
async def test_a_running_mirror_resumes_a_topic_whose_promotion_was_reverted():
    async with a_pair() as pair:
        await begin(pair)
        async with pair.running() as running:
            topic, _ = await pair.mirrors.topics()
            await pair.mirrors.promote(topic, None)
            await asyncio.sleep(5)
            assert running.progress.promoted == ["t"]
            await pair.mirrors.revert(topic, source_of(topic.attributes))
            await pair.there.produce("t", batch(b"2"))
            await asyncio.sleep(7)
            assert (running.progress.promoted, list(await pair.messages("t"))) == ([], [0, 1, 2])


@pytest.mark.parametrize("needed_ms", [3_000, 60_000])
@on_virtual_time
async def test_the_wait_grows_for_a_slow_source_and_a_stuck_one_causes_a_warning(faults, needed_ms):
    waits = []

    def tiered(request, response):
        for one in fetched(request, response):
            waits.append(request.max_wait_ms)
            if request.max_wait_ms < needed_ms:
                one.records = ()

    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        faults.append(tiered)
        async with pair.running():
            await asyncio.sleep(15 if needed_ms < batches.LONGEST_WAIT_MS else 50)
        if needed_ms < batches.LONGEST_WAIT_MS:
            assert (await pair.messages("t"), pair.warnings, waits[-1]) == ({0: b"0"}, [], 200)
        else:
            assert [one[:21] for one in pair.warnings] == ["t:0 makes no progress"]
            assert "quota" in pair.warnings[0]


@on_virtual_time
async def test_idle_partitions_renew_their_time_in_one_write_a_minute():
    async with a_pair() as pair:
        await pair.there.create("wide", partitions=20)
        await pair.there.produce("wide", batch(b"0"))
        async with pair.running(Selection(["wide"])):
            append, calls = pair.mirrors.append, []
            pair.mirrors.append = lambda ranges: calls.append(len(ranges)) or append(ranges)
            await asyncio.sleep(120)
        (topic,) = await pair.mirrors.topics()
        states = await pair.mirrors.describe(await pair.mirrors.partitions(topic))
        complete_ms = last_complete_ms(one.health for one in states)
        assert pair.target.runtime.now_us() // 1000 - complete_ms < 62_000
        assert calls == [20, 20]


# --- deleted keys ---

COMPACTED = {"cleanup.policy": "compact"}


@pytest.mark.parametrize("way_out", ["delete again", "allow"])
@on_virtual_time
async def test_a_tombstone_that_expired_early_stops_the_topic_and_the_advice_works(faults, way_out):
    async with a_pair(COMPACTED) as pair:
        await write(pair, (b"kept", b"0"), (b"erased", b"1"))
        await pair.copy()
        await write(pair, (b"erased", None), (b"kept", b"3"))
        faults.append(compacting(0, 1, 2))
        for attempt in (pair.copy, pair.copy, pair.promote):
            with pytest.raises(Conflict, match=r"tombstones.* such as the key at offset 1:"):
                await attempt()
        if way_out == "allow":
            await pair.copy(gaps_in=["t"])
        else:
            await write(pair, (b"erased", None))
            await pair.copy()
            assert (await pair.messages("t"))[4] is None
        assert await pair.promote()


@on_virtual_time
async def test_a_hole_that_hides_no_deletion_only_delays_the_promotion(faults, monkeypatch):
    monkeypatch.setattr(copier, "RETRY_MS", 3_000)
    async with a_pair(COMPACTED) as pair:
        await write(pair, (b"a", b"0"), (b"b", b"1"))
        await pair.copy()
        await write(pair, (b"a", b"2"), (b"a", b"3"), (b"b", None))
        faults.append(compacting(0, 1, 2))
        async with pair.running():
            assert list(await pair.messages("t")) == [0, 1, 3, 4]
        with pytest.raises(Conflict, match="keys must be compared"):
            await pair.promote()
        await pair.copy()
        assert await pair.promote()


@pytest.mark.parametrize("kept_ms", [100, 86_400_000])
@on_virtual_time
async def test_a_slow_first_copy_is_checked_instead_of_stopped(faults, monkeypatch, kept_ms):
    async def slowly(request):
        await asyncio.sleep(0.3 * isinstance(request, FetchRequest))

    monkeypatch.setattr(pipeline, "FETCH_BYTES", 150)
    async with a_pair(COMPACTED | {"delete.retention.ms": str(kept_ms)}) as pair:
        await write(pair, *((b"%d" % (at // 2), b"x") for at in range(8)))
        faults.append(compacting(0, 2, 4, 6))
        pair.before_request = slowly
        await pair.copy()
        assert list(await pair.messages("t")) == [1, 3, 5, 7]
        assert any("comparing the keys" in one for one in pair.warnings) == (kept_ms == 100)
        assert await pair.promote()


def test_more_suspects_than_fit_in_memory_take_further_passes(monkeypatch):
    monkeypatch.setattr(keys, "MOST_SUSPECTS", 10)
    suspects, found = keys.Suspects(), []
    while suspects is not None:
        for offset in range(100):
            suspects.add(b"%d" % offset, offset)
            assert len(suspects.offsets) <= 10
        for offset in range(3, 100):
            suspects.supersede(b"%d" % offset)
        found += suspects.offsets.values()
        suspects = suspects.next_pass()
    assert sorted(found) == [0, 1, 2]
