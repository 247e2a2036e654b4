"""Shared subscriptions are listed, measured, changed, reset and deleted, and hold their messages."""

import asyncio
from dataclasses import replace

import pytest
from prometheus_client import CollectorRegistry
from tests.tiers import first_in_ci
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.streaming.test_colon_names import service as service_with_ann
from tests.unit.streaming.test_dead_letters import reject, send, two_members, when

import woodpecker as wp
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.observability.prometheus import PrometheusObserver
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.subscriptions.admin import SubscriptionAdmin
from woodpecker.streaming.requests import CreateQueue
from woodpecker.testing.virtual import on_virtual_time


def counts(state):
    return state.waiting, state.running, state.delayed, state.dead


async def leave_one_of_each(workers):
    """Finish the second message, and leave one running, one delayed and one dead."""
    running, finished, delayed, dead = [await anext(workers) for _ in range(4)]
    await workers.ack(finished)
    await workers.nack(delayed, delay_s=3600)
    await workers.reject(dead)
    await workers.flush()
    return running


@on_virtual_time
async def test_counts_are_shown_per_partition_summed_and_as_metrics():
    registry = CollectorRegistry()
    async with two_members(PrometheusObserver(registry)) as service:
        jobs = await service.client.create_channel("jobs", partitions=2)
        await send(jobs.partition(1), *[b"12345"] * 6)
        async with jobs.subscribe("audit"):
            pass
        options = {"ack_wait_s": 600, "max_deliveries": 3, "dead_letters": "failed", "prefetch": 0}
        async with jobs.subscribe("resize", shared=True, **options) as workers:
            running = await leave_one_of_each(workers)
            total = await when(jobs, lambda state: state.dead)
            assert (counts(total), total.workers, total.is_at_limit) == ((2, 1, 1, 1), 1, False)
            assert (total.ack_wait_s, total.max_deliveries, total.dead_letters) == (
                600,
                3,
                "failed",
            )

            found = await jobs.subscriptions()
            assert [
                (one.name, one.partition, one.queue and counts(one.queue)) for one in found
            ] == [
                ("audit", 0, None),
                ("audit", 1, None),
                ("resize", 0, (0, 0, 0, 0)),
                ("resize", 1, (2, 1, 1, 1)),
            ]
            assert found[-1].position == running.position
            lag = await jobs.lag("resize")
            assert (lag.messages, lag.bytes, lag.is_exact) == (4, 20, True)

            await asyncio.sleep(6)
            name, pchannel = "woodpecker_stream_queue_messages", jobs.partition(1).pchannel
            assert [
                registry.get_sample_value(name, {"pchannel": pchannel, "state": state})
                for state in ("waiting", "running", "delayed", "dead", "rejected")
            ] == [2, 1, 1, 1, 0]


@on_virtual_time
async def test_the_lag_is_exact_within_a_kafka_batch():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await service.connect().produce("jobs", batch(*[b"x"] * 7))
        async with jobs.subscribe("resize", shared=True) as workers:
            await workers.ack(await anext(workers))
            await leave_one_of_each(workers)
        assert (await jobs.lag("resize")).messages == 4


