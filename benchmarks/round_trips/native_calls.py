"""For each call of the native client, a scene that prepares it and returns it, ready to count.

A scene gets a ``Native`` whose channel has a message in each partition. It returns a function that
makes the call, and that takes the call's number if several are made at once.
"""

# All scenes take the same arguments, whether they need them or not.
# ruff: noqa: ARG005

import asyncio
from contextlib import AsyncExitStack

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming import Message, Subscription
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests.replicas import RegisterReplica, ReplicaRef

SCENES = {}


class Native:
    """The client, the channel ``t``, and whatever a scene has opened."""

    def __init__(self, client, channel, size, calls):
        self.client, self.channel, self.size = client, channel, size
        self.calls, self.stack = range(calls), AsyncExitStack()
        self.enter = self.stack.enter_async_context

    def submit_keys(self, producer):
        """Submit enough keyed messages to reach many partitions."""
        for key in range(self.size):
            producer.submit(b"a", key=b"%d" % key)

    async def each(self, make):
        """Prepare one thing for each call."""
        return [await make(n) for n in self.calls]

    async def producer(self):
        producer = await self.enter(self.channel.producer())
        self.submit_keys(producer)
        await producer.flush()
        return producer

    async def subscription(self, name="s"):
        """Return a subscription, and all messages, which it has delivered."""
        subscription = await self.enter(self.channel.subscribe(name))
        return subscription, [await anext(subscription) for _ in range(self.size)]

    async def queue(self, name="q", **more):
        """Return a queue, and all messages, which it has taken."""
        queue, taken = await self.enter(self.channel.subscribe(name, shared=True, **more)), []
        while len(taken) < self.size:
            taken += await queue.take(self.size)
        return queue, taken

    async def replicas(self):
        """Return a replica for each call."""
        uses = {"save": lambda file: file.write(b"state"), "load": lambda _: None}
        uses |= {"trim": True, "keep_snapshots": 1}
        return await self.each(
            lambda n: self.enter(self.channel.replica(len, name=f"r{n}", **uses))
        )

    async def replica_and_producer(self):
        # The channel ``t`` has one key in all partitions, which forbids conditions.
        self.channel = await self.client.create_channel("rows", partitions=self.size)
        producer = await self.producer()
        replica = await self.enter(self.channel.replica(list))
        # A channel's first condition waits for the check of its keys, which happens only once.
        await replica.transact(producer, [], lambda: Message(b"", key=b"first"))
        return replica, producer

    async def unused(self, stem, **more):
        """Create a subscription for each call, which nobody holds."""
        for n in self.calls:
            async with self.channel.subscribe(f"{stem}{n}", **more):
                pass


def scene(name):
    return lambda prepare: SCENES.setdefault(name, prepare)


def plain(name, call, prepare=None):
    @scene(name)
    async def _(native):
        if prepare is not None:
            await prepare(native)
        return lambda n: call(native, n)


def on(opener, name, call):
    """Register a call on the object that a method of ``Native`` opens."""

    @scene(name)
    async def _(native):
        opened = await opener(native)
        return lambda n: call(native, n, opened)


def subscriptions(native):
    return native.unused("s")


def queues(native):
    return native.unused("q", shared=True)


async def channels(native):
    await native.client.create_channels([f"c{n}" for n in native.calls], partitions=native.size)


async def read_all(messages):
    async with messages:
        return [one async for one in messages]


plain(
    "StreamingClient.create_channel",
    lambda it, n: it.client.create_channel(f"c{n}", partitions=it.size),
)
plain(
    "StreamingClient.create_channels",
    lambda it, n: it.client.create_channels(
        [f"c{n}-{k}" for k in range(it.size if len(it.calls) == 1 else 1)]
    ),
)
plain("StreamingClient.open_channel", lambda it, n: it.client.open_channel("t"))
plain("StreamingClient.list_channels", lambda it, n: it.client.list_channels())
plain("StreamingClient.describe_channels", lambda it, n: it.client.describe_channels())
plain(
    "StreamingClient.alter_channel",
    lambda it, n: it.client.alter_channel(f"c{n}", retention_age_s=3_600),
    channels,
)
plain("StreamingClient.delete_channel", lambda it, n: it.client.delete_channel(f"c{n}"), channels)
plain(
    "StreamingClient.delete_channels",
    lambda it, n: it.client.delete_channels(prefix=f"c{n}"),
    channels,
)
plain("StreamingClient.broadcast", lambda it, n: it.client.broadcast(["t"], b"a", key=f"k{n}"))

