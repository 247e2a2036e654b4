"""Time limits, pauses and the window of bucket requests, on virtual time."""

import asyncio
from itertools import pairwise

import pytest
from tests.kit.conformance.object_store import listing
from tests.unit.log.storage.virtual_bucket import URL, VirtualBucket, now_s, sdk_error, silence

from woodpecker.app import client as app
from woodpecker.cli.cluster.probes import Findings, probe_speed
from woodpecker.errors import NotFound, OutcomeUnknown, Unavailable
from woodpecker.log.formats import keys
from woodpecker.log.rules.request_limits import LEAST_SLOTS
from woodpecker.log.storage import cloud
from woodpecker.log.storage.cloud_policy import TRIES
from woodpecker.log.storage.creating import ensure_object
from woodpecker.testing.virtual import on_virtual_time

MIB = 1 << 20


@pytest.fixture
def bucket(monkeypatch):
    return VirtualBucket(monkeypatch)


def shared_link(bytes_per_s):
    """Serve requests over a link whose bandwidth they share."""
    sharing = 0

    async def serve(request):
        nonlocal sharing
        left = request.size
        sharing += 1
        try:
            while left > 0:
                await asyncio.sleep(0.25)
                left -= bytes_per_s / 4 / sharing
        finally:
            sharing -= 1
        return request.apply()

    return serve


async def seconds_to_time_out(store, key, size=0):
    began_s = now_s()
    with pytest.raises(OutcomeUnknown, match="timed out"):
        await store.create(key, bytes(size))
    return now_s() - began_s


@on_virtual_time
async def test_the_limit_grows_with_the_size_and_each_try_up_to_the_setting(bucket):
    bucket.serve = lambda _: silence()
    store = bucket.open(timeout_ms=40_000)
    assert [round(await seconds_to_time_out(store, "a")) for _ in range(4)] == [2, 8, 32, 40]
    assert len(bucket.requests) == 4
    assert await seconds_to_time_out(store, "b", 32 * MIB) == pytest.approx(8.4)
    assert await seconds_to_time_out(bucket.open(first_timeout_ms=30_000), "c") == pytest.approx(30)


@on_virtual_time
async def test_a_read_gives_up_after_its_tries_and_a_missing_object_at_once(bucket):
    store = bucket.open()
    with pytest.raises(NotFound):
        await store.get("a")
    bucket.serve = lambda _: silence()
    with pytest.raises(Unavailable, match="timed out after 60000 ms"):
        await store.get("a")
    assert len(bucket.requests) == 1 + TRIES


@on_virtual_time
async def test_a_request_in_the_cleanup_of_a_cancelled_task_times_out_like_any_other(bucket):
    async def work():
        try:
            await store.create("a", b"")
        except asyncio.CancelledError:
            return await seconds_to_time_out(store, "farewell")

    store, bucket.serve = bucket.open(), lambda _: silence()
    task = asyncio.create_task(work())
    await asyncio.sleep(1)
    task.cancel()
    assert await task == pytest.approx(2)


@on_virtual_time
async def test_a_download_gets_time_for_the_size_that_its_headers_announce(bucket):
    store, bucket.download_s = bucket.open(), 4
    await store.create("a", bytes(16 * MIB))
    assert len((await store.get("a"))[0]) == 16 * MIB
    assert [request.method for request in bucket.requests] == ["PUT", "GET"]


@on_virtual_time
async def test_a_slow_link_wastes_one_try_and_is_forgotten_later(bucket):
    store, bucket.serve = bucket.open(), shared_link(100_000)
    for number in range(5):
        await ensure_object(store, bucket.runtime, f"k{number}", bytes(4 * MIB))
    assert (len(bucket.objects), len(bucket.requests)) == (5, 6)
    await asyncio.sleep(600)
    bucket.serve = lambda _: silence()
    assert await seconds_to_time_out(store, "a") == pytest.approx(2)


