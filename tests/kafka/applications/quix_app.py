"""Quix Streams counts messages by key with exactly-once: ``python quix_app.py ADDRESS``."""

import sys
import time
from pathlib import Path

from quixstreams import Application


def count(number, state):
    state.set("count", state.get("count", 0) + 1)
    return f"{number} {state.get('count')}"


def hold(value):
    """Lets a test stop the application in the middle of a transaction."""
    while Path(f"hold-{value.split()[0]}").exists():
        time.sleep(0.02)


app = Application(
    broker_address=sys.argv[1],
    consumer_group="counter",
    processing_guarantee="exactly-once",
    auto_offset_reset="earliest",
    commit_interval=0.5,
)
messages = app.dataframe(app.topic("input", value_deserializer="str"))
counts = messages.apply(count, stateful=True)
counts.to_topic(app.topic("output", value_serializer="str")).update(hold)
app.run()
