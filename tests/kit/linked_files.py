"""Finds the linked files of a store in a directory, and makes stores in memory link too."""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from woodpecker.log.formats.sealed import MAGIC
from woodpecker.log.storage.memory import MemoryBucket
from woodpecker.streaming import standalone
from woodpecker.streaming.client.client import StreamingClient

TAIL_BYTES = 4096


def linked_files(store: Path) -> set[Path]:
    """Return the objects of archives that end like a sealed segment, whether or not they are listed."""
    found = set()
    for path in store.glob("**/objects/archive/[0-9]*"):
        with suppress(FileNotFoundError), path.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES))
            if MAGIC in file.read():
                found.add(path)
    return found


def link_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the ``Standalone`` services of new stores in memory link batches of any size."""
    settings = replace(standalone.SETTINGS, archive_link_bytes=1, archive_link_round_bytes=1)
    monkeypatch.setattr(standalone, "SETTINGS", settings)
    monkeypatch.setattr(MemoryBucket.__init__, "__kwdefaults__", {"links": True})


async def add_ballast(client: StreamingClient) -> None:
    """Keep the file of a segment with small messages mostly live, if ``link_in_memory`` is in force."""
    if standalone.SETTINGS.archive_link_bytes == 1:
        async with (await client.create_channel("ballast")).producer() as producer:
            await producer.send(bytes(500_000))
