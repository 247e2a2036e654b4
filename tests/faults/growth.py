"""Writers of every interface send rising values of their keys while partitions are added."""

import asyncio
import itertools
import json
import sys
import time
import urllib.error
import urllib.request
from collections import Counter, defaultdict
from contextlib import suppress

from confluent_kafka import Producer
from tests.kit.faults.service_runs import kill_for_a_while
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, scenario
from tests.processes import running_async

import woodpecker as wp
from woodpecker.base.host.direct_http import open_directly

CHANNEL, KEYS, PAUSE_S = "rows", 12, 0.05


class Writers:
    """``sent`` counts each key's values. ``failed`` has those whose call has reported an error."""

    def __init__(self, run, cluster):
        self.run, self.cluster = run, cluster
        self.sent, self.failed, self.is_over = Counter(), set(), False

    def start(self):
        blocking = asyncio.to_thread(self.with_blocking)
        all_kinds = (self.with_asyncio(), blocking, self.with_cli(), self.with_http())
        tasks = [self.run.spawn(work) for work in all_kinds]
        self.run.stack.callback(setattr, self, "is_over", True)
        return tasks

    def round(self, interface):
        """Return the next value of each of an interface's keys."""
        keys = [f"{interface}-{number}" for number in range(KEYS)]
        self.sent.update(keys)
        return [(key, json.dumps({"key": key, "value": self.sent[key]})) for key in keys]

    async def with_asyncio(self):
        addresses, timeout_s = self.cluster.addresses, self.run.patience_s
        async with (
            wp.streaming.connect(addresses, timeout_s=timeout_s) as client,
            (await client.open_channel(CHANNEL)).producer() as producer,
        ):
            while not self.is_over:
                for key, text in self.round("asyncio"):
                    await producer.ready()
                    producer.submit(text.encode(), key=key)
                await asyncio.sleep(PAUSE_S)

    def with_blocking(self):
        addresses, timeout_s = self.cluster.addresses, self.run.patience_s
        with (
            wp.blocking.streaming.connect(addresses, timeout_s=timeout_s) as client,
            client.open_channel(CHANNEL).producer() as producer,
        ):
            while not self.is_over:
                for key, text in self.round("blocking"):
                    producer.submit(text.encode(), key=key)
                time.sleep(PAUSE_S)

    async def with_cli(self):
        argv = [sys.executable, "-m", "woodpecker", "--store", self.cluster.store, "produce"]
        argv += [CHANNEL, "--key-from", "key"]
        async with running_async(argv, stdin=asyncio.subprocess.PIPE) as process:
            while not self.is_over:
                process.stdin.write("".join(f"{text}\n" for _, text in self.round("cli")).encode())
                await process.stdin.drain()
                await asyncio.sleep(PAUSE_S)
            process.stdin.close()
            self.run.check(await process.wait() == 0, "`produce` succeeds")

    async def with_http(self):
        """Each value is sent once. One of unknown outcome ends its key, as it may still arrive."""

        def post(member, key, text):
            body = json.dumps({"key": key, "payload": text}).encode()
            url = f"http://{member.http}/api/v1/channels/{CHANNEL}/messages"
            request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
            with open_directly(request, timeout_s=self.run.patience_s):
                return True

        for member, number in zip(itertools.cycle(self.cluster.members), itertools.count()):
            if self.is_over:
                return
            key = f"http-{number % KEYS}"
            while key in self.failed:
                key += "+"
            is_sent = False
            with suppress(OSError):
                text = json.dumps({"key": key, "value": self.sent[key] + 1})
                is_sent = await asyncio.to_thread(post, member, key, text)
            self.sent[key] += is_sent
            self.failed |= set() if is_sent else {key}
            await asyncio.sleep(PAUSE_S)

    async def with_kafka(self):
        """Kafka's protocol cannot refuse an old number, so each producer writes between growths."""
        settings = {"bootstrap.servers": ",".join(self.cluster.brokers), "log_level": 0}
        settings |= {"enable.idempotence": True, "partitioner": "murmur2"}
        producer, errors = Producer(settings), []
        for _ in range(10):
            for key, text in self.round("kafka"):
                producer.produce(
                    CHANNEL, text, key, on_delivery=lambda e, _: e and errors.append(e)
                )
        left = await asyncio.to_thread(producer.flush, self.run.patience_s)
        self.run.check(not left and not errors, f"Kafka's producer succeeds: {errors[:1]}")


class Seen:
    """The values that one reader has found for each key, in its order."""

    def __init__(self):
        self.values = defaultdict(list)

    def apply(self, messages):
        for message in messages:
            self.values[message.key.decode()].append(json.loads(message.payload)["value"])

    async def follow(self, reader, acknowledge=None):
        async for message in reader:
            self.apply([message])
            if acknowledge:
                await acknowledge(message)

    def wrong_keys(self, writers):
        def is_right(key):
            found, expected = self.values[key], [*range(1, writers.sent[key] + 1)]
            may_have_more = key in writers.failed
            return found == expected or (may_have_more and found == [*expected, len(found)])

        return [key for key in {*self.values, *writers.sent} if not is_right(key)]


@scenario(
    flag("--mode", "quorum", choices=("object", "quorum")), flag("--growths", 6), has_cluster=False
)
async def growth(run, mode, growths):
    """Add partitions and kill members under writers of keys, and check each key's order."""
    cluster = await Cluster(run, flags=("--console", "write")).start(3, mode=mode)
    writers, seen = Writers(run, cluster), defaultdict(Seen)
    async with wp.streaming.connect(cluster.addresses, timeout_s=run.patience_s) as client:
        rows = await client.create_channel(CHANNEL, partitions=2)
        async with (
            rows.consume() as reader,
            rows.subscribe("all") as subscription,
            rows.replica(seen["a running replica"].apply) as replica,
        ):
            readers = [
                run.spawn(seen["a running reader"].follow(reader)),
                run.spawn(seen["a subscription"].follow(subscription, subscription.ack)),
            ]
            tasks = writers.start()
            await run.until(lambda: len(seen["a subscription"].values) >= 4 * KEYS, "all write")
            for count in range(3, 3 + 2 * growths, 2):
                await writers.with_kafka()
                await _grow_and_kill(run, cluster, client.alter_channel(CHANNEL, partitions=count))
            await writers.with_kafka()
            writers.is_over = True
            await asyncio.gather(*tasks)
            await asyncio.gather(*(one.catch_up() for one in (reader, subscription, replica)))
            for task in readers:
                task.cancel()
        await seen["a new reader"].follow(rows.consume(end="tail"))
        await (await rows.replica(seen["a new replica"].apply)).close()
    for name, one in seen.items():
        run.check(
            not (keys := one.wrong_keys(writers)), f"{name} finds the order of {keys}", "order"
        )
    run.report.counts.update(key.partition("-")[0] for key in writers.sent.elements())


async def _grow_and_kill(run, cluster, growing):
    async def strike():
        await run.sleep(0, 0.2)
        await kill_for_a_while(run, run.rng.choice(cluster.members), most_s=1)

    async with run.fault("member killed during a growth"):
        await asyncio.gather(growing, strike())