@on_virtual_time
async def test_reset_alter_and_delete_reach_every_partition():
    async with service_with_ann("db*") as (ann, _, _):
        jobs = await ann.open_channel("db")
        for number in range(2):
            await send(jobs.partition(number), b"a", b"b")
        await reject(jobs, 4)
        assert (await jobs.lag("resize")).messages == 0
        first = await anext(jobs.partition(0).consume())
        assert await jobs.reset_subscription("resize", "earliest") == first.position
        assert counts(await jobs.describe_queue("resize")) == (4, 0, 0, 4)
        await jobs.reset_subscription("resize", "latest")
        assert (await jobs.describe_queue("resize")).waiting == 0

        before = await jobs.describe_queue("resize")
        after = await jobs.alter_queue("resize", ack_wait_s=1.5, dead_letters="db.failed")
        assert after == replace(before, ack_wait_s=1.5, dead_letters="db.failed")
        assert {one.queue.ack_wait_s for one in await jobs.subscriptions()} == {1.5}
        for wrong in ({"dead_letters": "hidden"}, {"dead_letters": "db:1"}, {"ack_wait_s": 0}):
            with pytest.raises(wp.InvalidRequest):
                await jobs.alter_queue("resize", **wrong)
        assert await jobs.describe_queue("resize") == after

        await jobs.delete_subscription("resize")
        assert await jobs.subscriptions() == []
        for attempt in (jobs.describe_queue("resize"), jobs.alter_queue("resize", ack_wait_s=1)):
            with pytest.raises(wp.NotFound, match="subscription list db"):
                await attempt
        async with jobs.subscribe("resize"):
            with pytest.raises(wp.InvalidRequest, match="not shared"):
                await jobs.describe_queue("resize")


@on_virtual_time
async def test_a_trim_stops_at_a_queue_and_a_forced_one_stops_the_queue():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await send(jobs, b"a", b"b", b"c")
        await reject(jobs, 1, dead_letters="")
        held = await jobs.trim("latest")
        assert (held.messages, held.held_by) == (1, "resize")
        assert (await jobs.trim("latest", force=True)).behind == ("resize",)
        await send(jobs, b"d")
        with pytest.raises(wp.OutOfRange):
            await jobs.lag("resize")
        with pytest.raises(wp.OutOfRange, match="subscription reset jobs:0 resize earliest"):
            await reject(jobs, 1)
        await (await service.native.open_channel("jobs:0")).reset_subscription("resize", "earliest")
        assert await first_job(jobs) == b"d"


@pytest.mark.parametrize("is_shared", [False, True])
@on_virtual_time
async def test_the_leader_refuses_to_remove_held_messages_for_any_client(is_shared):
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await send(jobs, b"a", b"b")
        async with jobs.subscribe("slow", shared=is_shared) as source:
            await source.ack(await anext(source))
        partition = await service.context.partitions.open("jobs", 0)
        # This is the request of an older client, which does not look at the subscriptions.
        with pytest.raises(wp.Conflict, match=r"'slow' still needs.*--force"):
            await jobs._admin_of(jobs._info).trim((await jobs.read_point()).seq)
        with pytest.raises(KafkaRefusal) as refused:
            await partition.delete_records(-1)
        assert refused.value.reason == Error.POLICY_VIOLATION
        assert await partition.delete_records(1) == 1
        await jobs.delete_subscription("slow")
        assert await partition.delete_records(-1) == 2


@on_virtual_time
async def test_a_subscription_that_appears_during_a_trim_stops_it(monkeypatch):
    trim = SubscriptionAdmin.trim

    async def subscribe_first(self, before, **options):
        async with jobs.subscribe("late"):
            pass
        await trim(self, before, **options)

    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await send(jobs, b"a")
        monkeypatch.setattr(SubscriptionAdmin, "trim", subscribe_first)
        assert (await jobs.trim("latest")).held_by == "late"
        assert (await jobs.count()).messages == 1


@pytest.mark.parametrize("force", [False, True])
@on_virtual_time
async def test_messages_outside_a_queues_filter_neither_hold_a_trim_nor_stop_the_queue(force):
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        await reject(jobs, 0, where=wp.Where(key=b"k"))
        await send(jobs, b"other", b"other")
        assert (await jobs.trim("latest", force=force)).messages == 2
        await send(jobs, wp.Message(b"own", key="k"))
        assert await first_job(jobs) == b"own"


