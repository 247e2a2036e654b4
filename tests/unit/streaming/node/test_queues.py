"""Work queues on a real leader: workers, the log, and changes of leader."""

import asyncio

import pytest
from tests.unit.streaming.node.kit import EARLIEST, LATEST, VCID, P, produce, until
from tests.unit.streaming.node.queue_kit import (
    NAME,
    OTHER,
    Working,
    a_channel,
    next_leader,
    open_queue,
    row_of,
)

from woodpecker.log.write.writer import pacer_of
from woodpecker.streaming import requests
from woodpecker.streaming.core.batch_meta import Delete
from woodpecker.streaming.core.queues import rules as queue_rules
from woodpecker.streaming.core.queues.records import Disposition, QueueSettings, Rejection
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.node.queues import registry
from woodpecker.streaming.node.queues.progress import GATHER_MS
from woodpecker.streaming.node.queues.queue import UNLIMITED
from woodpecker.streaming.node.queues.source import resolve_start
from woodpecker.streaming.node.upkeep.restore import CopiedLog, Restoring
from woodpecker.testing.virtual import on_virtual_time

ACK, NACK, REJECT, EXTEND, RELEASE = Disposition


def numbers(count):
    return [b"%d" % number for number in range(count)]


@on_virtual_time
async def test_workers_share_the_messages_and_their_acknowledgements_share_a_record():
    async with a_channel() as (_, member, producing):
        queue = await open_queue(member)
        workers = [Working(queue) for _ in range(4)]
        await producing.put(*numbers(20))
        jobs = [await one.next(5) for one in workers]
        assert [job.payload for some in jobs for job in some] == numbers(20)
        before = member.leader.sequencer.acked
        await asyncio.gather(
            *(one.ack(job) for one, some in zip(workers, jobs, strict=True) for job in some)
        )
        assert (member.leader.sequencer.acked, row_of(member).first) == (before + 1, 20)


def ack_without_waiting(working, job):
    working.worker.settle(ACK, [(job.offset, job.offset + 1)], generation=job.generation)


@on_virtual_time
async def test_acknowledgements_that_nobody_waits_for_share_the_blocks_of_messages():
    async with a_channel() as (_, member, producing):
        working, pacer = Working(await open_queue(member)), pacer_of(member.leader.writer)
        before = pacer.blocks
        for _ in range(100):
            await producing.put(b"job")
            await asyncio.sleep(0.002)
            ack_without_waiting(working, working.jobs.pop())
            await asyncio.sleep(0.002)
        assert pacer.blocks - before == 100
        assert row_of(member).first > 80
        await asyncio.sleep(2 * GATHER_MS / 1000)
        assert row_of(member).first == 100


@on_virtual_time
async def test_the_next_message_of_a_key_does_not_wait_for_gathering():
    async with a_channel() as (_, member, producing):
        working = Working(await open_queue(member, is_ordered=True))
        await producing.put(b"a", b"b", keys=[b"k", b"k"])
        ack_without_waiting(working, *await working.next(1))
        await asyncio.sleep(GATHER_MS / 2000)
        assert [job.payload for job in working.jobs] == [b"b"]


@on_virtual_time
async def test_a_leader_that_leaves_writes_the_acknowledgements_that_it_has_gathered():
    async with a_channel() as (cluster, member, producing):
        working = Working(await open_queue(member))
        await producing.put(b"a")
        ack_without_waiting(working, *await working.next(1))
        await asyncio.sleep(0.001)
        await cluster.release(member)
        assert row_of(await next_leader(cluster)).first == 1


@on_virtual_time
async def test_an_idle_queue_writes_nothing_and_runs_no_task():
    async with a_channel() as (cluster, member, producing):
        working = Working(await open_queue(member, ack_wait_ms=1000))
        await producing.put(b"a")
        await working.ack(*await working.next(1))
        await asyncio.sleep(2)
        before = member.leader.sequencer.acked
        assert not [name for name in cluster.running() if "queue" in name]
        await asyncio.sleep(30)
        assert member.leader.sequencer.acked == before


