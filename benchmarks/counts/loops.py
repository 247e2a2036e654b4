"""The main loops of a Python client, whose bytecodes are counted in this process, in all threads.

They are ways of ``benchmarks.interfaces``, which also checks that their messages arrive. The
loops of queues are left out, because their counts depend on how many jobs each fetch happens to get.
"""

import math
import sys
import threading
from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

from benchmarks.counts.tracing import Function
from benchmarks.interfaces.cases import WAYS, Run, Server, Shape
from benchmarks.interfaces.client import Client

from woodpecker.streaming.client.write import producer

MESSAGES, SAMPLES = 5_000, 2
# For each way: its count for one small message, as last measured.
MEASURED = {
    "submit": 526,
    "ready and submit": 562,
    "blocking submit": 647,
    "blocking ready and submit": 677,
    "submit with properties": 750,
    "send_many": 300,
    "consume": 109,
    "blocking consume": 117,
    "subscription": 373,
    "blocking subscription": 384,
    "ready and submit to a log": 130,
    "blocking submit to a log": 239,
    "read": 24,
    "blocking read": 16,
}


class Tracer:
    """Counts while ``functions`` is a dict. Its keys are the ids of code, whose hash is slow."""

    def __init__(self):
        self.functions = None

    def on_call(self, frame, *_):
        if (functions := self.functions) is None:
            return None
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        key = id(frame.f_code)
        return (functions.get(key) or functions.setdefault(key, Function(frame.f_code))).on_step


@contextmanager
def counting(server, folder):
    """Yields a function that returns the bytecodes of a way for one message, by function."""
    tracer = Tracer()

    class CountedRun(Run):
        @contextmanager
        def timed(self):
            tracer.functions = functions = {}
            sys.settrace(tracer.on_call)
            try:
                yield
            finally:
                sys.settrace(None)
                tracer.functions = None
            self.spent = Counter()
            for one in list(functions.values()):
                self.spent[one.name] += one.count / self.count

    def count(name):
        name, _, extras = name.partition(" with ")
        way = WAYS[name]
        shape = (
            Shape(extras="bare", partitions=0)
            if way.is_for_logs
            else Shape(extras=extras or "keys")
        )
        return min((client.once(way, shape, MESSAGES) for _ in range(SAMPLES)), key=Counter.total)

    address = f"127.0.0.1:{server.native_port}"
    client = Client(Server(server.process.pid, str(folder), address, "", ""), CountedRun)
    # A blocking client starts its thread before the count begins.
    threading.settrace(tracer.on_call)
    try:
        # Tracing slows a loop down, so the number of its turns would depend on the machine's speed.
        with patch.object(producer, "TURN_MS", math.inf):
            yield count
    finally:
        threading.settrace(None)
