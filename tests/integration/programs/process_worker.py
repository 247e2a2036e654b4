"""A worker whose jobs run in processes. Each payload says what its job does.

The worker prints the id of each job's process, and at its end the reasons of the dead letters.
"""

# ruff: noqa: T201  the tests read the output

import asyncio
import ctypes
import json
import multiprocessing
import os
import signal
import sys
import threading
import time
from pathlib import Path

from tests.processes import spawn

import woodpecker as wp

SLEEP = [sys.executable, "-c", "import time; print('asleep', flush=True); time.sleep(90)"]


class Unpicklable(Exception):
    def __init__(self, one, other):
        super().__init__(f"{one} {other}")


def job(message):
    what = message.payload.decode()
    print(f"{what} {message.delivery_count} {os.getpid()}\n", end="", flush=True)
    match what:
        case "crash":
            os._exit(137)
        case "exit":
            sys.exit(3)
        case "raise":
            raise Unpicklable("no", "currency")
        case "coroutine":
            return asyncio.wait_for(asyncio.Event().wait(), 0)
        case "hang":
            spawn(SLEEP, stdout=None)
            # Unlike CDLL, this keeps the interpreter's lock during a call.
            if sys.platform == "win32":
                ctypes.PyDLL("kernel32").Sleep(90_000)
            else:
                ctypes.PyDLL(None).sleep(90)
        case "wait":
            while not Path("continue").exists():
                time.sleep(0.01)
    return None


def work(payloads, options):
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        channel = client.create_channel("jobs")
        with channel.producer() as producer:
            producer.send_many([one.encode() for one in payloads])
        with channel.subscribe("w", shared=True, max_deliveries=1, dead_letters="dead") as jobs:
            signal.signal(signal.SIGTERM, lambda *_: (jobs.stop(), print("stopping", flush=True)))
            threading.Thread(target=stop_when_done, args=(channel, jobs), daemon=True).start()
            jobs.run(job, **options)
        assert not multiprocessing.active_children()
        letters = client.open_channel("dead").consume(end="tail")
        dead = {
            one.payload.decode(): one.properties["woodpecker.dead.reason"].decode()
            for one in letters
        }
        print(json.dumps({"dead": dead, "left": channel.lag("w").messages}))


def stop_when_done(channel, jobs):
    while not jobs.is_stopped:
        queue = channel.describe_queue("w")
        if not queue.waiting + queue.running + queue.rejected:
            jobs.stop()
        time.sleep(0.02)


if __name__ == "__mp_main__" and Path("hang-at-import").exists():
    print("importing", flush=True)
    time.sleep(90)

if __name__ == "__main__":
    # A shell makes the programs that it runs in the background ignore Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    work(sys.argv[1].split(), json.loads(sys.argv[2]))