@on_virtual_time
async def test_credit_limits_messages_and_bytes_but_a_large_message_is_not_stuck():
    async with a_channel() as (_, member, producing):
        working = Working(await open_queue(member), credit=2)
        await producing.put(*[bytes(1000)] * 9)
        await working.next(2)
        working.worker.set_credit(100, 2500)
        assert len(working.jobs) == 3, "what is in memory is delivered before the call returns"
        await working.next(3)
        working.worker.set_credit(100, 1)
        await working.next(1)
        described = working.queue.describe()
        assert (described.waiting, described.running, described.workers) == (3, 6, 1)


@on_virtual_time
async def test_messages_come_back_after_silence_a_delay_or_a_lost_worker():
    async with a_channel() as (_, member, producing):
        queue = await open_queue(member, ack_wait_ms=10_000)
        first = Working(queue, credit=4)
        await producing.put(b"silent", b"delayed", b"extended", b"released")
        _, delayed, extended, released = await first.next(4)
        await first.say(NACK, delayed, delay_ms=30_000)
        await first.say(EXTEND, extended, delay_ms=600_000)
        await first.say(RELEASE, released)
        assert queue.describe().delayed == 1
        second = Working(queue)
        for payload, deliveries in ((b"released", 1), (b"silent", 2), (b"delayed", 2)):
            (job,) = await second.next(1)
            assert (job.payload, job.deliveries) == (payload, deliveries)
            await second.ack(job)
        first.worker.detach()
        assert [(job.payload, job.deliveries) for job in await second.next(1)] == [(b"extended", 2)]


@on_virtual_time
async def test_a_kafka_worker_has_its_own_lock_time_and_needs_its_lock():
    async with a_channel() as (_, member, producing):
        working = Working(await open_queue(member), credit=1, is_kafka=True, lock_ms=1000)
        await producing.put(b"a")
        (job,) = await working.next(1)
        assert working.worker.holds([(0, 1)])
        await asyncio.sleep(1)
        assert not working.worker.holds([(0, 1)])
        assert await working.ack(job) == ((0, 1),)


@on_virtual_time
async def test_nothing_is_delivered_or_confirmed_before_it_is_durable():
    async with a_channel() as (_, member, producing):
        await producing.put(b"a", b"b", keys=[b"k", b"k"])
        member.site.disk.is_held = True
        opening = asyncio.ensure_future(open_queue(member, is_ordered=True))
        await until(member.leader.queues.names)
        working = Working(member.leader.queues.find(VCID, NAME))
        await working.next(0)
        member.site.disk.let_go()
        await opening
        (job,) = await working.next(1)
        member.site.disk.is_held = True
        twice = [asyncio.ensure_future(working.ack(job))]
        await working.next(0)
        twice.append(asyncio.ensure_future(working.ack(job)))
        await working.next(0)
        assert not any(one.done() for one in twice)
        member.site.disk.let_go()
        assert await asyncio.gather(*twice) == [(), ()]
        assert await working.payloads(1) == [b"b"]


@on_virtual_time
async def test_acknowledgements_outlast_a_full_disk():
    async with a_channel() as (_, member, producing):
        working = Working(await open_queue(member))
        await producing.put(b"a")
        (job,) = await working.next(1)
        member.site.disk.is_full = True
        for _ in range(2):
            with pytest.raises(Refused) as raised:
                await working.ack(job)
            assert raised.value.refusal.kind is ErrorCode.LATER
        member.site.disk.is_full = False
        await until(lambda: row_of(member).first == 1)


@on_virtual_time
async def test_a_new_leader_lets_workers_reclaim_and_delivers_the_rest_again():
    async with a_channel() as (cluster, initial, producing):
        await producing.put(b"before")
        old = Working(await open_queue(initial, start=LATEST))
        await producing.put(b"done", b"late", b"kept", b"lost")
        done, late, kept, _ = await old.next(4)
        await old.ack(done)
        member = await next_leader(cluster)
        with pytest.raises(Refused):
            await old.ack(late)
        assert old.ended.kind is ErrorCode.MOVED
        queue = await open_queue(member, start=LATEST)
        other, back = Working(queue), Working(queue, credit=0)
        await other.next(0)
        assert back.worker.reclaim(kept.generation, [(1, 2), (3, 4)]) == ((1, 2),)
        assert await back.ack(late) == ()
        assert await other.payloads(1) == [b"lost"]
        await back.say(NACK, kept)
        assert [(job.payload, job.deliveries) for job in await other.next(1)] == [(b"kept", 2)]


