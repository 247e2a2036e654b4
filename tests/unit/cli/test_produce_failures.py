"""When `produce` fails, its error says exactly what is stored, so that a user can go on from there."""

import re

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.cli.channel.sender import ProduceOptions, send_input
from woodpecker.cli.common.formats import MessageFormat
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.channel import Channel
from woodpecker.testing.virtual import on_virtual_time

ROWS = [b'{"id":"k%d"}' % number for number in range(40)]


class Chunks:
    """An input that gives one line with each read, as a slow pipe does."""

    def __init__(self, lines):
        self._lines = iter(lines)

    async def read(self):
        return next((line + b"\n" for line in self._lines), b"")

    def close(self):
        pass


async def failing(monkeypatch, bad, **options):
    """Returns the error for a bad line among the rows, and the payloads that are stored."""
    lines = [*ROWS[:30], bad, *ROWS[30:]]
    monkeypatch.setattr("woodpecker.cli.channel.sender.Feed", lambda *_: Chunks(lines))
    request = ProduceOptions(
        name="c", source="-", form=MessageFormat.LINES, key_from="id", key=None, type=None,
        transaction=False, producer=None,
    )  # fmt: skip
    async with a_service() as service:
        channel = await service.native.create_channel("c", partitions=3, **options)
        with pytest.raises(InvalidRequest) as raised:
            await send_input(service.native, request)
        stored = {message.payload async for message in channel.consume(end="tail")}
    return str(raised.value), stored


@on_virtual_time
async def test_the_count_includes_the_messages_in_flight_at_a_bad_line(monkeypatch):
    said, stored = await failing(monkeypatch, b"oops")
    assert re.match(r"line 31 is not JSON.*\(sent so far: 30 messages\)", said)
    assert stored == set(ROWS[:30])


@pytest.mark.parametrize("bad", [b'{"id":null}', b'{"id":""}'])
@on_virtual_time
async def test_it_stops_before_a_message_that_a_compacted_channel_would_refuse(monkeypatch, bad):
    said, stored = await failing(monkeypatch, bad, compact=True)
    assert "message 31 of the input has no key" in said
    assert "(sent so far: 30 messages)" in said
    assert stored == set(ROWS[:30])


@on_virtual_time
async def test_it_counts_what_was_stored_behind_a_refused_message(monkeypatch):
    # As if compaction had been turned on after the channel was opened.
    monkeypatch.setattr(Channel, "compaction", None)
    said, stored = await failing(monkeypatch, b'{"id":null}', compact=True)
    assert "sent so far: 30 messages; 10 of the next 11 are stored too" in said
    assert stored == set(ROWS)
