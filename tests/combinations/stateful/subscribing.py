"""The steps of readers that have a position: subscriptions, queues, a group and a bookmark."""

import asyncio
from contextlib import suppress

from tests.combinations.stateful.consumers import Consumer
from tests.combinations.stateful.reading import consume, require_rows
from tests.combinations.stateful.reference import Row, Subscription, require, require_equal
from tests.combinations.stateful.share_consumer import ShareConsumer
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import NAME

import woodpecker as wp

SUBSCRIPTIONS = {
    "subscription": {},
    "queue": {"is_queue": True},
    "filtered-subscription": {"key": b"a"},
    "filtered-queue": {"is_queue": True, "key": b"a"},
    "ordered-queue": {"is_queue": True, "is_ordered_by_key": True},
}
ALL = 1_000


def _options(subscription):
    return {
        "shared": subscription.is_queue,
        "where": subscription.key and wp.Where(key=subscription.key),
        "ordered": "key" if subscription.is_ordered_by_key else None,
    }


async def _subscribe(trial, name, start, *, old_handle):
    """Open a subscription as a program does that passes the same options on every start."""
    await trial.stop_consumer(name)
    handle, subscriptions = await trial.handle(old=old_handle), trial.reference.subscriptions
    if name in subscriptions and subscriptions[name].may_be_overtaken:
        await _reset_if_overtaken(trial, handle, name)
    place, begins = trial.resolve(start)
    new = Subscription(begins=begins, **SUBSCRIPTIONS[name])
    source = await handle.subscribe(name, start=place, **_options(new)).open()
    if name not in subscriptions:
        trial.mark_removable()
        subscriptions[name] = new
        await trial.observe()
    return Consumer(trial, name, source)


async def _reset_if_overtaken(trial, handle, name):
    subscription = trial.reference.subscriptions[name]
    try:
        with suppress(TimeoutError):
            opening = handle.subscribe(name, shared=subscription.is_queue)
            async with asyncio.timeout(2), opening as source:
                async for _ in source:
                    pass
    except wp.OutOfRange:
        trial.coverage["subscription out of range"] += 1
        await Reset(name=name).run(trial)
    require(not subscription.is_overtaken, f"{name} skips removed messages", "without OutOfRange")
    trial.mark_removable()
    subscription.may_be_overtaken = False


class Take(Step):
    """A consumer starts, acknowledges some messages, and exits."""

    weight = 4

    name: str = one_of(*SUBSCRIPTIONS)
    count: int = one_of(ALL, 0, 1, 4)
    start: str | int = one_of("earliest", "latest", 3)
    leave_first: bool = one_of(False, False, True)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        consumer = await _subscribe(trial, self.name, self.start, old_handle=self.old_handle)
        # In an ordered queue, an unfinished message would hold up its key.
        leaves_first = self.leave_first and self.name != "ordered-queue"
        for number in range(self.count):
            if not await consumer.take(ack=number > 0 or not leaves_first):
                break
        await consumer.close()


class Follow(Step):
    """A consumer starts, and keeps running during the later steps."""

    weight = 2

    name: str = one_of(*SUBSCRIPTIONS, "consume")
    start: str = one_of("earliest", "latest")
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        if self.name == "consume":
            await trial.stop_consumer(self.name)
            place, begins = trial.resolve(self.start)
            trial.reference.subscriptions[self.name] = Subscription(is_stored=False, begins=begins)
            handle = await trial.handle(old=self.old_handle)
            consumer = Consumer(trial, self.name, handle.consume(place))
        else:
            consumer = await _subscribe(trial, self.name, self.start, old_handle=self.old_handle)
        trial.running[self.name] = consumer
        consumer.keep_running()
        await asyncio.sleep(0.3)


class ShareFetch(Step):
    """A Kafka share consumer finishes all messages of an existing queue."""

    name: str = one_of(*SUBSCRIPTIONS)

    async def run(self, trial):
        queue = trial.reference.subscriptions.get(self.name)
        if queue and queue.is_queue:
            await trial.stop_consumer(self.name)
            if queue.may_be_overtaken:
                await _reset_if_overtaken(trial, await trial.handle(old=False), self.name)
            source = ShareConsumer(trial.cluster, NAME, self.name)
            await source.join(len(trial.reference.partitions))
            await Consumer(trial, self.name, source).drain()


class Reset(Step):
    weight = 2

    name: str = one_of(*SUBSCRIPTIONS)
    start: str | int = one_of("earliest", "latest", 3)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        if subscription := trial.reference.subscriptions.get(self.name):
            await trial.stop_consumer(self.name)
            place, begins = trial.resolve(self.start)
            await (await trial.handle(old=self.old_handle)).reset_subscription(self.name, place)
            trial.mark_removable()
            subscription.reset(begins)
            await trial.observe()


class Unsubscribe(Step):
    name: str = one_of(*SUBSCRIPTIONS)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        await trial.stop_consumer(self.name)
        await (await trial.handle(old=self.old_handle)).delete_subscription(self.name)
        trial.reference.subscriptions.pop(self.name, None)


class Poll(Step):
    """A Kafka consumer continues at its group's offset, and commits a new one."""

    partition: int = one_of(0, -1)
    count: int = one_of(ALL, 1, 4)

    async def run(self, trial):
        kafka, partition = trial.kafka, trial.reference.partition(self.partition)
        offset = await kafka.committed(partition.number)
        require_equal(offset, partition.group_offset, "the group's offset")

        async def fetch():
            rows = await kafka.read(partition.number, max(offset, partition.start))
            require_rows(rows or [], partition.readable(max(offset, 0)), "the group's Fetch")
            return rows

        if rows := await trial.compare(fetch):
            partition.group_offset = rows[: self.count][-1].offset + 1
            await kafka.commit(partition.number, partition.group_offset)
            trial.reference.has_group_moved = partition.has_own_offset = True


class Resume(Step):
    """A reader continues after the last message that it got, whose position it has stored."""

    weight = 2

    partition: int = one_of(0, -1)
    count: int = one_of(ALL, 1, 4)

    async def run(self, trial):
        partition = trial.reference.partition(self.partition)
        last = trial.bookmarks.pop(partition.number, None)
        messages = await trial.compare(lambda: self._read(trial, partition, last))
        if messages is not None:
            trial.bookmarks[partition.number] = [last, *messages[: self.count]][-1]

    async def _read(self, trial, partition, last):
        start, offset = (last.position.after(), last.offset + 1) if last else ("earliest", 0)
        history = [(one.row, one.position) for one in partition.entries]
        is_rolled_back = last and not any(
            row == Row.of(last, partition.number) and (row.value or at.tick == last.tick)
            for row, at in history
        )
        passed = partition.entries[offset : partition.start] if last else []
        try:
            messages = await consume(await trial.handle_of(partition), start)
        except wp.OutOfRange as error:
            require(passed or is_rolled_back, "a reader that missed nothing is refused", error)
            trial.coverage["bookmark out of range"] += 1
            return None
        require(not is_rolled_back, "a position from before a restore is accepted", start)
        missed = [one for one in passed if one.state == "committed" and not one.may_be_compacted]
        require(not missed, "a reader skips removed messages", missed)
        rows = [Row.of(one, partition.number) for one in messages]
        require_rows(rows, partition.readable(offset), "consume from a position")
        return messages
