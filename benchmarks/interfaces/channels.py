"""The ways to write and to read a channel in Python, as the manual shows them."""

from uuid import uuid4

from benchmarks.interfaces.cases import READ, WRITE, way

import woodpecker as wp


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


@way("subscription", READ, "asyncio")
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


@way("blocking subscription", READ, "blocking")
def blocking_subscription(run, channel):
    seen = []
    with run.timed(), channel.subscribe(uuid4().hex, start="earliest") as messages:
        for message in messages:
            seen.append(message.payload)
            messages.ack(message)
            if len(seen) == run.count:
                break
    return seen
