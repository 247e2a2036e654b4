"""The day's steps through the asyncio API and through the blocking API."""

import asyncio
import functools
import itertools
import threading
import time
from contextlib import contextmanager
from multiprocessing import connection

from tests.combinations.day.clients.base import TIMEOUT_S, Client, Reason, Refused

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait

BY_KEY = {"shared": True, "ordered": "key"}
REASONS = {
    wp.InvalidRequest: Reason.DENIED,
    wp.NotFound: Reason.NOT_FOUND,
    wp.AlreadyExists: Reason.EXISTS,
    wp.Overloaded: Reason.QUOTA,
}


@contextmanager
def _refusals():
    try:
        yield
    except tuple(REASONS) as error:
        raise Refused(REASONS[type(error)], error) from error


def _connect(api, driver):
    return api.connect(driver.addresses("channels"), timeout_s=TIMEOUT_S, **driver.login.settings)


def _asyncio_step(step):
    @functools.wraps(step)
    def run(self, *args):
        async def connected():
            async with asyncio.timeout(2 * TIMEOUT_S), _connect(wp.streaming, self) as client:
                return await step(self, client, *args)

        with _refusals():
            return asyncio.run(connected())

    return run


def _blocking_step(step):
    @functools.wraps(step)
    def run(self, *args):
        with _refusals(), _connect(wp.blocking.streaming, self) as client:
            return step(self, client, *args)

    return run


def _options(topic):
    return {
        "partitions": topic.partitions,
        "own_log": topic.own_log,
        "mode": topic.mode,
        "retention_age_s": topic.retention_s,
        "compact": bool(topic.compaction_lag_ms)
        and wp.streaming.Compaction(min_lag_ms=topic.compaction_lag_ms),
    }


def _pair(message):
    return message.key.decode(), message.payload.decode()


def _report(address, message):
    with connection.Client(address) as worker:
        worker.send(_pair(message))
        worker.recv()


def _run_in_a_process(jobs, count):
    """Returns the messages of so many jobs. Each job ends only when it has been counted."""
    found = []

    def listen():
        while len(found) < count:
            with listener.accept() as job:
                found.append(job.recv())
                if len(found) == count:
                    jobs.stop()
                job.send(None)

    with connection.Listener(("127.0.0.1", 0)) as listener:
        threading.Thread(target=listen, daemon=True).start()
        jobs.run(functools.partial(_report, listener.address), processes=1, timeout_s=TIMEOUT_S)
    return found


class AsyncioClient(Client):
    @_asyncio_step
    async def create(self, client, name, topic):
        await client.create_channel(name, **_options(topic))

    @_asyncio_step
    async def topics(self, client):
        return await client.list_channels()

    @_asyncio_step
    async def describe(self, client, name):
        channel = await client.open_channel(name)
        return channel.partitions, channel.retention_age_s

    @_asyncio_step
    async def produce(self, client, name, messages):
        async with (await client.open_channel(name)).producer() as producer:
            *first, (key, payload) = messages
            sent = [producer.submit(text.encode(), key=own_key) for own_key, text in first]
            await asyncio.gather(*sent, producer.send(payload.encode(), key=key))

    @_asyncio_step
    async def consume(self, client, name):
        channel, followed = await client.open_channel(name), []

        async def follow():
            async for message in reader:
                followed.append(_pair(message))  # noqa: PERF401  the loop never ends

        async with channel.consume() as reader:
            following = asyncio.create_task(follow())
            found = [_pair(message) async for message in channel.consume(end="tail")]
            await reader.catch_up()
            await cancel_and_wait(following)
        assert set(found) <= set(followed)
        return found

    @_asyncio_step
    async def add_partitions(self, client, name, count):
        await client.alter_channel(name, partitions=count)

    @_asyncio_step
    async def force_partitions(self, client, name, count):
        await client.alter_channel(name, partitions=count, force=True)

    @_asyncio_step
    async def trim(self, client, name, position):
        await (await client.open_channel(name)).trim(position)

    @_asyncio_step
    async def delete(self, client, name):
        await client.delete_channel(name)

    @_asyncio_step
    async def read_in_subscription(self, client, name, subscription, count):
        found = []
        async with (await client.open_channel(name)).subscribe(subscription) as messages:
            for _ in range(count):
                message = await anext(messages)
                await messages.ack(message)
                found.append(_pair(message))
        return found

    @_asyncio_step
    async def read_in_queue(self, client, name, queue, count):
        found = []

        async def job(message):
            found.append(_pair(message))
            if len(found) == count:
                jobs.stop()

        async with (await client.open_channel(name)).subscribe(queue, **BY_KEY) as jobs:
            if count:
                await jobs.run(job, concurrency=4, timeout_s=TIMEOUT_S)
        return found

    @_asyncio_step
    async def subscription_lags(self, client, name):
        channel = await client.open_channel(name)
        names = {state.name for state in await channel.subscriptions()}
        return {one: (await channel.lag(one, count_for_s=TIMEOUT_S)).messages for one in names}

    @_asyncio_step
    async def reset_subscription(self, client, name, subscription, position):
        await (await client.open_channel(name)).reset_subscription(subscription, position)

    @_asyncio_step
    async def delete_subscription(self, client, name, subscription):
        await (await client.open_channel(name)).delete_subscription(subscription)


