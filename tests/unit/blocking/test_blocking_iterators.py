"""Blocking iterators switch threads once for many items, and count only what the program has seen."""

import asyncio
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import islice

import pytest

import woodpecker as wp
from woodpecker import blocking
from woodpecker.base.runtime import portal as portal_module
from woodpecker.base.runtime.portal import Portal
from woodpecker.blocking.iterators import Pump, Walk
from woodpecker.log.read.reader_wait import TailWait
from woodpecker.streaming.client.queues import prefetch
from woodpecker.streaming.client.read import deliveries

COUNT = 40
ALL = list(range(COUNT))


@pytest.fixture
def store():
    with blocking.connect("memory://") as store:
        yield store


@pytest.fixture
def client(store):
    with blocking.streaming.Standalone(store) as service, service.connect(timeout_s=30) as client:
        yield client


@pytest.fixture
def channel(client):
    return client.create_channel("orders", partitions=2)


@pytest.fixture
def places(channel):
    """The positions of messages that take turns in two partitions, each in a delivery of its own."""
    with channel.partition(0).producer() as even, channel.partition(1).producer() as odd:
        return [(even, odd)[n % 2].send(b"%d" % n) for n in ALL]


@pytest.fixture
def switches(store, monkeypatch):
    """Has an item for each time that a thread waits for the loop or wakes it."""
    made = []
    for name in ("call", "post"):
        real = getattr(store._portal, name)
        monkeypatch.setattr(
            store._portal, name, lambda work, real=real: made.append(1) or real(work)
        )
    return made


@pytest.fixture
def no_timers(monkeypatch):
    """Only the order of calls decides, however slow the machine is."""
    monkeypatch.setattr(portal_module, "DEFER_S", 600)
    monkeypatch.setattr(prefetch, "YIELD_MS", 600_000)
    monkeypatch.setattr(prefetch.Prefetcher, "_hold_ms", 600_000)


