"""Whatever works in the asyncio API works the same way in the blocking one, with partitions too.

One scenario runs against both. It must use every public name of the asyncio classes, so a name that is
added later fails here until the scenario covers it.
"""

import asyncio
import inspect
from contextlib import contextmanager, suppress
from functools import partial

import pytest

import woodpecker as wp
from woodpecker import blocking, streaming
from woodpecker.base.runtime.portal import Portal

CLASSES = (
    streaming.StreamingClient,
    streaming.Channel,
    streaming.ChannelReplica,
    streaming.Producer,
    streaming.Transaction,
    streaming.Subscription,
    streaming.SharedSubscription,
)
# Other parts of the package call these; the manual does not offer them to users.
INTERNAL = {
    "environment",
    "session",
    "message",
    "check_batch",
    "check_atomic",
    "keep_alive",
    "spawn",
    "sleep_ms",
}
INTERNAL_OF = {streaming.ChannelReplica: {"open"}}


class Awaited:
    """Drives an asyncio object from this thread, with none of the blocking API's code."""

    def __init__(self, inner, portal, used):
        self._inner, self._portal, self._used = inner, portal, used
        for cls in CLASSES:
            if isinstance(inner, cls):
                self._class = cls.__name__
                names = {name for name in dir(inner) if not name.startswith("_")} - INTERNAL
                for name in names - INTERNAL_OF.get(cls, set()):
                    used.setdefault((self._class, name), False)

    def _run(self, call):
        async def in_loop():
            result = call()
            return await result if asyncio.iscoroutine(result) else result

        return self._wrap(self._portal.call(in_loop()))

    def _wrap(self, result):
        if isinstance(result, list):
            return [self._wrap(item) for item in result]
        if isinstance(result, (*CLASSES, asyncio.Future)) or hasattr(result, "__aiter__"):
            return Awaited(result, self._portal, self._used)
        return result

    def __getattr__(self, name):
        if isinstance(self._inner, CLASSES):
            self._used[self._class, name] = True
        found = self._run(lambda: getattr(self._inner, name))
        if not inspect.ismethod(found):
            return found
        return lambda *args, **kwargs: self._run(lambda: found(*map(unwrapped, args), **kwargs))

    def __repr__(self):
        return repr(self._inner)

    def __enter__(self):
        return self._run(self._inner.__aenter__)

    def __exit__(self, *failure):
        self._run(lambda: self._inner.__aexit__(*failure))

    def __iter__(self):
        return self

    def __next__(self):
        with suppress(StopAsyncIteration):
            return self._run(self._inner.__anext__)
        raise StopIteration

    def result(self):
        return self._run(lambda: asyncio.wait_for(self._inner, 30))


def unwrapped(argument):
    return argument._inner if isinstance(argument, Awaited) else argument


@contextmanager
def asyncio_client(used):
    portal = Portal()
    try:
        with (
            Awaited(wp.connect("memory://"), portal, used) as store,
            Awaited(streaming.Standalone(store), portal, used) as service,
            Awaited(service, portal, used).connect() as client,
        ):
            yield client
    finally:
        portal.close()


