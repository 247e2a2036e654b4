"""The ways to write and to read a channel in Python, as the manual shows them."""

import asyncio
from collections import defaultdict
from contextlib import ExitStack
from uuid import uuid4

from benchmarks.interfaces.cases import READ, TASK_SWITCH, TASKS, WRITE, WRITE_EACH, way

import woodpecker as wp

ONE_BY_ONE = "each call waits for its own sync, and has only one partition's messages"
ACKNOWLEDGED = "each message is also acknowledged, which the cheapest readers never do"
CONVERTED = "the server converts each message between Kafka's format and its own"


@way("submit", WRITE, "asyncio")
async def submit(run, channel):
    properties = run.properties
    with run.timed():
        async with channel.producer() as producer:
            for payload, key in run.rows():
                while True:
                    try:
                        producer.submit(payload, key=key, properties=properties)
                        break
                    except wp.Overloaded:
                        await producer.ready()


@way("ready and submit", WRITE, "asyncio")
async def ready_and_submit(run, channel):
    properties = run.properties
    with run.timed():
        async with channel.producer() as producer:
            for payload, key in run.rows():
                await producer.ready()
                producer.submit(payload, key=key, properties=properties)


@way("blocking submit", WRITE, "blocking")
def blocking_submit(run, channel):
    properties = run.properties
    with run.timed(), channel.producer() as producer:
        for payload, key in run.rows():
            producer.submit(payload, key=key, properties=properties)


@way("blocking ready and submit", WRITE, "blocking")
def blocking_ready_and_submit(run, channel):
    properties = run.properties
    with run.timed(), channel.producer() as producer:
        for payload, key in run.rows():
            producer.ready()
            producer.submit(payload, key=key, properties=properties)


@way("consume", READ, "asyncio")
async def consume(run, channel):
    with run.timed():
        return [message.payload async for message in channel.consume(end="tail")]


@way("blocking consume", READ, "blocking")
def blocking_consume(run, channel):
    with run.timed():
        return [message.payload for message in channel.consume(end="tail")]


@way("subscription", READ, "asyncio", reason=ACKNOWLEDGED)
async def subscription(run, channel):
    seen = []
    with run.timed():
        async with channel.subscribe(uuid4().hex, start="earliest") as messages:
            async for message in messages:
                seen.append(message.payload)
                await messages.ack(message)
                if len(seen) == run.count:
                    break
    return seen


@way("blocking subscription", READ, "blocking", reason=ACKNOWLEDGED)
def blocking_subscription(run, channel):
    seen = []
    with run.timed(), channel.subscribe(uuid4().hex, start="earliest") as messages:
        for message in messages:
            seen.append(message.payload)
            messages.ack(message)
            if len(seen) == run.count:
                break
    return seen


@way("send_many", WRITE, "asyncio")
async def send_many(run, channel):
    async def send(number, batches):
        async with channel.partition(number).producer() as producer:
            await asyncio.gather(*(producer.send_many(_messages(run, one)) for one in batches))

    divided = _divided(run, channel)
    with run.timed():
        await asyncio.gather(*(send(*one) for one in divided.items()))


@way("blocking send_many", WRITE, "blocking", reason=ONE_BY_ONE)
def blocking_send_many(run, channel):
    with ExitStack() as stack:
        work = [
            (stack.enter_context(channel.partition(number).producer()), batches)
            for number, batches in _divided(run, channel).items()
        ]
        with run.timed():
            for producer, batches in work:
                for batch in batches:
                    producer.send_many(_messages(run, batch))


@way("transactions", WRITE, "asyncio")
async def transactions(run, channel):
    async def send(number, batches):
        async with channel.partition(number).producer() as producer:
            for batch in batches:
                async with producer.transaction() as transaction:
                    await transaction.send_many(_messages(run, batch))

    divided = _divided(run, channel)
    with run.timed():
        await asyncio.gather(*(send(*one) for one in divided.items()))


def _divided(run, channel):
    """Returns the batches of each partition."""
    places = {key: channel.partition_of(key) for key in set(run.keys) - {None}}
    rows = defaultdict(list)
    for number, row in enumerate(run.rows()):
        rows[places.get(row[1], number % run.shape.partitions)].append(row)
    return {number: run.batches(some) for number, some in rows.items()}


def _messages(run, rows):
    if run.shape.extras == "bare":
        return [payload for payload, _ in rows]
    return [wp.Message(payload, key=key, properties=run.properties) for payload, key in rows]


@way(f"send in {TASKS} tasks", WRITE, "asyncio", reason=TASK_SWITCH)
async def send_in_tasks(run, channel):
    async def send():
        for payload, key in rows:
            await producer.send(payload, key=key, properties=run.properties)

    rows = run.rows()
    with run.timed():
        async with channel.producer() as producer:
            await asyncio.gather(*(send() for _ in range(TASKS)))


@way("send", WRITE_EACH, "asyncio")
async def send(run, channel):
    async with channel.producer() as producer:
        with run.timed():
            for payload, key in run.rows():
                await producer.send(payload, key=key, properties=run.properties)


@way("blocking send", WRITE_EACH, "blocking")
def blocking_send(run, channel):
    with channel.producer() as producer, run.timed():
        for payload, key in run.rows():
            producer.send(payload, key=key, properties=run.properties)


@way("consume_batches", READ, "asyncio")
@way("consume_batches after submit", READ, "asyncio", writer="submit")
@way(
    "consume_batches after librdkafka",
    READ,
    "asyncio",
    writer="librdkafka produce",
    reason=CONVERTED,
)
async def consume_batches(run, channel):
    with run.timed():
        return [one.payload async for all_ in channel.consume_batches(end="tail") for one in all_]


@way("blocking consume_batches", READ, "blocking")
def blocking_consume_batches(run, channel):
    with run.timed():
        return [one.payload for batch in channel.consume_batches(end="tail") for one in batch]


@way("replica", READ, "asyncio")
async def replica(run, channel):
    seen = []
    with run.timed():
        async with channel.replica(lambda batch: seen.extend(one.payload for one in batch)):
            return seen


@way("blocking replica", READ, "blocking")
def blocking_replica(run, channel):
    seen = []
    with run.timed(), channel.replica(lambda batch: seen.extend(one.payload for one in batch)):
        return seen