def eventually(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def consumers_of(reader):
    if isinstance(reader, blocking.streaming.Subscription):
        return [part._deliveries.consumer for part in reader._inner._parts]
    reader.positions()
    return [part.consumer for part in reader._inner._deliveries._parts]


def arrived(reader, places):
    """Return the reader once all messages have reached its process."""
    pairs = list(zip(consumers_of(reader), places[-2:], strict=True))
    eventually(lambda: all(one.next is not None and one.next > last for one, last in pairs))
    reader._portal.call(asyncio.sleep(0))
    return reader


def numbers(items):
    lists = (item if isinstance(item, list) else [item] for item in items)
    return [int(message.payload) for messages in lists for message in messages]


@contextmanager
def interrupted():
    """Let Ctrl-C come at the worst moment: the loop has done its work, but the caller lacks the result."""
    real = Portal.call

    def call(portal, work):
        real(portal, work)
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch.setattr(Portal, "call", call)
        yield


# --- consume ---

both_forms = pytest.mark.parametrize("form", ["consume", "consume_batches"])


@both_forms
def test_small_deliveries_share_one_switch(channel, places, switches, form):
    reader = arrived(getattr(channel, form)(), places)
    switches.clear()
    assert sorted(numbers(islice(reader, COUNT))) == ALL
    assert len(switches) == 1


@pytest.mark.parametrize(("limit", "value"), [("GATHER_ITEMS", 10), ("GATHER_BYTES", 1)])
def test_gathering_is_bounded(channel, places, monkeypatch, limit, value):
    monkeypatch.setattr(deliveries, limit, value)
    reader = arrived(channel.consume(), places)
    next(reader)
    assert reader._inner._handout.left < value


@both_forms
def test_positions_resume_after_what_was_seen(channel, places, form):
    reader, seen = arrived(getattr(channel, form)(), places), []
    for _ in range(5):
        seen += numbers(islice(reader, 3))
        rest = numbers(channel.consume(reader.positions(), end="tail"))
        assert sorted(seen + rest) == ALL
    before = reader.positions()
    reader.close()
    with pytest.raises(wp.Closed):
        next(reader)
    assert reader.positions() == before


def test_positions_inside_a_gathered_batch(channel):
    with channel.partition(0).producer() as even, channel.partition(1).producer() as odd:
        places = [
            producer.send_many([b"%d" % n for n in range(at, at + 4)])[-1]
            for producer, at in zip([even, odd] * 2, range(0, 16, 4), strict=True)
        ]
    reader, seen = arrived(channel.consume(), places), []
    for message in islice(reader, 16):
        seen += numbers([message])
        rest = numbers(channel.consume(reader.positions(), end="tail"))
        assert sorted(seen + rest) == list(range(16))


@both_forms
def test_ctrl_c_leaves_positions_before_the_unseen(channel, places, form):
    reader = arrived(getattr(channel, form)(), places)
    with interrupted():
        next(reader)
    with pytest.raises(wp.Closed):
        next(reader)
    assert sorted(numbers(channel.consume(reader.positions(), end="tail"))) == ALL


@both_forms
def test_catch_up_follows_the_program_and_not_the_fetching(channel, places, form):
    reader = arrived(getattr(channel, form)(), places)
    (third,) = numbers(islice(reader, 2, 3))
    with pytest.raises(wp.Unavailable):
        reader.catch_up(places[third].after(), timeout_s=0.03)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(reader.catch_up, places[third].after())
        eventually(lambda: reader._inner._deliveries._reached.is_awaited)
        (fourth,) = numbers([next(reader)])
        waiting.result()
    with pytest.raises(wp.Unavailable):
        reader.catch_up(places[fourth].after(), timeout_s=0.03)
    next(reader)
    reader.catch_up(places[fourth].after())


def test_messages_before_an_error_are_delivered(client, channel, places):
    with channel.subscribe("mailer") as subscription:
        readers = [arrived(one, places) for one in (channel.consume(), subscription)]
        consumers = [one for reader in readers for one in consumers_of(reader)]
        client.delete_channel("orders")
        eventually(lambda: all(one.is_over for one in consumers))
        for reader in readers:
            seen = []
            with pytest.raises(wp.NotFound):
                seen.extend(reader)
            # The first partition that is read to its end has the error.
            assert len(seen) >= COUNT - 2
            assert len(set(numbers(seen))) == len(seen)
        with suppress(wp.NotFound):
            subscription.close()


@pytest.mark.parametrize("form", ["consume", "subscribe"])
def test_a_second_thread_cannot_make_the_first_skip_messages(channel, places, form):
    with channel.consume() if form == "consume" else channel.subscribe("mailer") as reader:
        inner = arrived(reader, places)._inner
        turns = inner._deliveries._turns if form == "consume" else inner._turns

        async def overtake():
            """The second thread comes after a wake-up, but before the first has gone on."""
            woken = list(turns.ready)
            turns.ready.clear()
            first = asyncio.ensure_future(inner._fill(gathers=False))
            await asyncio.sleep(0)
            for number in woken:
                turns.wake(number)
            with suppress(wp.InvalidRequest):
                await inner._fill(gathers=False)
            await first

        reader._portal.call(overtake())
        assert inner._handout.first_untaken.payload in (b"0", b"1")
        seen = numbers(islice(reader, COUNT - 1))
        assert {0, 1} <= set(seen)


@pytest.mark.parametrize("form", ["consume", "consume_batches", "subscribe"])
def test_a_lone_message_waits_for_no_other(channel, no_timers, form):
    opened = channel.subscribe("mailer") if form == "subscribe" else getattr(channel, form)()
    with opened as reader, channel.producer() as producer, ThreadPoolExecutor(1) as pool:
        for n in range(3):
            waiting = pool.submit(next, reader)
            producer.send(b"%d" % n)
            assert numbers([waiting.result(30)]) == [n]


def test_signals_keep_their_place_among_messages(client):
    channel = client.create_channel("single")
    with channel.producer() as producer:
        last = [producer.send(b"%d" % n) for n in range(5)][-1]
    seen = []
    for item in channel.consume(ticks=True):
        if isinstance(item, wp.Message):
            seen.append(item)
        elif item.tick >= last.tick:
            break
    assert numbers(seen) == list(range(5))


def test_keys_keep_their_order_across_added_partitions(client, channel):
    for partitions, start in ((2, 0), (5, COUNT)):
        grown = client.alter_channel("orders", partitions=partitions)
        with grown.producer() as producer:
            for n in range(start, start + COUNT):
                producer.send(b"%d" % n, key=b"%d" % (n % 8))
    with grown.subscribe("mailer") as subscription:
        for reader in (grown.consume(), subscription):
            seen = numbers(islice(reader, 2 * COUNT))
            for key in range(8):
                assert [n for n in seen if n % 8 == key] == list(range(key, 2 * COUNT, 8))


@pytest.mark.integration
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_gets_nothing_that_was_fetched_for_its_parent(channel, places):
    with channel.subscribe("mailer") as subscription:
        message = next(arrived(subscription, places))
        if not (child := os.fork()):
            refused = 0
            try:
                for call in (lambda: next(subscription), lambda: subscription.ack(message)):
                    with pytest.raises(wp.Closed):
                        call()
                    refused += 1
            finally:
                os._exit(refused)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2


# --- subscriptions ---


def test_a_subscription_and_its_acks_share_switches(channel, places, no_timers, switches):
    with channel.subscribe("mailer") as subscription:
        arrived(subscription, places)
        switches.clear()
        for message in islice(subscription, COUNT):
            subscription.ack(message)
        assert len(switches) == 2
        subscription.catch_up()


def test_close_stores_the_acks_and_nothing_that_was_only_fetched(channel, places, no_timers):
    with channel.subscribe("mailer") as subscription:
        first, skipped, *others = islice(arrived(subscription, places), 6)
        subscription.ack_through(first)
        for message in others:
            subscription.ack(message.position)
        with pytest.raises(wp.Unavailable):
            subscription.catch_up(timeout_s=0.03)
    for call in (lambda: next(subscription), lambda: subscription.ack(skipped)):
        with pytest.raises(wp.Closed):
            call()
    with channel.subscribe("mailer") as subscription:
        assert sorted(numbers([first, *others, *islice(subscription, COUNT - 5)])) == ALL


def test_an_ack_is_stored_without_any_later_call(channel, places):
    with channel.subscribe("mailer") as subscription, ThreadPoolExecutor(1) as pool:
        message = next(subscription)
        waiting = pool.submit(subscription.catch_up, message.position.after())
        eventually(lambda: subscription._inner._parts[message.partition]._waiting)
        subscription.ack(message)
        waiting.result()


def test_what_was_only_fetched_cannot_be_acknowledged(channel, places):
    with channel.subscribe("mailer") as subscription:
        next(arrived(subscription, places))
        for acknowledge in (subscription.ack, subscription.ack_through):
            with pytest.raises(wp.InvalidRequest, match="not delivered"):
                acknowledge(places[-1])
        assert len(list(islice(subscription, COUNT - 1))) == COUNT - 1
        subscription.ack_through(places[-1])
        subscription.wait_until(places[-1])


def test_ctrl_c_loses_no_message_of_a_subscription(channel, places):
    with channel.subscribe("mailer") as subscription:
        arrived(subscription, places)
        with interrupted():
            next(subscription)
        assert subscription._inner._handout.left == COUNT
        assert sorted(numbers(islice(subscription, COUNT))) == ALL


@pytest.mark.parametrize("how", ["takeover", "reset"])
def test_a_replaced_consumer_gets_no_more_fetched_messages(channel, places, how, monkeypatch):
    monkeypatch.setattr("woodpecker.streaming.client.subscriptions.partition.COMMIT_COUNT", 1)
    with channel.subscribe("mailer") as old:
        message = next(arrived(old, places))
        if how == "reset":
            channel.reset_subscription("mailer", "earliest")
        else:
            channel.subscribe("mailer").open().close()
        old.ack(message)
        eventually(lambda: old._inner._whole.ended)
        for call in (lambda: next(old), lambda: old.ack(message)):
            with pytest.raises(wp.Fenced):
                call()
        # The other partition notices only if it has a position to store.
        with suppress(wp.Fenced):
            old.close()
    with channel.subscribe("mailer") as new:
        assert sorted(numbers(islice(new, COUNT))) == ALL


def test_threads_acknowledge_beside_the_one_that_iterates(channel):
    with channel.producer() as producer:
        for n in range(2_000):
            producer.submit(b"x", key=b"%d" % n)
    with channel.subscribe("mailer") as subscription, ThreadPoolExecutor(4) as pool:
        assert len(list(pool.map(subscription.ack, islice(subscription, 2_000)))) == 2_000
        subscription.catch_up()


def test_deferred_calls_are_bounded_and_in_order(no_timers, monkeypatch):
    monkeypatch.setattr(portal_module, "DEFERRED_MAX", 10)
    portal, done = Portal(), []
    try:
        for n in ALL:
            portal.defer(done.append, n)
            assert n - len(done) < 10
        portal.call(asyncio.sleep(0))
        assert done == ALL
    finally:
        portal.close()


def test_deferred_calls_run_before_the_handles_are_closed_at_exit(no_timers):
    portal, done = Portal(), []

    async def close():
        done.append("close")

    portal.close_on_exit(close)
    portal.defer(done.append, "ack")
    portal.close()
    assert done == ["ack", "close"]


# --- queues ---


@contextmanager
def filled_queue(channel):
    """Yield a worker that has taken one message, with which it has asked for all others."""
    with channel.subscribe("jobs", shared=True, prefetch=COUNT * 3 // 2) as jobs:
        first = next(jobs)

        async def waiting():
            return len(jobs._inner._buffer.ready)

        eventually(lambda: jobs._portal.call(waiting()) == COUNT - 1)
        yield jobs, first


def delivery_counts(channel, count):
    with channel.subscribe("jobs", shared=True) as jobs:
        return {int(job.payload): job.delivery_count for job in islice(jobs, count)}


def test_a_worker_and_its_acks_share_switches(channel, places, no_timers, switches):
    with filled_queue(channel) as (jobs, first):
        switches.clear()
        jobs.ack(first)
        for job in islice(jobs, COUNT - 1):
            jobs.ack(job)
        assert len(switches) <= 4
    assert channel.lag("jobs").messages == 0


def test_run_shares_switches_among_its_jobs(channel, places, no_timers, switches):
    with filled_queue(channel) as (jobs, first):
        seen = [first]
        jobs.ack(first)
        switches.clear()
        jobs.run(lambda job: seen.append(job) or (len(seen) == COUNT and jobs.stop()))
        assert len(switches) <= 8
    assert (sorted(numbers(seen)), channel.lag("jobs").messages) == (ALL, 0)


@pytest.mark.parametrize("end", ["close", "stop"])
def test_a_job_that_was_only_fetched_uses_up_no_delivery(channel, places, no_timers, end):
    with filled_queue(channel) as (jobs, first):
        done, unfinished = islice(jobs, 2)
        assert jobs._inner._buffer.lent.left
        jobs.ack(first)
        jobs.ack(done)
        getattr(jobs, end)()
        with pytest.raises(wp.Closed if end == "close" else StopIteration):
            next(jobs)
    expected = dict.fromkeys(set(ALL) - set(numbers([first, done])), 1)
    assert delivery_counts(channel, COUNT - 2) == expected | {int(unfinished.payload): 2}


@pytest.mark.parametrize("take", [next, lambda jobs: jobs.take(5)], ids=["next", "take"])
def test_ctrl_c_hands_back_the_jobs_that_never_arrived(channel, places, no_timers, take):
    with filled_queue(channel) as (jobs, first):
        jobs.ack(first)
        with interrupted():
            take(jobs)
    assert set(delivery_counts(channel, COUNT - 1).values()) == {1}


def test_jobs_that_a_busy_thread_has_not_taken_go_to_another_worker(channel, places, monkeypatch):
    # The window opens as wide as for a fast program.
    monkeypatch.setattr(prefetch.Prefetcher, "_adapt", lambda self: setattr(self, "_window", COUNT))
    with channel.subscribe("jobs", shared=True) as busy:
        taken = numbers(islice(busy, 3))
        assert delivery_counts(channel, COUNT - 3) == dict.fromkeys(set(ALL) - set(taken), 1)


def test_threads_of_one_worker_get_each_job_once(channel):
    with channel.producer() as producer:
        for n in range(2_000):
            producer.submit(b"%d" % n, key=b"%d" % n)
    seen = []
    with channel.subscribe("jobs", shared=True) as jobs:

        def work(_):
            for job in jobs:
                jobs.ack(job)
                seen.append(job)
                if len(seen) >= 2_000:
                    jobs.stop()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, range(4)))
    assert (sorted(numbers(seen)), channel.lag("jobs").messages) == (list(range(2_000)), 0)


