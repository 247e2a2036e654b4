"""A blocking program that ignores the futures of ``submit`` loses nothing unnoticed [C1020]."""

import asyncio
import os
import threading
from concurrent import futures as concurrent
from contextlib import contextmanager, suppress
from itertools import product
from types import MappingProxyType, SimpleNamespace

import pytest

import woodpecker as wp
from woodpecker import blocking
from woodpecker.blocking.inbox import INBOX_BYTES
from woodpecker.streaming import Message
from woodpecker.streaming.core.access.quotas import QUOTA
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.write import admission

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
                extras="headers",
                stored_extras=lambda: [entry.headers for entry in log.read()],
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
                extras="properties",
                stored_extras=lambda: [one.pairs for one in channel.consume(end="tail")],
            )


@contextmanager
def loop_held(sender):
    """Keep the client's loop from running, so that calls stay where their thread has put them."""
    is_held, is_released = threading.Event(), threading.Event()
    sender._portal.post(lambda: (is_held.set(), is_released.wait(30)))
    assert is_held.wait(30)
    try:
        yield
    finally:
        is_released.set()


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


def test_ready_and_submit_cross_to_the_loop_once_for_many_calls(it, monkeypatch):
    it.sender.ready()
    portal, crossings = it.sender._portal, []
    with loop_held(it.sender), monkeypatch.context() as patch:
        patch.setattr(portal, "call", None)
        patch.setattr(portal, "post", lambda work, post=portal.post: crossings.append(post(work)))
        for _ in range(1_000):
            it.sender.ready()
            last = it.sender.submit(b"row")
    assert len(crossings) == 1
    last.result(30)
    assert len(it.stored()) == 1_000


def test_a_lone_submit_leaves_without_a_later_call(it):
    for number in range(3):
        is_done = threading.Event()
        it.sender.submit(b"lone").add_done_callback(lambda _, is_done=is_done: is_done.set())
        assert is_done.wait(30)
        assert len(it.stored()) == number + 1


def test_ready_raises_once_the_sender_has_ended(it):
    it.sender.ready()
    it.replace()
    with pytest.raises(wp.Fenced):
        it.send(b"late")
    with pytest.raises(wp.Fenced):
        it.sender.ready()
    with suppress(wp.Fenced):
        it.sender.close()
    with pytest.raises((wp.Closed, wp.Fenced)):
        it.sender.ready()


def test_properties_may_be_changed_at_once(it):
    value = bytearray(b"1")
    mapping, pair = {"name": value}, ["name", value]
    with loop_held(it.sender):
        for extras in (mapping, MappingProxyType(mapping), [pair], iter([pair])):
            it.sender.submit(b"row", **{it.extras: extras})
        value[:], pair[0], mapping["other"] = b"2", "other", b""
    it.sender.flush()
    assert [tuple(pairs) for pairs in it.stored_extras()] == [((b"name", b"1"),)] * 4