@pytest.mark.deep
@on_virtual_time
async def test_a_writer_with_a_full_window_survives_a_slow_link(bucket):
    bucket.serve = shared_link(700_000)
    async with app.connect(URL, runtime=bucket.runtime, background=False) as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await asyncio.gather(*(writer.submit(bytes(MIB)) for _ in range(40)))
        assert await log.tail() == 40


@on_virtual_time
async def test_doctor_measures_a_slow_link(bucket):
    bucket.serve, found = shared_link(MIB), Findings()
    await probe_speed(bucket.open(), found)
    assert "put_bytes_per_s" in found.figures


@pytest.mark.parametrize("status", [429, 500, 503])
@on_virtual_time
async def test_a_refused_block_is_sent_ever_more_rarely(bucket, status):
    async def serve(request):
        if request.method == "PUT" and now_s() < 10:
            sent_s.append(now_s())
            raise sdk_error(status)
        return request.apply()

    sent_s = []
    async with app.connect(URL, runtime=bucket.runtime, background=False) as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await writer.append(b"first")
            bucket.serve = serve
            await writer.append(b"second")
        assert await log.tail() == 2
    assert 6 < len(sent_s) < 16
    assert all(later - earlier >= 1 for earlier, later in pairwise(sent_s[-3:]))


@pytest.mark.parametrize("status", [429, 503])
@on_virtual_time
async def test_throttling_narrows_the_window_for_a_while_but_not_for_records(bucket, status):
    async def serve(request):
        nonlocal in_flight
        if not request.key.startswith("meta/"):
            in_flight += 1
            widths.append(in_flight)
            await asyncio.sleep(0.5)
            in_flight -= 1
            if now_s() < 6:
                raise sdk_error(status)
        return request.apply()

    def write_many(name):
        return asyncio.gather(
            *(ensure_object(store, bucket.runtime, f"{name}{n}", b"") for n in range(64))
        )

    in_flight, widths, store, bucket.serve = 0, [], bucket.open(), serve
    writes = write_many("a")
    await asyncio.sleep(5)
    assert max(widths[-4:]) <= LEAST_SLOTS
    await store.create("meta/heartbeat", b"")
    assert now_s() < 5.1
    abandoned = write_many("cancelled")
    await asyncio.sleep(0.1)
    abandoned.cancel()
    await asyncio.gather(writes, abandoned, return_exceptions=True)
    assert len(bucket.objects) == 65
    assert LEAST_SLOTS < max(widths[-20:]) < 32
    await asyncio.sleep(10)
    await write_many("b")
    assert widths[-1] == 64


@pytest.mark.parametrize("is_sorted", [True, False])
@on_virtual_time
async def test_a_listing_gets_past_a_slow_page_and_ends_at_a_broken_one(
    bucket, monkeypatch, is_sorted
):
    async def serve(request):
        if request.key == "b":
            await asyncio.sleep(page_s)
        return request.apply()

    monkeypatch.setattr(cloud, "PAGE_OBJECTS", 2)
    store = bucket.open(sorted_listing=is_sorted)
    for key in "abc":
        await store.create(key, b"")
    bucket.serve, page_s = serve, 50
    assert [info.key for info in await listing(store, "")] == ["a", "b", "c"]
    page_s = 120
    with pytest.raises(Unavailable, match="listing"):
        await listing(store, "")


@on_virtual_time
async def test_the_sweep_lists_by_segment_where_listing_the_whole_log_times_out(bucket):
    async def serve(request):
        if (request.method, request.key) == ("LIST", keys.log_prefix(log.log_id)):
            await asyncio.sleep(120)
        return request.apply()

    async with app.connect(URL, runtime=bucket.runtime, background=False) as client:
        log = await client.create_log("orders")
        for _ in range(3):
            async with log.open_writer() as writer:
                await writer.append(b"entry")
        await client.run_background()
        needed = set(bucket.objects)
        for orphan in (keys.block(log.log_id, 1, 7), keys.sealed(log.log_id, 2, 9, "0" * 32)):
            await bucket.open().create(orphan, bytes(1000))
        bucket.serve = serve
        report = await client.run_background()
    assert (report.errors, report.deleted) == ({}, 2)
    assert set(bucket.objects) == needed