@on_virtual_time
async def test_a_reset_keeps_the_workers_and_refuses_what_they_held():
    async with a_channel() as (_, member, producing):
        working = Working(queue := await open_queue(member))
        await producing.put(b"a", b"b")
        a, b = await working.next(2)
        acking = asyncio.ensure_future(working.ack(a))
        await asyncio.sleep(0)
        await queue.reset(EARLIEST)
        await acking
        assert [job.deliveries for job in await working.next(2)] == [1, 1]
        assert await working.ack(b) == working.worker.reclaim(b.generation, [(1, 2)]) == ((1, 2),)
        assert (row_of(member).first, row_of(member).finished) == (0, ())
        await queue.reset(1_000)
        await producing.put(b"c")
        assert await working.payloads(1) == [b"c"], "an offset beyond the end skips nothing"


@on_virtual_time
async def test_deleting_a_queue_or_its_channel_ends_the_workers():
    async with a_channel() as (_, member, producing):
        queues = member.leader.queues
        first = Working(await open_queue(member))
        await producing.put(b"a")
        (job,) = await first.next(1)
        assert [await queues.delete(VCID, NAME) for _ in range(2)] == [True, False]
        assert first.ended.kind is ErrorCode.NOT_FOUND
        with pytest.raises(Refused, match="no shared subscription"):
            await queues.open(VCID, NAME)
        second = Working(await open_queue(member))
        await second.next(1)
        assert await second.ack(job) == ((0, 1),)
        await member.leader.written(member.leader.sequencer.write_entry(Delete(), vcid=VCID))
        assert (second.ended.kind, queues.names()) == (ErrorCode.GONE, [])


@on_virtual_time
async def test_a_new_leader_finds_the_rejected_messages_and_their_payloads():
    async with a_channel() as (cluster, initial, producing):
        told = []
        initial.leader.queues.on_rejected = told.append
        working = Working(await open_queue(initial, dead_letters="dead"))
        await producing.put(b"a", b"bad", b"c")
        a, bad, c = await working.next(3)
        await working.say(REJECT, bad, reason="no \ud800 image")
        await working.ack(a, c)
        assert told == [working.queue]
        member = await next_leader(cluster)
        (queue,) = member.leader.queues.with_rejected()
        assert queue.rejected() == [(1, 2, Rejection(1, "no ? image"))]
        (handout,), reached = await queue.read(1, 2)
        assert (handout.outgoing().messages.payloads, reached) == ([b"bad"], 2)
        queue.finish_rejected(queue.generation, [(1, 2)])
        await queue.durable()
        assert (queue.describe().first, queue.describe().dead) == (3, 1)


@on_virtual_time
async def test_settings_change_durably_but_the_order_never_does():
    async with a_channel() as (_, member, _):
        queue = await open_queue(member)
        await queue.configure(QueueSettings(max_deliveries=3))
        assert row_of(member).settings.max_deliveries == 3
        with pytest.raises(Refused, match="cannot change"):
            await queue.configure(QueueSettings(is_ordered=True))
        with pytest.raises(Refused, match="ack_wait"):
            await open_queue(member, "other", ack_wait_ms=0)
        with pytest.raises(Refused, match="255 bytes"):
            await open_queue(member, "n" * 256)
        with pytest.raises(Refused, match="not a valid range"):
            Working(queue).worker.settle(ACK, [(-1, 5)])


@on_virtual_time
async def test_a_name_is_either_shared_or_ordinary():
    async with a_channel() as (_, member, _):

        def attach(name):
            fields = {"vcid": VCID, "cursor": name, "attach": True, "start": EARLIEST}
            return member.endpoint.call(
                requests.OpenCursor(pchannel=P, holder="h", nonce="n", **fields)
            )

        await attach("plain")
        await open_queue(member)
        with pytest.raises(Refused, match="ordinary subscription"):
            await open_queue(member, "plain")
        with pytest.raises(Refused, match="shared=True"):
            await attach(NAME)


@on_virtual_time
async def test_workers_that_start_together_open_the_same_queue():
    async with a_channel() as (_, member, _):
        queues = await asyncio.gather(*(open_queue(member) for _ in range(5)))
        assert len(set(queues)) == 1


