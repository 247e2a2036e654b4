"""A program that uses embedded logs until it is killed, and the check of what it was promised.

The rig's own clients need a server. As in their history, a kind of row that ends in ``?`` notes an
attempt, and the others note acknowledgements.
"""

import asyncio
import os
import random
import sys
import zlib

from tests.kit.rig.history import History
from tests.kit.rig.run import Failed

import woodpecker as wp
from woodpecker.testing.servers.process import ServerProcess

PROGRESS = ("entry", "cursor", "trim", "deleted log")
# Each log has its options and the size of its largest entry. All of them start new segments often.
LOGS = {
    "short": ({"segment_max_blocks": 30}, 2_000),
    "compressed": ({"segment_max_blocks": 80, "compression": "zstd"}, 30_000),
    # Only files of at least 4 MiB are reused.
    "large": ({"segment_max_bytes": 5 << 20}, 500_000),
}
KEPT_ENTRIES = 20


class Logs(ServerProcess):
    """The process. Its options are ``buffer``, ``mode``, ``large="no"`` and ``syncs="no"``."""

    def __init__(self, run, machine, store, **options):
        directory = run.directory / f"logs-{len(machine.programs) + 1}"
        directory.mkdir()
        self._history = History(directory / "history")
        self._run, self._store, self._buffer = run, str(store), options.get("buffer")
        words = (f"{name}={value}" for name, value in options.items())
        argv = [sys.executable, "-P", __file__, str(self._history.path), self._store, *words]
        super().__init__(argv, ready_url="", data_dir=directory, env=run.env)
        machine.programs.append(self)
        run.stack.push_async_callback(self.kill)

    async def start(self, kinds=PROGRESS):
        """Wait until the history has new rows of each kind, so that no cut hits an idle load."""
        before = {kind: len(self._history.rows(kind)) for kind in kinds}

        def missing():
            assert self.is_running, self.log_file.read_text()[-5000:]
            return [kind for kind in kinds if len(self._history.rows(kind)) == before[kind]]

        self.spawn()
        await self._run.until_none(missing, "the embedded logs have not noted these")

    async def check(self):
        await asyncio.to_thread(check, self._history, self._store, self._buffer)


def batch_of(count, most_bytes):
    """Each entry begins with the number of entries that follow it in its batch."""
    return [bytes([left]) + os.urandom(random.randrange(most_bytes)) for left in range(count)][::-1]


async def append(history, log, writer, most_bytes):
    entries = batch_of(random.choice((1, 3)), most_bytes)
    for seq, entry in zip(await writer.append_many(entries), entries, strict=True):
        history.note("entry", log.name, seq, zlib.crc32(entry))


async def write(history, log, most_bytes):
    async with await log.open_writer() as writer:
        while True:
            await asyncio.gather(*(append(history, log, writer, most_bytes) for _ in range(2)))
            await asyncio.sleep(most_bytes / 5e6 + random.random() / 50)


async def follow(history, log):
    cursor = await log.cursor("follower")
    async for entry in log.read(cursor, follow=True):
        # What a reader has seen must survive too.
        history.note("entry", log.name, entry.seq, zlib.crc32(entry.payload))
        if entry.seq % 10 == 0:
            history.note("cursor?", log.name, entry.seq + 1)
            await cursor.commit(entry.seq + 1)
            history.note("cursor", log.name, entry.seq + 1)
        # The short log is never trimmed, so that all its entries are checked after every cut.
        if log.name != "short" and entry.seq % 30 == 0 and entry.seq > KEPT_ENTRIES:
            history.note("trim?", log.name, entry.seq - KEPT_ENTRIES)
            await log.trim(entry.seq - KEPT_ENTRIES, force=True)
            history.note("trim", log.name, entry.seq - KEPT_ENTRIES)


async def create_and_delete(history, client, options):
    while True:
        names = [f"passing-{os.urandom(4).hex()}" for _ in range(2)]
        for name in names:
            log = await client.create_log(name, **options)
            history.note("log", name)
            async with await log.open_writer() as writer:
                await append(history, log, writer, 100)
        history.note("deleted log?", names[0])
        await client.delete_log(names[0])
        history.note("deleted log", names[0])
        await asyncio.sleep(0.5)


async def load(history, store, buffer=None, **options):
    async with wp.connect(store, buffer=buffer) as client, asyncio.TaskGroup() as tasks:
        for name, (own_options, most_bytes) in LOGS.items():
            log = await client.create_log(name, exist_ok=True, **own_options, **options)
            history.note("log", name)
            tasks.create_task(write(history, log, most_bytes))
            tasks.create_task(follow(history, log))
        tasks.create_task(create_and_delete(history, client, options))


def expect_none(wrong, what):
    if wrong:
        raise Failed("loss", f"{what}: {len(wrong)}, such as {sorted(wrong)[:5]}")


def check(history, store, buffer=None):
    """Compare the store with the history. Raises: Failed."""
    with wp.blocking.connect(store, buffer=buffer, background=False) as client:
        present, kept = (
            set(client.list_logs()),
            history.values("log") - history.values("deleted log?"),
        )
        expect_none(kept - present, "logs that are gone")
        expect_none(history.values("deleted log") & present, "deleted logs that are back")
        for log in map(client.open_log, kept):
            # In mode `quorum`, the newest entries may be unreadable until a writer takes over.
            if not str(store).startswith("wp://"):
                check_log(history, log)
            log.open_writer().close()
            log.verify()
            check_log(history, log)


def check_log(history, log):
    def expect_stored(kind, found):
        least, most = history.highest(kind, log.name), history.highest(f"{kind}?", log.name)
        if not least <= found <= most:
            raise Failed("loss", f"the {kind} of {log.name} is {found}, not from {least} to {most}")

    earliest, entries = log.earliest(), {entry.seq: entry.payload for entry in log.read()}
    promised = {row for row in history.rows("entry", log.name) if row[0] >= earliest}
    found = {(seq, zlib.crc32(entry)) for seq, entry in entries.items()}
    expect_none(promised - found, f"lost entries of {log.name}")
    expect_stored("trim", earliest)
    expect_stored("cursor", max((cursor.position for cursor in log.cursors()), default=0))
    left = {seq: entry[0] for seq, entry in entries.items()}
    halves = [seq for seq in left if left[seq] and left.get(seq + 1) != left[seq] - 1]
    expect_none(halves, f"incomplete batches of {log.name}")


def main(history, store, *words):
    options = dict(word.split("=", 1) for word in words)
    if options.pop("large", "") == "no":
        del LOGS["large"]
    if options.pop("syncs", "") == "no":
        # Other files stay synced, or the check would find them damaged before any entry is missed.
        sync = os.fdatasync
        os.fdatasync = lambda fd: os.readlink(f"/proc/self/fd/{fd}").endswith(".seg") or sync(fd)
    asyncio.run(load(History(history), store, **options))


if __name__ == "__main__":
    main(*sys.argv[1:])