def test_properties_count_towards_what_may_wait_for_the_loop(it, monkeypatch):
    def interrupt(work):
        work.close()
        raise KeyboardInterrupt

    queued = []
    with loop_held(it.sender), monkeypatch.context() as patch, suppress(KeyboardInterrupt):
        patch.setattr(it.sender._portal, "call", interrupt)
        for _ in range(100):
            queued += [it.sender.submit(b"", **{it.extras: {"name": bytes(INBOX_BYTES // 20)}})]
    it.sender.flush()
    assert len(it.stored()) == len(queued) == 20


def test_a_message_may_be_reused_at_once():
    with opened("channel") as it, it.sender:
        with loop_held(it.sender):
            for message in (Message(b"", key="k"), Message(b"", properties={"a": "b"})):
                for message.payload in (b"1", b"2"):
                    it.sender.submit(message)
        it.sender.flush()
        assert it.stored() == [b"1", b"2"] * 2


def test_a_send_does_not_overtake_while_another_thread_is_about_to_wake_the_loop(it, monkeypatch):
    post, is_waking, may_wake = it.sender._portal.post, threading.Event(), threading.Event()

    def post_late(work):
        if not is_waking.is_set():
            is_waking.set()
            may_wake.wait(30)
        post(work)

    monkeypatch.setattr(it.sender._portal, "post", post_late)
    with concurrent.ThreadPoolExecutor(1) as other:
        other.submit(it.sender.submit, b"other")
        assert is_waking.wait(30)
        it.sender.submit(b"first")
        it.send(b"second")
        may_wake.set()
    it.sender.flush()
    assert it.stored() == [b"other", b"first", b"second"]


def test_a_submit_that_is_interrupted_is_not_left_behind(it, monkeypatch):
    def interrupt(_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(it.sender._portal, "post", interrupt)
    with pytest.raises(KeyboardInterrupt):
        it.sender.submit(b"first")
    it.send(b"second")
    it.sender.submit(b"third").result(30)
    assert it.stored() == [b"first", b"second", b"third"]


def test_threads_keep_their_order_between_all_kinds_of_calls(it):
    def write(thread):
        pending = []
        for number in range(300):
            payload = b"%d %d" % (thread, number)
            if number % 50 == 25:
                it.send(payload)
            elif number % 100 == 40 and hasattr(it.sender, "transaction"):
                with it.sender.transaction() as transaction:
                    transaction.send(payload)
            else:
                it.sender.ready()
                pending.append(it.sender.submit(payload))
            if number % 100 == 99:
                it.sender.flush()
                assert all(future.done() for future in pending)

    with concurrent.ThreadPoolExecutor(4) as threads:
        list(threads.map(write, range(4)))
    stored = [tuple(map(int, payload.split())) for payload in it.stored()]
    assert sorted(stored, key=lambda row: row[0]) == list(product(range(4), range(300)))


def test_the_futures_work_with_the_standard_library(it):
    async def wrapped(future):
        return await asyncio.wrap_future(future)

    called = []
    with loop_held(it.sender):
        futures = [it.sender.submit(payload) for payload in (b"a", b"b", "text", b"c", b"d")]
        first, second, failed, _, last = futures
        first.add_done_callback(called.append)
        assert (first.cancel(), first.running(), first.done()) == (False, True, False)
        first.add_done_callback(called.append)
        with pytest.raises(TimeoutError):
            second.result(0)
        assert not concurrent.wait(futures[:4], timeout=0).done
    assert set(concurrent.as_completed(futures[:4], 30)) == set(futures[:4])
    assert isinstance(failed.exception(), wp.InvalidRequest)
    it.sender.flush()
    assert asyncio.run(wrapped(last)) == last.result() > second.result() > first.result()
    last.add_done_callback(called.append)
    assert called == [first, first, last]
    assert "finished" in repr(last)


def test_a_callback_that_retrieves_a_failure_keeps_it_from_flush(it):
    errors = []
    with loop_held(it.sender):
        it.sender.submit("text").add_done_callback(lambda done: errors.append(done.exception()))
    it.sender.flush()
    assert [type(error) for error in errors] == [wp.InvalidRequest]


def test_next_seq_counts_the_entries_that_were_just_submitted():
    with opened("log") as it, it.sender:
        for seq in range(100):
            assert it.sender.next_seq == seq
            it.sender.submit(b"row")
    assert it.sender.next_seq == 100


@pytest.mark.integration
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_cannot_submit_while_the_parent_has_calls_queued(it):
    with loop_held(it.sender):
        it.sender.submit(b"parent")
        if not (child := os.fork()):
            try:
                it.sender.submit(b"child")
            except wp.Closed:
                os._exit(0)
            finally:
                os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    it.sender.flush()
    assert it.stored() == [b"parent"]


def test_a_key_whose_failure_nobody_has_seen_is_refused_at_once(monkeypatch):
    full = Refusal(kind=ErrorCode.INVALID, message="over its quota", reason=QUOTA)
    with opened("channel") as it:
        with monkeypatch.context() as patch:
            patch.setattr(admission, "_pressed", lambda *_: full)
            first = it.sender.submit(b"1", key="a")
            concurrent.wait([first])
        it.send(b"other", key="b")
        with pytest.raises(wp.NotWritten, match="submitted before it"):
            it.sender.submit(b"2", key="a")
        assert isinstance(first.exception(), wp.Overloaded)
        it.sender.submit(b"1", key="a").result()
        assert it.stored() == [b"other", b"1"]
