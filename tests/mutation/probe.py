"""Notes which tests call which functions. It is copied to ``src`` in a copy of the checkout.

A call is noted for a prefix of test ids, because the work of a shared fixture, of a process that
a test started, or of an import can affect more than one test.
"""

import os
from os import write
from pathlib import Path

_NOTES = os.open(Path(__file__).parents[1] / "reached", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
_seen = set()
tests = os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")[0]


def reach(function):
    if (tests, function) not in _seen:
        _seen.add((tests, function))
        write(_NOTES, f"{function}\t{tests}\n".encode())
