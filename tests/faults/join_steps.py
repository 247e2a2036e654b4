"""The steps of a streamed join after which a fault strikes.

Run as a program, this is ``woodpecker`` with one more first argument, the run's directory. If that
has a file with the name of a step, the process removes it after the step, and kills itself. If it
has the file ``stall``, the next upload renames it to ``stalled``, and waits until that is removed.
"""

import asyncio
import sys
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path

from woodpecker.__main__ import main
from woodpecker.log.objects import LogObjects
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.node.archive.joining import Join
from woodpecker.streaming.node.archive.store import ArchiveStore

STEPS = "indexes", "first_part", "last_part", "upload", "read_back", "record", "deletion"
PURGE = "purge"  # in the middle of rewriting a slice without its trimmed head
STALL, STALLED = "stall", "stalled"


def _watch(directory):
    from tests.faults.split_steps import kill_this_member

    put_stream, delete, replace = LogObjects.put_stream, LogObjects.delete, ArchiveStore.replace
    write, streamed, replaced, kind = Join.write, set(), set(), ContextVar("kind", default="")

    def after(step):
        with suppress(FileNotFoundError):
            (directory / step).unlink()
            kill_this_member()

    async def watched(parts):
        async for part in parts:
            yield part
            after("first_part")
            with suppress(FileNotFoundError):
                stalled = (directory / STALL).rename(directory / STALLED)
                while stalled.exists():
                    await asyncio.sleep(0.1)
        after("last_part")

    async def purged(parts):
        async for part in parts:
            yield part
            after(PURGE)

    async def writing(join, parts, sources, head=()):
        kind.set(PURGE if head else "join" if len(parts) > 1 else "")
        await write(join, parts, sources, head)

    async def uploading(objects, name, parts, **options):
        if kind.get() != "join":
            await put_stream(objects, name, purged(parts) if kind.get() else parts, **options)
            return
        after("indexes")
        await put_stream(objects, name, watched(parts), **options)
        after("upload")
        streamed.add(_token_of(name))

    def recording(store, changes, new, policies):
        if not any(one.token in streamed for one in new):
            return replace(store, changes, new, policies)
        after("read_back")
        if admitted := replace(store, changes, new, policies):
            replaced.update(token for one in admitted for token, _ in one.old)
            store._sequencer.after_all(lambda _: after("record"))
        return admitted

    async def deleting(objects, *names):
        parts = [name for name in names if _token_of(name) in replaced]
        if parts and (directory / "deletion").exists():
            await delete(objects, parts[0])
            after("deletion")
        await delete(objects, *names)

    Join.write = writing
    LogObjects.put_stream, LogObjects.delete, ArchiveStore.replace = uploading, deleting, recording


def _token_of(name):
    return (archive.parse_name(name) or (0, 0))[1]


if __name__ == "__main__":
    _watch(Path(sys.argv.pop(1)))
    main()
