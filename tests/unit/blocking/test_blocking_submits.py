"""A blocking program that ignores the futures of ``submit`` loses nothing unnoticed [C1020]."""

from __future__ import annotations

from contextlib import contextmanager
from types import SimpleNamespace

import pytest

import woodpecker as wp
from woodpecker import blocking
from woodpecker.blocking.facade import INBOX_BYTES

QUEUE_BYTES = 1 << 20


@contextmanager
def opened(kind):
    """Yield an open writer or producer, and what a test needs to look at its effects."""
    with blocking.connect("memory://") as store:
        if kind == "log":
            log = store.create_log("rows", queue_max_bytes=QUEUE_BYTES)
            writer = log.open_writer()
            yield SimpleNamespace(
                sender=writer,
                send=writer.append,
                stored=lambda: [entry.payload for entry in log.read()],
                queued_bytes=lambda: writer._inner._queue.taken_bytes,
                replace=lambda: log.open_writer().close(),
                client=store,
            )
            return
        with blocking.streaming.Standalone(store) as service, service.connect() as client:
            channel = client.create_channel("rows")
            producer = channel.producer("one", queue_max_bytes=QUEUE_BYTES).open()
            yield SimpleNamespace(
                sender=producer,
                send=producer.send,
                stored=lambda: [one.payload for one in channel.consume(end="tail")],
                queued_bytes=lambda: producer._inner.session.room.taken_bytes,
                replace=lambda: channel.producer("one").open().close(),
                client=client,
            )


@pytest.fixture(params=["channel", "log"])
def it(request):
    with opened(request.param) as found, found.sender:
        yield found


def test_a_burst_waits_for_room_and_keeps_its_order(it):
    payloads, most_bytes = [b"%010d" % number * 5_000 for number in range(400)], 0
    for number, payload in enumerate(payloads):
        (it.send if number % 150 == 149 else it.sender.submit)(payload)
        most_bytes = max(most_bytes, it.queued_bytes())
    it.sender.flush()
    assert it.stored() == payloads
    assert most_bytes < QUEUE_BYTES + 3 * INBOX_BYTES


def test_a_callback_may_submit_into_a_full_queue(it):
    async def flood():
        return [it.sender.submit(bytes(QUEUE_BYTES // 2)) for _ in range(6)]

    it.sender._portal.call(flood())
    it.sender.flush()
    assert len(it.stored()) == 6


def test_a_buffer_may_be_reused_at_once(it):
    async def reuse():
        buffer = bytearray(b"a")
        it.sender.submit(buffer)
        buffer[:] = b"b"
        it.sender.submit(buffer)

    it.sender._portal.call(reuse())
    it.sender.flush()
    assert it.stored() == [b"a", b"b"]


@pytest.mark.parametrize("end", ["flush", "close"])
def test_failures_that_nobody_has_retrieved_are_raised_once(it, end):
    futures = [it.sender.submit(payload) for payload in ("text", b"good", "text", "text")]
    assert isinstance(futures[0].exception(), wp.InvalidRequest)
    with pytest.raises(wp.InvalidRequest, match=r"bytes-like.*2 calls have failed unnoticed"):
        getattr(it.sender, end)()
    getattr(it.sender, end)()
    assert it.stored() == [b"good"]


def test_a_failure_that_was_retrieved_is_not_raised_again(it):
    with pytest.raises(wp.InvalidRequest):
        it.sender.submit("text").result()
    it.sender.flush()


def test_a_program_that_never_flushes_learns_that_it_was_replaced(it):
    def submit_for_ever():
        for _ in range(100_000):
            it.sender.submit(b"late")

    it.send(b"first")
    it.replace()
    with pytest.raises(wp.Fenced):
        submit_for_ever()
    with pytest.raises(wp.Fenced):
        it.sender.close()


def test_submit_after_close_raises(it):
    it.sender.close()
    with pytest.raises(wp.Closed):
        it.sender.submit(b"late")


def test_the_error_of_a_block_is_kept_and_names_the_failures(it):
    def fail():
        with it.sender:
            it.sender.submit("text")
            raise KeyError("own")

    with pytest.raises(KeyError) as caught:
        fail()
    assert "bytes-like" in caught.value.__notes__[0]


@pytest.mark.parametrize("kind", ["channel", "log"])
def test_a_client_raises_for_a_sender_that_was_left_open(kind):
    with opened(kind) as it:
        it.sender.submit("text")
        with pytest.raises(wp.InvalidRequest, match="close writers and producers"):
            it.client.close()
