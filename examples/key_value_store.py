"""A small key-value store that uses a log as its write-ahead log, and takes snapshots.

    python examples/key_value_store.py /tmp/woodpecker-kv colour=red size=9
    python examples/key_value_store.py /tmp/woodpecker-kv size=

Each run recovers the store, applies its arguments and prints the contents. An empty value deletes
a key. The first argument may also be the URL of a bucket.

The snapshots are entries of a second log. They are therefore as durable as the changes and never
half written, and one can hold up to 64 MiB.
"""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import woodpecker as wp

SNAPSHOT_EVERY = 100  # changes


class Store:
    """A dictionary that survives crashes, for one thread. After an error, open it again."""

    def __init__(
        self,
        changes: wp.blocking.Log,
        change_writer: wp.blocking.LogWriter,
        snapshots: wp.blocking.Log,
        snapshot_writer: wp.blocking.LogWriter,
    ) -> None:
        """Load the newest snapshot, and replay the changes that came after it."""
        self._changes, self._change_writer = changes, change_writer
        self._snapshots, self._snapshot_writer = snapshots, snapshot_writer
        self.data: dict[str, str] = {}
        self._snapshot_seq = 0  # the first change that the snapshot lacks
        for entry in snapshots.read(start=-1):
            self._snapshot_seq, self.data = json.loads(entry.payload)
        self._next_seq = self._snapshot_seq
        for entry in changes.read(start=self._snapshot_seq):
            self._apply(*json.loads(entry.payload))

    def put(self, key: str, value: str | None) -> None:
        """Set a key, or delete it with None. The change is durable before it becomes visible."""
        # The condition fails if an interrupted call has written a change without applying it.
        self._change_writer.append(json.dumps([key, value]).encode(), expect_seq=self._next_seq)
        self._apply(key, value)
        if self._next_seq - self._snapshot_seq >= SNAPSHOT_EVERY:
            self.snapshot()

    def snapshot(self) -> None:
        """Save the contents, and only then remove what recovery no longer needs."""
        newest = self._snapshot_writer.append(json.dumps([self._next_seq, self.data]).encode())
        self._snapshot_seq = self._next_seq
        self._changes.trim(before=self._snapshot_seq)
        self._snapshots.trim(before=newest)

    def _apply(self, key: str, value: str | None) -> None:
        if value is None:
            self.data.pop(key, None)
        else:
            self.data[key] = value
        self._next_seq += 1


@contextmanager
def open_store(client: wp.blocking.Client) -> Iterator[Store]:
    """Take the store over from any earlier process, and recover it."""
    changes = client.create_log("changes", exist_ok=True)
    snapshots = client.create_log("snapshots", exist_ok=True)
    # Opening the writers first fences the earlier process, so it can add nothing after the replay.
    with changes.open_writer() as change_writer, snapshots.open_writer() as snapshot_writer:
        yield Store(changes, change_writer, snapshots, snapshot_writer)


def main(url: str, *assignments: str) -> None:
    """Apply assignments of the form ``key=value``, and print the contents."""
    with wp.blocking.connect(url) as client, open_store(client) as store:
        for assignment in assignments:
            key, _, value = assignment.partition("=")
            store.put(key, value or None)
        print(json.dumps(store.data))


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    main(*sys.argv[1:])
