"""No failure of a submitted entry goes unnoticed [C1020]."""

import asyncio

import pytest

import woodpecker as wp
from woodpecker.base.runtime import senders as senders_module
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.senders import LEAVE_S, Senders, Submissions
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Slow:
    """A sender that needs so many seconds."""

    what = "log 'slow'"

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.unwritten = 3
        self.submissions = Submissions({})

    async def flush(self) -> None:
        await asyncio.sleep(self.seconds)
        self.unwritten = 0


@on_virtual_time
async def test_it_is_waited_for_and_not_for_ever() -> None:
    senders = Senders(SystemRuntime())
    quick, stuck, idle = Slow(LEAVE_S - 1), Slow(3600), Slow(3600)
    idle.unwritten = 0
    for sender in (quick, stuck, idle):
        senders.add(sender)
    error = await senders.flush_before_close()
    assert isinstance(error, wp.OutcomeUnknown)
    assert str(error).count("log 'slow': 3 entries") == 1
    assert await senders.flush_before_close() is None  # told once


def failed(submissions: Submissions, error: Exception) -> asyncio.Future[None]:
    future = asyncio.get_running_loop().create_future()
    future.set_exception(error)
    submissions.add_failed(future)
    return future


@on_virtual_time
async def test_every_way_to_retrieve_a_failure_counts() -> None:
    submissions = Submissions({})
    first, second, third, fourth = (failed(submissions, wp.NotWritten("no")) for _ in range(4))
    first.exception()
    with pytest.raises(wp.NotWritten):
        second.result()
    with pytest.raises(wp.NotWritten):
        await third
    await asyncio.gather(fourth, return_exceptions=True)
    assert submissions.take_error() is None
    await asyncio.wait([failed(submissions, wp.NotWritten("no"))])
    assert str(submissions.take_error()) == "no"


@on_virtual_time
async def test_few_futures_are_kept_and_an_unknown_outcome_is_never_hidden(monkeypatch) -> None:
    monkeypatch.setattr(senders_module, "KEPT_FAILURES", 100)
    submissions = Submissions({})
    for number in range(1_000):
        failed(submissions, wp.OutcomeUnknown("maybe") if number == 5 else wp.NotWritten("no"))
    assert len(submissions._failed) <= 200
    error = submissions.take_error(wp.NotWritten("own"))
    assert isinstance(error, wp.OutcomeUnknown)
    assert "999 with NotWritten, 1 with OutcomeUnknown" in str(error)


@on_virtual_time
async def test_senders_that_were_dropped_after_their_failure_are_forgotten() -> None:
    senders = Senders(VirtualRuntime())
    failed(senders.new_submissions(), wp.NotWritten("unnoticed"))
    for _ in range(100):
        failed(senders.new_submissions(), wp.NotWritten("noticed")).exception()
    assert len(senders._failing) <= 3
    assert str(senders.take_error()).startswith("unnoticed; close writers")


@pytest.mark.parametrize("closes", ["writer", "client"])
@on_virtual_time
async def test_closing_raises_for_entries_that_failed_long_before(closes) -> None:
    async with wp.connect("memory://", runtime=VirtualRuntime()) as client:
        log = await client.create_log("rows")
        writer = await log.open_writer()
        await writer.append(b"first")
        await (await log.open_writer()).close()
        await asyncio.wait([writer.submit(b"lost"), writer.submit(b"lost too")])
        with pytest.raises(wp.Fenced, match="2 calls have failed"):
            await (writer if closes == "writer" else client).close()
        await writer.close()


@pytest.mark.parametrize("appenders", [0, 3])
@pytest.mark.parametrize("tasks", [1, 4])
@on_virtual_time
async def test_a_writer_takes_a_submit_directly_after_ready(tasks, appenders) -> None:
    limit, largest, calls = 1 << 20, 700_000, []

    def payload(size: int) -> bytes:
        calls.append(b"%010d" % len(calls))
        return calls[-1] + bytes(size)

    async def submit() -> None:
        for number in range(20):
            await writer.ready()
            writer.submit(payload(largest // (1 + number % 3)))
            assert writer._queue.taken_bytes < limit + tasks * (largest + 100)

    async def append() -> None:
        for _ in range(20):
            await writer.append(payload(largest))

    async with wp.connect("memory://", runtime=VirtualRuntime()) as client:
        log = await client.create_log("rows", queue_max_bytes=limit)
        async with await log.open_writer() as writer:
            await asyncio.gather(
                *(submit() for _ in range(tasks)), *(append() for _ in range(appenders))
            )
        assert [entry.payload[:10] async for entry in log.read()] == calls