# --- logs and Arrow ---


@pytest.fixture
def log(store):
    """A log with a block for each entry."""
    log = store.create_log("wal")
    with log.open_writer() as writer:
        for n in ALL:
            writer.append(b"%d" % n)
    return log


@pytest.mark.parametrize("follow", [False, True])
def test_small_blocks_share_switches(log, switches, follow):
    assert numbers(islice(log.read(follow=follow), COUNT)) == ALL
    assert len(switches) <= COUNT // 4


def test_arrow_switches_once_for_a_batch(channel, places, switches):
    pytest.importorskip("pyarrow")
    batches = channel.to_arrow().batches()
    switches.clear()
    assert [batch.num_rows for batch in batches] == [COUNT // 2] * 2
    assert len(switches) == 3


def test_a_follower_does_not_poll_while_its_program_is_busy(log, monkeypatch):
    waits, wait = [], TailWait.wait
    monkeypatch.setattr(TailWait, "wait", lambda *args: waits.append(1) or wait(*args))
    with log.read(follow=True) as entries:
        assert numbers(islice(entries, COUNT)) == ALL
        with log.open_writer() as writer:
            writer.append(b"40")
        assert not waits
        assert next(entries).seq == COUNT


def test_closing_a_log_reader_ends_the_thread_that_waits_in_it(log):
    batches = log.read_batches("latest", follow=True)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(next, batches)
        eventually(batches._inner.asked.is_set)
        with pytest.raises(wp.InvalidRequest, match="another thread"):
            next(batches)
        batches.close()
        assert isinstance(waiting.exception(), wp.Closed)


def test_a_pump_reads_a_bounded_amount_and_gives_its_error_last(store):
    made, is_closed = [], threading.Event()

    async def items():
        try:
            for n in ALL:
                made.append(n)
                yield n
            raise wp.Corrupt("damaged", where="here")
        finally:
            is_closed.set()

    walk = Walk(Pump(items(), lambda _: 1 << 17), store._portal)
    assert (next(walk), len(made)) == (0, 8)
    assert list(islice(walk, COUNT - 1)) == ALL[1:]
    with pytest.raises(wp.Corrupt):
        next(walk)
    is_closed.clear()
    next(Walk(Pump(items()), store._portal))
    assert is_closed.wait(30), "a dropped reader is closed"
