"""A small key-value store on a log, with a standby writer, read replicas and snapshots.

    python examples/key_value_store.py /tmp/woodpecker-kv colour=red size=9
    python examples/key_value_store.py /tmp/woodpecker-kv size=
    python examples/key_value_store.py /tmp/woodpecker-kv

Each of these applies its arguments and prints the contents. An empty value deletes a key. The first
argument may also be the URL of a bucket or a cluster.

    python examples/key_value_store.py /tmp/woodpecker-kv -

This one keeps running, and applies the lines of its input. Start it twice: the second process is a
standby, which takes over when you stop or kill the first.
"""

import json
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import IO, Self

import woodpecker as wp

LOG = "changes"
SNAPSHOT_EVERY = 100  # changes


class Store:
    """A dictionary that follows the log. Any number of processes can read it, and one can write."""

    def __init__(self, log: wp.blocking.Log, *, read_only: bool = False) -> None:
        self.data: dict[str, str] = {}
        self.replica = log.replica(
            self._apply,
            name="state",
            save=self._save,
            load=self._load,
            snapshot_every=None if read_only else SNAPSHOT_EVERY,
            trim=not read_only,
        )

    def get(self, key: str, *, after: int | None = None) -> str | None:
        """Read a key. To be sure to see a change of your own, pass the seq that ``put`` returned."""
        if after is not None:
            self.replica.wait_for(after)
        return self.data.get(key)

    def put(self, writer: wp.blocking.LogWriter, key: str, value: str | None) -> int:
        """Set a key, or delete it with None. The change is durable before it becomes visible."""
        seq = writer.append(json.dumps([key, value]).encode())
        self.replica.wait_for(seq)
        return seq

    def _apply(self, entry: wp.Entry) -> None:
        key, value = json.loads(entry.payload)
        if value is None:
            self.data.pop(key, None)
        else:
            self.data[key] = value

    def _save(self, file: IO[bytes]) -> None:
        file.write(json.dumps(self.data).encode())

    def _load(self, file: IO[bytes]) -> None:
        self.data = json.load(file)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.replica.close()


def write(log: wp.blocking.Log, store: Store, assignments: Iterable[str]) -> None:
    """Wait until no other process writes, and apply assignments of the form ``key=value``."""
    with log.open_writer(standby=True) as writer:
        for assignment in assignments:
            key, _, value = assignment.strip().partition("=")
            seq = store.put(writer, key, value or None)
            print(f"{key} is saved at seq {seq}", flush=True)


def serve(log: wp.blocking.Log, store: Store) -> None:
    """Apply the lines of the input, and become a standby again after being replaced."""
    while True:
        try:
            return write(log, store, sys.stdin)
        except (wp.Fenced, wp.OutcomeUnknown) as error:
            print(f"the last line may not be saved: {error}", flush=True)


def main(url: str, *assignments: str) -> None:
    """Apply the assignments, or the lines of the input for "-", and print the contents."""
    with wp.blocking.connect(url) as client:
        log = client.create_log(LOG, exist_ok=True)
        with Store(log, read_only=not assignments) as store:
            if assignments == ("-",):
                serve(log, store)
            elif assignments:
                write(log, store, assignments)
        print(json.dumps(store.data))


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    with suppress(KeyboardInterrupt):
        main(*sys.argv[1:])
