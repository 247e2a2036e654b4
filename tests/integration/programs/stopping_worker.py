"""A worker process that appends the start and the end of each job to a file, until SIGTERM."""

import asyncio
import os
import signal
import sys
import time

import woodpecker as wp

QUEUE = {"shared": True, "ordered": "key"}
JOB_S = 0.03


def main(style, address, path):
    journal = os.open(path, os.O_WRONLY | os.O_APPEND)

    def note(event, message):
        os.write(journal, b"pid=%d %s %s\n" % (os.getpid(), event, message.payload))

    def job(message):
        note(b"start", message)
        time.sleep(JOB_S)
        note(b"end", message)

    async def async_job(message):
        note(b"start", message)
        await asyncio.sleep(JOB_S)
        note(b"end", message)

    async def work():
        async with (
            wp.streaming.connect(address) as client,
            (await client.open_channel("jobs")).subscribe("w", **QUEUE) as jobs,
        ):
            signal.signal(signal.SIGTERM, lambda *_: jobs.stop())
            await jobs.run(async_job, concurrency=4)

    if style == "asyncio":
        asyncio.run(work())
        return
    with (
        wp.blocking.streaming.connect(address) as client,
        client.open_channel("jobs").subscribe("w", **QUEUE) as jobs,
    ):
        signal.signal(signal.SIGTERM, lambda *_: jobs.stop())
        if style == "loop":
            for message in jobs:
                job(message)
                jobs.ack(message)
        else:
            jobs.run(job, concurrency=4 if style == "threads" else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
