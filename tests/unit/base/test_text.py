"""Text as it is saved: each encoding, mark and line end gives the same value."""

import codecs

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from woodpecker.base.text import (
    Utf8,
    decode_secret,
    decode_text,
    lines_of_text,
    setting_of,
    visible,
)
from woodpecker.errors import InvalidRequest

ENCODINGS = {
    "utf-8": lambda text: text.encode(),
    "utf-8 with mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "utf-16": lambda text: codecs.BOM_UTF16_LE + text.encode("utf-16-le"),
    "utf-16 big": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "utf-16 without mark": lambda text: text.encode("utf-16-le"),
    "utf-16 big without mark": lambda text: text.encode("utf-16-be"),
}
ENDS = {"unix": "\n", "windows": "\r\n"}


@pytest.mark.parametrize("end", ENDS.values(), ids=ENDS)
@pytest.mark.parametrize("encode", ENCODINGS.values(), ids=ENCODINGS)
def test_names_are_read_from_any_of_them(encode, end) -> None:
    text = f"a{end}{end} grün {end}c"
    assert lines_of_text(decode_text(encode(text), "x")) == ["a", "grün", "c"]


@pytest.mark.deep
@pytest.mark.parametrize("encode", ENCODINGS.values(), ids=ENCODINGS)
@settings(max_examples=40)
@given(text=st.text(max_size=40), sizes=st.lists(st.integers(1, 9), min_size=1, max_size=8))
def test_pieces_of_any_size_give_the_same_bytes(encode, text: str, sizes: list[int]) -> None:
    # Without a mark, the first character must be ASCII, and a NUL after it would mean UTF-16.
    text = "{ " + text
    data, utf8, found = encode(text), Utf8(), b""
    while data:
        size = sizes[len(found) % len(sizes)]
        found += utf8.take(data[:size])
        data = data[size:]
    assert (found + utf8.take(b"")).decode() == text


def test_a_code_page_is_refused_with_its_place() -> None:
    with pytest.raises(InvalidRequest, match=r"names.txt .* line 2 has the byte 0xfc; save it as"):
        decode_text("a\ngrün".encode("latin-1"), "names.txt")


@pytest.mark.parametrize("encode", list(ENCODINGS.values())[:4], ids=list(ENCODINGS)[:4])
def test_a_secret_is_the_same_from_any_editor(encode) -> None:
    assert decode_secret(encode("geheim-ß\r\n")) == "geheim-ß".encode()


def test_a_secret_of_random_bytes_stays_as_it_is() -> None:
    secret = codecs.BOM_UTF16_LE + bytes(range(128, 158))
    assert decode_secret(secret) == secret


@pytest.mark.parametrize(
    "value", ["s3://b/p", "s3://b/p\r", '"s3://b/p"', "'s3://b/p'\r", ' "s3://b/p" ']
)
def test_a_variable_out_of_a_file(value: str) -> None:
    assert setting_of(value) == "s3://b/p"


def test_quotes_that_do_not_match_stay() -> None:
    assert [setting_of(text) for text in ('"a', "a'", '"', '""', "'a\"")] == [
        '"a', "a'", '"', "", "'a\"",
    ]  # fmt: skip


def test_what_would_steer_a_terminal_is_shown() -> None:
    assert visible("plain ü\t\n") == "plain ü\t\n"
    assert visible("\x1b]0;owned\x07\r") == "\\x1b]0;owned\\x07\\r"