class BlockingClient(Client):
    @_blocking_step
    def create(self, client, name, topic):
        client.create_channel(name, **_options(topic))

    @_blocking_step
    def topics(self, client):
        return client.list_channels()

    @_blocking_step
    def describe(self, client, name):
        channel = client.open_channel(name)
        return channel.partitions, channel.retention_age_s

    @_blocking_step
    def produce(self, client, name, messages):
        with client.open_channel(name).producer() as producer:
            *first, (key, payload) = messages
            sent = [producer.submit(text.encode(), key=own_key) for own_key, text in first]
            producer.send(payload.encode(), key=key)
            for future in sent:
                future.result(TIMEOUT_S)

    @_blocking_step
    def consume(self, client, name):
        channel = client.open_channel(name)
        with channel.consume_batches(end="tail") as batches:
            first = next(batches, [])
            stored = [position.to_string() for position in batches.positions()]
        rest = channel.consume(list(map(wp.Position.from_string, stored)), end="tail")
        return list(map(_pair, [*first, *rest]))

    @_blocking_step
    def add_partitions(self, client, name, count):
        client.alter_channel(name, partitions=count)

    @_blocking_step
    def force_partitions(self, client, name, count):
        client.alter_channel(name, partitions=count, force=True)

    @_blocking_step
    def trim(self, client, name, position):
        client.open_channel(name).trim(position)

    @_blocking_step
    def delete(self, client, name):
        client.delete_channel(name)

    @_blocking_step
    def read_in_subscription(self, client, name, subscription, count):
        found = []
        with client.open_channel(name).subscribe(subscription) as messages:
            for message in itertools.islice(messages, count):
                messages.ack(message)
                found.append(_pair(message))
        return found

    @_blocking_step
    def read_in_queue(self, client, name, queue, count):
        found = []
        with client.open_channel(name).subscribe(queue, **BY_KEY) as jobs:
            # One half is taken in batches, and the other half is left to ``run``.
            while len(found) < count // 2:
                messages = jobs.take(count // 2 - len(found))
                jobs.ack(messages)
                found += map(_pair, messages)
            if count:
                found += _run_in_a_process(jobs, count - len(found))
        return found

    @_blocking_step
    def reject(self, client, name, queue, dead_letters, dead):
        """Rejects the next message, and returns it once the queue has so many dead letters."""
        channel = client.open_channel(name)
        with channel.subscribe(queue, **BY_KEY, dead_letters=dead_letters) as jobs:
            jobs.reject(message := next(jobs))
        deadline = time.monotonic() + TIMEOUT_S
        while (state := channel.describe_queue(queue)).dead < dead:
            assert time.monotonic() < deadline, state
            time.sleep(0.05)
        return _pair(message)

    @_blocking_step
    def subscription_lags(self, client, name):
        channel = client.open_channel(name)
        names = {state.name for state in channel.subscriptions()}
        return {one: channel.lag(one, count_for_s=TIMEOUT_S).messages for one in names}

    @_blocking_step
    def reset_subscription(self, client, name, subscription, position):
        client.open_channel(name).reset_subscription(subscription, position)

    @_blocking_step
    def delete_subscription(self, client, name, subscription):
        client.open_channel(name).delete_subscription(subscription)
