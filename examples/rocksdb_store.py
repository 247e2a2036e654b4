"""A key-value store whose state is in RocksDB's files, and which restarts without a download.

    pip install '.[grpc]' rocksdict
    woodpecker --store /tmp/woodpecker-database up --port 7300
    python examples/rocksdb_store.py 127.0.0.1:7300 /tmp/node-1 colour=red size=9
    python examples/rocksdb_store.py 127.0.0.1:7300 /tmp/node-1 size=
    python examples/rocksdb_store.py 127.0.0.1:7300 /tmp/node-2

Each run is a query node with a folder of its own. It writes its arguments, of which one without a
value deletes its key, saves a snapshot, and prints all rows. docs/guides/database.md explains it.
"""

import os
import shutil
import sys
from pathlib import Path
from typing import cast

from rocksdict import Checkpoint, Options, Rdict, WriteBatch

import woodpecker as wp
from woodpecker.streaming import MessageList


class Rows:
    """The rows, and the bookmark up to which they are complete."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.restores = 0
        self._open()

    def _open(self) -> None:
        options = Options(raw_mode=True)
        options.create_missing_column_families(create_missing_cfs=True)
        # Among the rows, the bookmark would make RocksDB rewrite old files, and snapshots large.
        self.db = Rdict(str(self.path), options, {"progress": options})

    def bookmark(self) -> str | None:
        """Return where the rows stand, or None if there are none yet."""
        stored = self.db.get_column_family("progress").get(b"bookmark")
        return None if stored is None else str(stored, "ascii")

    def apply(self, messages: MessageList) -> None:
        """Write the changes and their bookmark in one batch, so that a crash keeps both or neither."""
        batch = WriteBatch(raw_mode=True)
        for message in messages:
            if message.is_tombstone:
                batch.delete(message.key or b"")
            else:
                batch.put(message.key or b"", message.payload)
        progress = self.db.get_column_family_handle("progress")
        batch.put(b"bookmark", messages.bookmark.encode(), progress)
        self.db.write(batch)

    def checkpoint(self, folder: Path) -> None:
        """Link the files into an empty folder, which takes milliseconds."""
        Checkpoint(self.db).create_checkpoint(str(folder / "db"))

    def restore(self, folder: Path) -> None:
        """Swap in a snapshot's files by renaming, so that a crash never leaves only some of them."""
        self.db.close()
        old = self.path.with_suffix(".old")
        shutil.rmtree(old, ignore_errors=True)
        self.path.rename(old)
        (folder / "db").rename(self.path)
        # The files arrive synced. Their new name must be durable before the old files go.
        parent = os.open(self.path.parent, os.O_RDONLY)
        try:
            os.fsync(parent)
        finally:
            os.close(parent)
        shutil.rmtree(old)
        self.restores += 1
        self._open()


def main(address: str, node: str, *changes: str) -> None:
    """Start a node in the folder ``node``, and write the changes."""
    rows = Rows(Path(node, "rows"))
    with wp.blocking.streaming.connect(address) as client:
        channel = client.create_channel("pairs", partitions=4, exist_ok=True)
        with (
            channel.replica(
                rows.apply,
                name="rocksdb",
                resume=rows.bookmark(),
                checkpoint=rows.checkpoint,
                restore=rows.restore,
                folder=Path(node, "snapshots"),  # links need the same filesystem
                trim=True,
            ) as replica,
            channel.producer() as producer,
        ):
            for key, _, value in (change.partition("=") for change in changes):
                row = wp.Message(value.encode(), key=key) if value else wp.Message.tombstone(key)
                replica.wait_for(producer.send(row))
            replica.snapshot()
    print("restored a snapshot" if rows.restores else "loaded nothing")
    for stored in rows.db.items():
        print(b"=".join(cast("tuple[bytes, bytes]", stored)).decode())
    rows.db.close()


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
