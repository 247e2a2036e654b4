"""A directory on a disk that its retention just fits, with default settings and real file systems.

``pytest -s`` prints the waits and rates. ``simulation/test_small_disks.py`` has many more cases.
"""

import asyncio
import time
from contextlib import ExitStack, closing

import pytest
from tests.integration.stores.small_disks import (
    MB,
    Feed,
    Server,
    body,
    free_mb,
    loop_disk,
    report,
    take_the_last_byte,
    until_stalled,
    until_written,
    wait_until,
)
from tests.tiers import size

import woodpecker as wp

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500)]


@pytest.fixture
def stack(tmp_path):
    """It ends before ``tmp_path`` is removed, in which its disks are mounted."""
    with ExitStack() as made:
        yield made


def serve(stack, directory, size_mb, *flags, release=None):
    disk = stack.enter_context(loop_disk(directory, size_mb))
    return stack.enter_context(closing(Server(disk, *flags, release=release)))


def feed(stack, *arguments, **options):
    return stack.enter_context(closing(Feed(*arguments, **options)))


def test_writes_last_on_a_disk_that_is_70_percent_retained(stack, tmp_path):
    seconds = size(240, full=900)
    server = serve(stack, tmp_path, 2000)
    server.create("events", 4, {"retention.bytes": 1400 * MB // 4})
    events, least_mb = feed(stack, server, "events", 4, 10), 2000
    killed_s = back_s = 0
    while events.mb < 10 * seconds:
        until_written(events, 10)
        least_mb = min(least_mb, free_mb(server.disk))
        if not killed_s and events.mb > 7.5 * seconds:
            killed_s = time.monotonic()
            server.kill()
            server.start()
            until_written(events, 10)
            back_s = time.monotonic()
    status = server.status()
    events.close()
    waits = [wait for at, wait in events.waits if at < killed_s or at - wait > back_s]
    report(
        f"{events.mb} MB at 10 MB/s: the longest wait was {max(waits):.1f} s, and {back_s - killed_s:.1f} s "
        f"at the kill; at least {least_mb} MB were free; {status['disks']}"
    )
    assert (events.errors, events.check() >= 1390) == ({}, True)
    assert "no room" not in server.output.read_text()
    assert [one for one in status["needs"] if "size limits" in one["text"]] == []


@pytest.mark.alone
def test_a_flood_on_a_small_and_a_large_disk(tmp_path):
    rates = {}
    for size_mb in (6000, 60_000):
        with ExitStack() as stack:
            server = serve(stack, tmp_path, size_mb)
            server.create("events", 8, {"retention.bytes": 2000 * MB // 8})
            events, began_s = feed(stack, server, "events", 8, 2000), time.monotonic()
            total_mb, least_mb = free_mb(server.disk), size_mb
            while time.monotonic() < began_s + 60 or events.mb < size(4000, full=12_000):
                until_written(events, 50)
                least_mb = min(least_mb, free_mb(server.disk))
            rates[size_mb] = events.mb / (time.monotonic() - began_s)
            events.close()
            report(
                f"{rates[size_mb]:.0f} MB/s on {size_mb} MB, of which it took {total_mb - least_mb}"
            )
            assert (events.errors, events.check() >= 1990) == ({}, True)
    report(f"the small disk reached {rates[6000] / rates[60_000]:.0%} of the large one's rate")


@pytest.mark.parametrize("remedy", ["delete", "lower"])
@pytest.mark.parametrize(
    "filler", ["itself", "another program", "another program and a crash", "c91a35ef"]
)
def test_writes_resume_after_a_remedy(stack, tmp_path, filler, remedy):
    """Two topics fill a disk together, so they share all segments and objects."""
    release = filler if filler == "c91a35ef" else None
    server = serve(stack, tmp_path, 1200, release=release)
    for name in "ab":
        server.create(name, 3)
    gone, kept = feeds = [feed(stack, server, name, 3, 10) for name in "ab"]
    if filler.startswith("another"):
        until_written(gone, 350)
        take_the_last_byte(server.disk)
    until_stalled(feeds)
    gone.close()
    if release:
        # Its rounds begin after two minutes, and take what the producers have left.
        wait_until(lambda: "copying failed" in server.output.read_text(), "its rounds stop")
    if filler.endswith("crash"):
        # The other program also takes what the server has freed since, apart from this file.
        aside = server.disk / "store/freeing-reserve"
        wait_until(lambda: aside.exists() and aside.stat().st_size > 16 * MB, "space is set aside")
    if release or filler.endswith("crash"):
        server.kill()
        if not release:
            take_the_last_byte(server.disk)
        server.start()
    full_mb, began_s = free_mb(server.disk), time.monotonic()
    if remedy == "delete":
        server.delete("a")
    else:
        server.alter("a", "retention.bytes", 10 * MB)
    # A few writes may fit into a segment's own space.
    until_written(kept, 20)
    report(
        f"{full_mb} MB were free, and 20 MB were written {time.monotonic() - began_s:.0f} s later"
    )
    until_written(kept, 100)
    kept.close()
    assert (kept.errors, kept.check() >= kept.mb) == ({}, True)


@pytest.mark.parametrize(
    ("flags", "topics", "keys"),
    [
        pytest.param(["--workers", "2"], 3, None, id="several logs and workers"),
        pytest.param([], 1, 16_000, id="compacted"),
    ],
)
def test_other_layouts_keep_writing(stack, tmp_path, flags, topics, keys):
    server = serve(stack, tmp_path, 2000, *flags)
    config = (
        {"cleanup.policy": "compact"} if keys else {"retention.bytes": 1400 * MB // 4 // topics}
    )
    for number in range(topics):
        server.create(f"t{number}", 4, config)
    feeds = [
        feed(stack, server, f"t{number}", 4, 30 / topics, keys=keys or 1 << 60)
        for number in range(topics)
    ]
    for one in feeds:
        until_written(one, 3000 // topics - one.mb)
    for one in feeds:
        one.close()
    report(f"the longest wait was {max(wait for one in feeds for _, wait in one.waits):.1f} s")
    if keys:
        newest = {number % keys: number for number in sorted(feeds[0].acked.values())}
        found = {int(one.key()): int(one.value()[:12]) for one in server.read("t0", 4)}
        assert [key for key, number in newest.items() if found[key] < number] == []
    else:
        assert sum(one.check() for one in feeds) >= 1390


async def test_a_plain_log_keeps_writing(stack, tmp_path):
    disk = stack.enter_context(loop_disk(tmp_path, 2000))
    async with wp.connect(disk / "store") as store:
        log = await store.create_log("plain", retention_bytes=1400 * MB)
        async with await log.open_writer() as writer:
            for first in range(0, 60_000, 20):
                await writer.append_many([body(number) for number in range(first, first + 20)])
                await asyncio.sleep(0.01)
        earliest = await log.earliest() + 4000
        async for entry in log.read(earliest):
            assert entry.payload == body(entry.seq)
        assert (entry.seq, earliest <= 36_000) == (59_999, True)