@on_virtual_time
async def test_a_hung_worker_blocks_only_its_own_messages(monkeypatch):
    monkeypatch.setattr(queue_rules, "QUEUE_UNFINISHED", 200)
    async with a_channel() as (_, member, producing):
        queue = await open_queue(member, ack_wait_ms=3_600_000)
        hung = Working(queue, credit=150)
        for _ in range(4):
            await producing.put(*numbers(250))
        await hung.next(150)
        working = Working(queue, credit=UNLIMITED)
        for left in range(800, -1, -50):
            jobs = await working.next(50)
            assert (queue.describe().is_at_limit, queue.describe().waiting) == (True, left)
            await working.ack(*jobs)
        assert (row_of(member).first, row_of(member).finished) == (0, ((150, 1000),))


@pytest.mark.parametrize("how", ["restore", "loss"])
@on_virtual_time
async def test_after_a_restore_or_a_loss_no_old_acknowledgement_finishes_a_new_message(how):
    async with a_channel() as (cluster, initial, producing):
        old = Working(await open_queue(initial))
        await producing.put(b"done", b"open")
        done, held = await old.next(2)
        await old.ack(done)
        await cluster.release(initial)
        await until(lambda: initial.state == "closed")
        restoring, log = Restoring(cluster.admin, cluster.runtime), await cluster.reader()
        if how == "loss":
            await restoring.rewind_after_loss(log)
        else:
            copied = CopiedLog(pchannel="p0", log=log, checkpoints=(), tail_before=None)
            prepared = await restoring.prepare(
                [copied], [], LayoutRecord(), term=cluster.term + 1, next_vcid=0
            )
            assert not prepared.broken
        member = await next_leader(cluster)
        await (await produce(cluster, member)).put(b"new")
        working = Working(await open_queue(member))
        assert await working.payloads(2) == [b"open", b"new"]
        assert working.worker.settle(ACK, [(2, 3)], generation=held.generation) == ((2, 3),)


@on_virtual_time
async def test_of_two_requests_that_give_a_name_to_both_kinds_only_one_succeeds(monkeypatch):
    async def slowly(*arguments):
        await asyncio.sleep(1)
        return await resolve_start(*arguments)

    monkeypatch.setattr(registry, "resolve_start", slowly)
    async with a_channel() as (_, member, _):
        fields = {"vcid": VCID, "cursor": NAME, "attach": True, "start": EARLIEST}
        request = requests.OpenCursor(pchannel=P, holder="h", nonce="n", **fields)
        outcomes = await asyncio.gather(
            open_queue(member), member.endpoint.call(request), return_exceptions=True
        )
        assert sorted(isinstance(one, Refused) for one in outcomes) == [False, True]


@on_virtual_time
async def test_a_channel_has_a_limited_number_of_queues(monkeypatch):
    monkeypatch.setattr(queue_rules, "CHANNEL_QUEUES", 2)
    async with a_channel() as (_, member, _):
        opening = (open_queue(member, name) for name in "abc")
        outcomes = await asyncio.gather(*opening, return_exceptions=True)
        (refused,) = [one for one in outcomes if isinstance(one, Refused)]
        assert "subscription delete" in refused.refusal.message
        await member.leader.queues.open(OTHER, "d", QueueSettings())
        (_, kept), (_, deleted) = member.leader.queues.names(VCID)
        await open_queue(member, kept)
        await member.leader.queues.delete(VCID, deleted)
        await open_queue(member, "d")


@pytest.mark.parametrize("name", [NAME, ""])
@on_virtual_time
async def test_a_leader_that_stops_during_a_listing_does_not_deny_its_queues(name, monkeypatch):
    """A deletion would end without effect, and an added partition would not inherit the queue."""

    async def prove_and_stop():
        await prove()
        member.leader.stop_admitting("the log moves")

    async with a_channel() as (_, member, _):
        await open_queue(member)
        prove = member.leader.prove
        monkeypatch.setattr(member.leader, "prove", prove_and_stop)
        with pytest.raises(Refused) as caught:
            await member.endpoint.call(requests.ListQueues(pchannel=P, vcid=VCID, name=name))
        assert caught.value.refusal.kind is ErrorCode.MOVED
