"""A lookup by time skips nothing that is appended while it searches."""

from datetime import UTC, datetime, timedelta

import pytest

import woodpecker as wp
from woodpecker.log.read.reader_start import resolve_start
from woodpecker.log.rules.reading import AtTime
from woodpecker.log.segments.file.reader import FileSource
from woodpecker.log.segments.object.reader import ObjectSource


@pytest.mark.parametrize(("mode", "source"), [("file", FileSource), ("object", ObjectSource)])
async def test_an_entry_appended_during_the_search_is_read(tmp_path, monkeypatch, mode, source):
    start = datetime.now(UTC) + timedelta(minutes=10)
    later_us = int(start.timestamp() * 1e6) + 1
    late = [wp.Entry(b"first", timestamp_us=later_us)]
    visible_end = source.visible_end

    async def append_first(self):
        if late:
            await writer.append_many([late.pop()])
            await writer.append_many([wp.Entry(b"second", timestamp_us=later_us)])
        return await visible_end(self)

    async with wp.connect(tmp_path / "store") as client:
        log = await client.create_log("orders", mode=mode)
        async with log.open_writer() as writer:
            await writer.append(b"old")
            monkeypatch.setattr(source, "visible_end", append_first)
            assert (
                await resolve_start(
                    client.environment, log.name, log.log_id, AtTime(timestamp_us=later_us - 1)
                )
                == 1
            )
