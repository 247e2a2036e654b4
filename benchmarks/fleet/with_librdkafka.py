"""Plays a few clients of a fleet with librdkafka. ``Job`` has the arguments and the commands."""

import json
import os
import random
import sys
import threading
import time
from functools import partial
from math import inf
from pathlib import Path

from confluent_kafka import Consumer, Producer

from woodpecker.bench.fleet.plan import BUSY, EMPTY, IDLE_GROUP_SIZE, STAMP, Job, Progress, body_of

POLL_S = 0.05


class Clients:
    """Each client has a thread. The lock guards the counts."""

    def __init__(self, job):
        self.job, self.text = job, Path(job.text).read_bytes()
        self.groups = job.groups.split(",") if job.groups else []
        self.progress = Progress(read=[0] * len(self.groups))
        self.acked, self.waiting, self.is_stopped = [], 0, False
        self.unread = {}  # the first such offset, by group and partition
        self.lock = threading.Lock()
        self.settings = {"bootstrap.servers": job.brokers, "log_level": 0}
        if job.ca:
            user, _, password = job.login.partition(":")
            self.settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": job.ca}
            self.settings |= {
                "sasl.mechanism": "PLAIN",
                "sasl.username": user,
                "sasl.password": password,
            }

    def obey(self):
        job = self.job
        for index, group in enumerate(self.groups):
            for _ in range(job.members):
                start(self.consume, group, BUSY, index)
        for number in range(job.idle):
            start(self.consume, f"idle-{job.first}-{number // IDLE_GROUP_SIZE}", EMPTY, None)
        for command in map(str.strip, sys.stdin):
            if command == "start":
                for _ in range(job.producers):
                    start(self.produce, time.time())
            elif command == "report":
                with self.lock:
                    self.report()
            else:
                self.stop()
                return

    def report(self):
        sys.stdout.write(json.dumps(vars(self.progress)) + "\n")
        sys.stdout.flush()
        self.progress.latencies_ms.clear()

    def stop(self):
        self.is_stopped, until = True, time.monotonic() + self.job.flush_s
        while self.waiting and time.monotonic() < until:
            time.sleep(POLL_S)
        # The lock is kept, so that no message is sent that these lines do not have.
        self.lock.acquire()
        self.report()
        for number, digits in enumerate(self.acked, self.job.first):
            sys.stdout.write(f"{number} {digits.decode()}\n")
        sys.stdout.flush()

    def produce(self, due):
        """Runs one producer, and starts its successor."""
        job, digits = self.job, bytearray()
        producer = Producer({**self.settings, "enable.idempotence": True, "linger.ms": 5})
        with self.lock:
            number = job.first + len(self.acked)
            self.acked.append(digits)
        until = due + (job.life_s * random.uniform(0.9, 1.1) or inf)
        while due < until and not self.is_stopped and not (job.one_shot and digits):
            due += random.expovariate(job.rate / job.producers)
            while (early_s := due - time.time()) > 0:
                producer.poll(max(0.001, min(early_s, POLL_S)))
            with self.lock:
                sequence = len(digits)
                digits += b"0"
                self.waiting += 1
            value = STAMP.pack(number, sequence, int(due * 1000))
            value += body_of(self.text, number, sequence, job.size_bytes)
            while True:
                try:
                    producer.produce(
                        BUSY, value, value[:8], on_delivery=partial(self.answered, digits, sequence)
                    )
                    break
                except BufferError:
                    producer.poll(POLL_S)
            producer.poll(0)
        if job.one_shot:
            producer.flush()
        if not self.is_stopped:
            start(self.produce, due)
        producer.flush()

    def answered(self, digits, sequence, error, _):
        with self.lock:
            self.waiting -= 1
            if error is None:
                self.progress.acked += 1
                digits[sequence] = ord("1")
            else:
                self.progress.failed += 1
                self.progress.error = str(error)

    def consume(self, group, topic, index):
        progress, is_joined = self.progress, False

        def note(joins, *_):
            nonlocal is_joined
            with self.lock:
                progress.joined += joins - is_joined
                progress.lost += is_joined and not joins
                is_joined = joins

        consumer = Consumer({**self.settings, "group.id": group, "auto.offset.reset": "earliest"})
        consumer.subscribe([topic], on_assign=partial(note, True), on_lost=partial(note, False))
        while True:
            messages = [one for one in consumer.consume(1000, POLL_S) if one.error() is None]
            now_ms = int(time.time() * 1000)
            with self.lock:
                for message in messages:
                    progress.read[index] += 1
                    # What a group reads again after a rebalance was not late.
                    if message.offset() < self.unread.get(place := (index, message.partition()), 0):
                        continue
                    self.unread[place] = message.offset() + 1
                    if progress.read[index] % self.job.stride == 0:
                        progress.latencies_ms.append(now_ms - STAMP.unpack_from(message.value())[2])


def start(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


def fail(failure):
    threading.__excepthook__(failure)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = fail
    Clients(Job.of(sys.argv[1:])).obey()
    os._exit(0)
