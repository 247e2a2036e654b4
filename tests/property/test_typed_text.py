"""Parsers of what people type and bring: any text has a value or one clear refusal; what is printed is read again."""

import json
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from woodpecker.app.positions import end_of, start_of
from woodpecker.app.times import moment_of
from woodpecker.base.security.credentials import parse_address
from woodpecker.base.text import setting_of, visible
from woodpecker.cli.channel.records import line_of, message_from_json
from woodpecker.cli.common.commands import arguments_last
from woodpecker.cli.common.entry_records import as_object, entry_from_json
from woodpecker.cli.common.templates import templated, time_bytes
from woodpecker.cli.log import positions
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.server import parse_listener
from woodpecker.log.entry import NO_TIME, Entry
from woodpecker.log.storage.url import parse_store_url
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.values import Position

quick = settings(max_examples=150)
# What the parsers look for, so that drawn texts come near to what they take.
pieces = st.sampled_from(
    ["-", "1", "09", "9" * 19, ".", ":", "T", "Z", "+01:00", "2026-12-18", "10:00", "h", "m", "ms", "w", "tick:", "@",
     "=", "[", "]", "//", "s3", "file", "?", "%", "\\", "%o", "earliest", "cursor:", "\0", "٣", " ", '"', "'"]
)  # fmt: skip
texts = st.lists(pieces | st.text(max_size=3), max_size=6).map("".join)
PARSERS = (
    moment_of, start_of, end_of, positions.end_of, parse_listener, parse_store_url, setting_of,
    visible, lambda text: parse_address(text, "x"), lambda text: templated(text, {"o": bytes}),
)  # fmt: skip


@pytest.mark.deep
@quick
@given(texts)
@example("9999-12-31T23:59:59-23:00")
@example("0001-01-01")
def test_any_text_has_a_value_or_is_refused(text: str) -> None:
    for parse in PARSERS:
        with suppress(InvalidRequest):  # and nothing else
            parse(text)


@quick
@given(st.datetimes(datetime(1971, 1, 1), datetime(9998, 1, 1), timezones=st.just(UTC)))  # noqa: DTZ001
def test_a_time_that_is_printed_is_read_again(moment: datetime) -> None:
    assert moment_of(moment.isoformat()) == moment
    milliseconds = moment.replace(microsecond=moment.microsecond // 1000 * 1000)
    time_us = round(milliseconds.timestamp()) * 1_000_000
    assert moment_of(time_bytes(time_us).decode()) == datetime.fromtimestamp(time_us / 1e6, UTC)


@quick
@given(st.integers(0, 2**63 - 1))
@example(2**63 - 1)
def test_any_time_can_be_printed(time_us: int) -> None:
    assert time_bytes(time_us)


@quick
@given(st.integers(0, 2**62), st.integers(0, 10**9 - 1))
def test_places_in_a_channel(seq: int, index: int) -> None:
    assert start_of(str(seq)) == seq
    assert start_of(f"{seq}.{index}") == Position(seq, index)


@pytest.mark.deep
@quick
@given(
    st.binary(max_size=20),
    st.lists(st.tuples(st.binary(max_size=5), st.binary(max_size=5)), max_size=3),
    st.none() | st.integers(0, 2**62),
)
def test_an_entry_that_is_printed_is_read_again(payload, headers, timestamp_us) -> None:
    entry = Entry(payload, headers=headers, timestamp_us=timestamp_us)
    assert entry_from_json(json.dumps(as_object(entry)).encode(), 1) == entry
    assert (timestamp_us is None) == (entry.timestamp_us == NO_TIME)


@pytest.mark.deep
@quick
@given(
    st.binary(max_size=20),
    st.none() | st.binary(min_size=1, max_size=5),
    st.dictionaries(
        st.binary(max_size=5).filter(lambda name: name[:1] != b"\0"), st.binary(max_size=5)
    ),
)
def test_a_message_that_is_printed_is_read_again(payload, key, properties) -> None:
    message = Message(payload, key=key, properties=properties)
    message.is_ephemeral = True  # as one that was received; such have no position
    found = message_from_json(line_of(message), 1)
    assert (found.payload, found.key, found.pairs) == (payload, key, message.pairs)


words = st.sampled_from(["x", "-1", "-5m", "--from", "--limit", "3", "-o"])


@quick
@given(st.lists(words, max_size=7))
def test_no_word_of_a_command_is_lost(typed: list[str]) -> None:
    arranged = arguments_last(typed, {"--from", "--limit"})
    assert Counter(arranged) - Counter(["--"]) == Counter(typed)
