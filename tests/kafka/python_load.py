"""The producers of settings_table.py for Python: CLIENT ADDRESS TOPIC SECONDS RATE [NAME=VALUE...]"""

import asyncio
import os
import statistics
import sys
import time
from functools import partial
from itertools import count

from aiokafka import AIOKafkaProducer
from confluent_kafka import Producer

VALUE = bytes(1000)


class Run:
    """Paces the messages, and notes the waits of those that are acknowledged after the first second."""

    def __init__(self, seconds, rate):
        self.rate, self.waits, self.begin = rate, [], time.monotonic()
        self.until = self.begin + 1 + seconds

    def messages(self):
        """Yield each key, and the seconds until its message is due."""
        for n in count():
            if (now := time.monotonic()) > self.until:
                return
            yield (b"%d" % n, self.begin + n / self.rate - now) if self.rate else (None, 0)

    def note(self, sent, error, _=None):
        if error:
            sys.stderr.write(f"{error}\n")
            os._exit(1)
        if self.begin + 1 < (now := time.monotonic()) < self.until:
            self.waits.append(now - sent)

    def end(self):
        """Report, and leave without sending the backlog."""
        os.write(1, f"{len(self.waits)} {statistics.median(self.waits)}\n".encode())
        os._exit(0)


def librdkafka(address, topic, settings, start):
    producer = Producer({"bootstrap.servers": address, **settings})
    producer.produce(topic, VALUE)
    producer.flush(30)
    run = start()
    for key, early_s in run.messages():
        if early_s > 0:
            time.sleep(early_s)
        producer.poll(0)
        try:
            producer.produce(topic, VALUE, key, on_delivery=partial(run.note, time.monotonic()))
        except BufferError:
            producer.poll(0.01)
    run.end()


async def aiokafka(address, topic, settings, start):
    numbers = {name: int(value) for name, value in settings.items()}
    async with AIOKafkaProducer(bootstrap_servers=address, **numbers) as producer:
        await producer.send_and_wait(topic, VALUE)
        run = start()
        for key, early_s in run.messages():
            if early_s > 0:
                await asyncio.sleep(early_s)
            sent = time.monotonic()
            written = await producer.send(topic, VALUE, key)
            written.add_done_callback(lambda done, sent=sent: run.note(sent, done.exception()))
        run.end()


def main(client, address, topic, seconds, rate, *settings):
    chosen = dict(one.split("=") for one in settings)
    start = partial(Run, int(seconds), int(rate))
    if client == "aiokafka":
        asyncio.run(aiokafka(address, topic, chosen, start))
    else:
        librdkafka(address, topic, chosen, start)


if __name__ == "__main__":
    main(*sys.argv[1:])
