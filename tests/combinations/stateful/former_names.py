"""Lets the stateful test run on the source of a release, in which some modules have other names."""

import sys
from contextlib import suppress
from importlib import import_module

FORMER_NAMES = {
    "client.connection.calls": "client.calls",
    "core.queues.rules": "core.queue_rules",
    "core.splits.slots": "core.slots",
    "requests.retention": "retention_requests",
    "requests.splits": "split_requests",
}

for name, former in FORMER_NAMES.items():
    with suppress(ImportError):
        sys.modules[f"woodpecker.streaming.{name}"] = import_module(
            f"woodpecker.streaming.{former}"
        )