@on_virtual_time
async def test_a_trim_held_by_a_subscription_below_the_start_reports_the_start():
    async with a_service() as service:
        jobs = await service.native.create_channel("jobs")
        async with jobs.subscribe("slow"):
            pass
        await send(jobs, b"removed")
        start = (await jobs.trim("latest", force=True)).position
        await send(jobs, b"kept")
        for dry_run in (True, False):
            held = await jobs.trim("latest", dry_run=dry_run)
            assert (held.messages, held.held_by) == (0, "slow")
            assert held.position >= start
            assert (await jobs.count(held.position)).messages == 1


QUICK = {
    "archive_interval_ms": 5_000,
    "archive_min_age_ms": 5_000,
    "checkpoint_age_ms": 5_000,
    "free_patience_ms": 0,
    "beat_ms": 10_000,
    "session_ttl_ms": 30_000,
}


async def expiring(service, has_archive):
    """A channel with three messages that expire after ten seconds."""
    if has_archive:
        await service.client.create_channels(["neighbour.1", "neighbour.2"])
    jobs = await service.client.create_channel("jobs", retention_age_s=10)
    await send(jobs, b"a", b"b", b"c")
    return jobs


async def wait_while_writing(jobs, seconds):
    """A log is only trimmed behind newer checkpoints, and those need news."""
    for _ in range(seconds // 20):
        await send(jobs, b"later")
        await asyncio.sleep(20)


async def first_job(jobs):
    await send(jobs, b"later")
    async with jobs.subscribe("resize", shared=True, prefetch=0) as workers:
        return (await anext(workers)).payload


@pytest.mark.deep
@pytest.mark.parametrize("has_archive", [True, False])
@on_virtual_time
async def test_a_queue_holds_unfinished_messages_until_it_is_deleted(has_archive):
    async with two_members(**QUICK) as service:
        jobs = await expiring(service, has_archive)
        await reject(jobs, 1)
        await wait_while_writing(jobs, 200)
        assert await first_job(jobs) == b"b"
        await jobs.delete_subscription("resize")
        await wait_while_writing(jobs, 200)
        assert await first_job(jobs) == b"later"


@pytest.mark.deep
@pytest.mark.parametrize("has_archive", first_in_ci(1, [True, False]))
@on_virtual_time
async def test_the_queue_of_a_share_group_holds_nothing(has_archive):
    async with two_members(**QUICK) as service:
        jobs = await expiring(service, has_archive)
        request = CreateQueue(
            pchannel=jobs.pchannel, vcid=jobs.vcid, name="resize",
            ack_wait_ms=30_000, max_deliveries=5, is_committed=True,
        )  # fmt: skip
        await ask_owner(service.client.environment, jobs.pchannel, request, "create")
        assert not (await jobs.describe_queue("resize")).holds_retention
        await wait_while_writing(jobs, 200)
        assert await first_job(jobs) == b"later"


@on_virtual_time
async def test_every_change_is_audited_but_not_a_worker_that_changes_nothing(monkeypatch):
    noted = []

    def note(_, what, name="", *, principal, refused=""):
        noted.append((principal.who.user, what, name))

    async with service_with_ann("db:5432") as (ann, _, _):
        channel = await ann.open_channel("db:5432")
        monkeypatch.setattr(Authorizer, "note", note)
        for _ in range(2):
            await reject(channel, 0, max_deliveries=3)
        await channel.alter_queue("resize", max_deliveries=1)
        await channel.reset_subscription("resize", "latest")
        await channel.delete_subscription("resize")
    assert noted == [
        ("ann", f"{verb} subscription resize of", "db:5432")
        for verb in ("alter", "reset", "delete")
    ]


@on_virtual_time
async def test_a_worker_gives_all_partitions_the_dead_letter_channel_of_the_first():
    async with two_members() as service:
        jobs = await service.client.create_channel("jobs", partitions=2)
        await reject(jobs, 0)
        await jobs.partition(0).alter_queue("resize", dead_letters="failed")
        await reject(jobs, 0)
        assert [one.queue.dead_letters for one in await jobs.subscriptions()] == ["failed"] * 2