plain("Channel.read_point", lambda it, n: it.channel.partition(n).read_point())
plain("Channel.last", lambda it, n: it.channel.last(20))
plain("Channel.is_finished", lambda it, n: it.channel.is_finished())
plain("Channel.count", lambda it, n: it.channel.count())
plain("Channel.consume", lambda it, n: read_all(it.channel.consume(end="tail")))
plain("Channel.consume_batches", lambda it, n: read_all(it.channel.consume_batches(end="tail")))
plain("Channel.subscriptions", lambda it, n: it.channel.subscriptions(), subscriptions)
plain("Channel.lag", lambda it, n: it.channel.lag(f"s{n}"), subscriptions)
plain(
    "Channel.reset_subscription",
    lambda it, n: it.channel.reset_subscription(f"s{n}", "latest"),
    subscriptions,
)
plain(
    "Channel.delete_subscription",
    lambda it, n: it.channel.delete_subscription(f"s{n}"),
    subscriptions,
)


async def replicas(native):
    async def register(n):
        ref = ReplicaRef(channel="t", name=f"r{n}")
        await ask_coordinator(native.client.environment, RegisterReplica(replica=ref), "register")

    await native.each(register)


plain("StreamingClient.replicas", lambda it, n: it.client.replicas(), replicas)
plain("Channel.replicas", lambda it, n: it.channel.replicas(), replicas)
plain("Channel.delete_replica", lambda it, n: it.channel.delete_replica(f"r{n}"), replicas)
plain("Channel.describe_queue", lambda it, n: it.channel.describe_queue(f"q{n}"), queues)
plain("Channel.alter_queue", lambda it, n: it.channel.alter_queue(f"q{n}", ack_wait_s=77), queues)
on(
    lambda it: it.each(lambda n: it.channel.partition(n).read_point()),
    "Channel.trim",
    lambda it, n, ends: it.channel.partition(n).trim(ends[n]),
)
on(
    lambda it: it.each(lambda n: it.client.create_channel(f"c{n}")),
    "Channel.finish",
    lambda it, n, made: made[n].finish(),
)


@scene("Channel.redrive")
async def redrive(native):
    await native.client.create_channel("dead")
    for n in native.calls:
        queue, taken = await native.queue(f"q{n}", dead_letters="dead")
        await queue.reject(taken)
        await queue.close()
    await asyncio.sleep(5)
    return lambda n: native.channel.redrive(f"q{n}")


plain("Producer.open", lambda it, n: it.enter(it.channel.producer(f"p{n}")))
on(Native.producer, "Producer.send", lambda it, n, producer: producer.send(b"a", key=b"%d" % n))
on(Native.producer, "Producer.delete", lambda it, n, producer: producer.delete(b"%d" % n))
on(
    Native.producer,
    "Producer.send_many",
    lambda it, n, producer: producer.send_many([Message(b"a", key=b"%d" % n)] * it.size),
)
on(Native.producer, "Producer.ready", lambda it, n, producer: producer.ready())


def after_submitting(finish):
    def call(native, n, producers):
        native.submit_keys(producers[n])
        return finish(producers[n])

    return call


def producers(native):
    return native.each(lambda n: native.producer())


def transact(send):
    async def call(native, n, producers):
        async with producers[n].transaction() as transaction:
            await send(transaction)

    return call


def producers_of_one_partition(native):
    return native.each(lambda n: native.enter(native.channel.partition(n).producer()))