@contextmanager
def blocking_client():
    with (
        blocking.connect("memory://") as store,
        blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        yield client


def outcome(call):
    try:
        call()
    except wp.InvalidRequest as error:
        return str(error)
    return "accepted"


def produce(channel):
    with channel.producer("billing") as producer:
        yield producer.open().name, repr(producer)
        yield producer.send(b"sent", key="a").index
        yield len(producer.send_many([wp.Message(b"one", key="b"), wp.Message(b"two", key="b")]))
        yield producer.submit(b"submitted", key="c").result().index
        yield producer.ready(), producer.flush()
        yield outcome(producer.transaction)
    with channel.partition(0).producer() as producer:
        with producer.transaction() as transaction:
            transaction.send(b"debit")
            transaction.send_many([b"credit"])
        yield transaction.position.index, producer.close()


def consume(channel):
    yield sorted((message.payload, message.partition) for message in channel.consume(end="tail"))
    yield sum(len(batch) for batch in channel.consume_batches(end="tail"))
    with channel.consume_batches("latest") as reader:
        yield [position.partition for position in reader.positions()], channel.partition_of(b"7")
    yield channel.count().messages, outcome(channel.read_point)
    yield len(channel.last(2))
    yield sorted(channel.to_arrow(payload="text").read_all()["payload"].to_pylist())
    with channel.subscribe("mailer") as subscription:
        messages = [next(subscription) for _ in range(6)]
        yield subscription.open().name, repr(subscription).partition(",")[0]
        subscription.ack(messages[0])
        for message in messages:
            subscription.ack_through(message)
        yield outcome(lambda: subscription.position), subscription.lag >= 0
        yield outcome(lambda: subscription.wait_until(messages[0].position))
        yield outcome(lambda: subscription.catch_up(messages[0].position))
        yield subscription.close()
    yield [(state.name, state.partition) for state in channel.subscriptions()]
    yield channel.lag("mailer").messages
    channel.reset_subscription("mailer", "earliest")
    yield channel.lag("mailer").messages, channel.delete_subscription("mailer")
    # tests/integration/iceberg has a whole run, which needs an extra that the fast tier lacks.
    yield outcome(lambda: channel.to_iceberg("without_namespace"))
    channel.trim("latest")
    yield channel.count().messages


def compact(client, partitions):
    client.create_channels(["users"], partitions=partitions, compact=True, retention_bytes=1 << 20)
    channel = client.alter_channel("users", compact=streaming.Compaction(min_lag_ms=5))
    yield channel.compaction, channel.retention_bytes, channel.settings_withheld, channel.protected
    yield channel.expire_after_s
    with channel.producer() as producer:
        yield producer.delete("7").index
    # The error names the partition, which is picked at random for a message without a key.
    with channel.partition(0).producer() as producer:
        yield outcome(lambda: producer.send(b"no key"))
    yield [(message.key, message.is_tombstone) for message in channel.consume(end="tail")]


def work(client, partitions):
    channel = client.create_channel("jobs", partitions=partitions)
    with channel.producer() as producer:
        producer.send(b"job", key=b"k")
    with channel.subscribe("resize", shared=True, dead_letters="failed") as jobs:
        yield jobs.open().name, repr(jobs)
        jobs.nack(next(jobs))
        (message,) = jobs.take(5)
        yield message.payload, message.delivery_count, jobs.extend(message)
        jobs.reject(message, reason="too large")
        yield jobs.flush()
        while not channel.describe_queue("resize").dead:
            assert jobs.take(timeout_s=0) == []
        yield channel.redrive("resize")
        held = jobs.take()
        yield jobs.is_stopped, jobs.stop(), jobs.is_stopped, jobs.run(print), list(jobs)
        yield jobs.ack(held), jobs.close()
    channel.alter_queue("resize", max_deliveries=3)
    yield channel.describe_queue("resize")


def replicate(client, partitions):
    channel, applied = client.create_channel("rows", partitions=partitions), []
    with channel.replica(applied.extend) as replica, channel.producer() as producer:
        yield replica.wait_for(producer.send(b"row", key=b"7")), replica.catch_up(max_age_s=0)
        yield [message.payload for message in applied], repr(replica)
        yield [position.partition for position in replica.positions], outcome(replica.snapshot)
        since = {"unchanged_since": replica.bookmark}
        [position] = replica.transact(producer, ["7"], lambda: wp.Message(b"next", key="7"))
        yield replica.transact(producer, ["7"], list), [message.payload for message in applied]
        for late in (partial(producer.send, b"late", key="7"), partial(producer.delete, "7")):
            with pytest.raises(wp.Conflict) as raised:
                late(**since)
            yield raised.value.position == position
        yield len(
            producer.send_many([wp.Message(b"", key="7")], unchanged_since=position, reads="all")
        )
        yield replica.execute(producer, b"other", key="8")
        yield replica.ended_by, replica.snapshot_error, replica.close()
    yield channel.delete_replica("other", missing_ok=True)
    yield [[one.name for one in found] for found in (channel.replicas(), client.replicas())]


def finish(client):
    channel = client.create_channel("chat")
    with channel.producer() as producer:
        last = producer.send(b"last")
        yield channel.is_finished(), channel.finish(unchanged_since=last), channel.is_finished()
        with pytest.raises(wp.ChannelFinished):
            producer.send(b"late")
    yield [one.payload for one in channel.consume()], len(list(channel.consume_batches()))
    yield channel.to_arrow(end=None).read_all().num_rows
    with channel.subscribe("reader") as subscription:
        yield [subscription.ack(one) for one in subscription]
    with channel.subscribe("jobs", shared=True, dead_letters="") as jobs:
        yield jobs.run(id), list(jobs)
    with channel.replica(list) as replica:
        yield replica.wait_finished(timeout_s=60), replica.is_finished


def scenario(client, partitions):
    client.open().create_channel("orders", partitions=partitions, retention_age_s=60)
    client.alter_channel("orders", attributes={"team": "shop"})
    channel = client.open_channel("orders")
    yield channel.mode, channel.own_log, channel.partition(partitions - 1).partition_number
    yield channel.name, channel.partitions, channel.attributes, channel.retention_age_s
    yield channel.vcid, channel.pchannel, repr(channel), client.trouble
    yield from produce(channel)
    yield from consume(channel)
    yield from compact(client, partitions)
    yield from work(client, partitions)
    yield from replicate(client, partitions)
    yield from finish(client)
    yield [made.name for made in client.create_channels(["x", "y"])]
    yield [(one.name, one.messages) for one in client.describe_channels("x")]
    yield sorted(client.broadcast(["x", "y"], b"schema", key="k"))
    yield client.delete_channels(prefix="y")
    yield client.delete_channel("x"), client.list_channels(), client.close()


@pytest.mark.parametrize("partitions", [1, 3])
def test_both_apis_give_the_same_results(partitions):
    used = {}
    with asyncio_client(used) as client:
        expected = list(scenario(client, partitions))
    assert [name for name, is_used in used.items() if not is_used] == []
    with blocking_client() as client:
        assert list(scenario(client, partitions)) == expected


async def test_a_writer_opens_with_await_async_with_or_as_a_task():
    async with wp.connect("memory://") as store:
        log = await store.create_log("orders")
        async with log.open_writer() as writer:
            assert await writer.append(b"first") == 0
        assert not await log.is_open()
        async with await log.open_writer() as writer:
            assert await writer.append(b"second") == 1
        async with await asyncio.create_task(log.open_writer()) as writer:
            assert await writer.append(b"third") == 2