on(producers, "Producer.flush", after_submitting(lambda producer: producer.flush()))
on(producers, "Producer.close", after_submitting(lambda producer: producer.close()))
on(producers_of_one_partition, "Transaction.send", transact(lambda one: one.send(b"a")))
on(
    producers_of_one_partition,
    "Transaction.send_many",
    transact(lambda one: one.send_many([b"a"] * 32)),
)


def catching_up(consume):
    async def call(native, n):
        async with consume(native, n) as messages:
            reading = asyncio.ensure_future(read_until_cancelled(messages))
            await messages.catch_up()
            await cancel_and_wait(reading)

    return call


async def read_until_cancelled(messages):
    async for message in messages:
        if isinstance(messages, Subscription):
            await messages.ack(message)


async def positions_of(reader):
    async with reader:
        await reader.positions()


plain("Consumption.positions", lambda it, n: positions_of(it.channel.consume()))
plain("BatchConsumption.positions", lambda it, n: positions_of(it.channel.consume_batches()))
plain("Consumption.catch_up", catching_up(lambda it, n: it.channel.consume()))
plain("BatchConsumption.catch_up", catching_up(lambda it, n: it.channel.consume_batches()))
plain(
    "Subscription.catch_up", catching_up(lambda it, n: it.channel.subscribe(f"s{n}")), subscriptions
)
plain("ChannelReplica.open", lambda it, n: it.enter(it.channel.replica(len)))
on(Native.replicas, "ChannelReplica.catch_up", lambda it, n, held: held[n].catch_up())
on(Native.replicas, "ChannelReplica.snapshot", lambda it, n, held: held[n].snapshot())
on(
    Native.replica_and_producer,
    "ChannelReplica.execute",
    lambda it, n, held: held[0].execute(held[1], b"a", key=b"%d" % n),
)
on(
    Native.replica_and_producer,
    "ChannelReplica.transact",
    lambda it, n, held: held[0].transact(
        held[1], [b"%d" % n], lambda: Message(b"a", key=b"%d" % n)
    ),
)
plain("Subscription.open", lambda it, n: it.enter(it.channel.subscribe(f"s{n}")))
on(Native.subscription, "Subscription.ack", lambda it, n, held: held[0].ack(held[1][n]))
on(
    Native.subscription,
    "Subscription.ack_through",
    lambda it, n, held: held[0].ack_through(held[1][-1 - n]),
)


@scene("Subscription.wait_until")
async def wait_until(native):
    subscriptions = await native.each(
        lambda n: native.enter(native.channel.partition(n).subscribe("s"))
    )

    async def call(n):
        message = await anext(subscriptions[n])
        await subscriptions[n].ack(message)
        await subscriptions[n].wait_until(message.position)

    return call


@scene("Subscription.close")
async def close_subscription(native):
    held = await native.each(lambda n: native.subscription(f"s{n}"))

    async def call(n):
        await held[n][0].ack_through(held[n][1][-1])
        await held[n][0].close()

    return call


def settling(verb, finish="flush"):
    """Each call settles its share of the messages, and waits until that is confirmed."""

    async def call(native, n, held):
        queue, taken = held
        await getattr(queue, verb)(taken[n :: len(native.calls)])
        await getattr(queue, finish)()

    return call


plain("SharedSubscription.open", lambda it, n: it.enter(it.channel.subscribe(f"q{n}", shared=True)))
on(
    lambda it: it.enter(it.channel.subscribe("q", shared=True)),
    "SharedSubscription.take",
    lambda it, n, queue: queue.take(1),
)
for verb in ("ack", "nack", "reject", "extend"):
    on(Native.queue, f"SharedSubscription.{verb}", settling(verb))
on(Native.queue, "SharedSubscription.flush", settling("ack"))
on(
    lambda it: it.each(lambda n: it.queue(f"q{n}")),
    "SharedSubscription.close",
    lambda it, n, held: settling("ack", "close")(it, n, held[n]),
)
