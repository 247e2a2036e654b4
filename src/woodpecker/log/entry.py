"""The entry type, which users append and readers return."""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, Self

from woodpecker.errors import InvalidRequest
from woodpecker.log.formats.columns import Headers
from woodpecker.log.rules.ids import NO_ENTRY

Text = bytes | str
HeaderInput = Mapping[str, Text] | Mapping[bytes, Text] | Iterable[tuple[Text, Text]]

NO_TIME = -1
MAX_HEADERS_BYTES = 64 << 20  # in one append
HEADER_OVERHEAD_BYTES = 8
_BYTES_LIKE = (bytes, bytearray, memoryview)  # a union would be built anew for each check


class _Fields(NamedTuple):
    payload: bytes
    headers: Headers
    timestamp_us: int
    seq: int


class Entry(_Fields):
    """One entry of a log, as an immutable named tuple.

    Readers return entries. You can also create them for ``LogWriter.append_many``, as in
    ``Entry(b"paid", headers={"id": b"7"})``.

    Attributes:
        payload: Up to 64 MiB of bytes.
        headers: Pairs of bytes, in order. Names may repeat and may be empty.
        timestamp_us: Microseconds since 1970, or -1 in a new entry without a timestamp. Timestamps
            never decrease along a log.
        seq: The entry's position in the log, or -1 if it was not read from a log.
    """

    __slots__ = ()

    def __new__(
        cls,
        payload: bytes | bytearray | memoryview,
        *,
        headers: HeaderInput | None = None,
        timestamp_us: int | None = None,
    ) -> Self:
        """Create an entry to append.

        Args:
            payload: A bytes-like object. It is copied unless it is ``bytes``.
            headers: A mapping or a list of pairs. Strings are encoded as UTF-8.
            timestamp_us: Microseconds since 1970.
        Raises:
            InvalidRequest: The payload or a header has the wrong type, or the timestamp is
                negative.
        """
        if not isinstance(payload, _BYTES_LIKE):
            raise InvalidRequest(f"a payload must be bytes-like, not {type(payload).__name__}")
        if timestamp_us is not None and timestamp_us < 0:
            raise InvalidRequest(f"timestamp_us {timestamp_us} is below 0")
        time_us = NO_TIME if timestamp_us is None else timestamp_us
        return tuple.__new__(cls, (bytes(payload), as_headers(headers), time_us, NO_ENTRY))

    def __reduce__(self) -> tuple[object, ...]:
        # By default, pickle would pass all four fields to the constructor, which takes no seq.
        return self._make, (tuple(self),)


def as_headers(headers: HeaderInput | None) -> Headers:
    """Headers as an ordered tuple of (bytes, bytes).

    Raises:
        InvalidRequest: not a mapping or pairs, or a name or value that is neither bytes nor str.
    """
    if not headers:
        return ()
    try:
        pairs: Iterable[tuple[Text, Text]]
        # A dict is recognized much sooner than a Mapping.
        if isinstance(headers, (dict, Mapping)):
            pairs = headers.items()
        elif isinstance(headers, (list, tuple)):
            pairs = map(_checked_pair, headers)
        else:
            pairs = _within_limit(headers)
        return tuple([(_as_bytes(name), _as_bytes(value)) for name, value in pairs])
    except (TypeError, ValueError) as error:
        raise InvalidRequest(
            f"headers must be a mapping or pairs of bytes or str: {error}"
        ) from None


def _within_limit(pairs: Iterable[tuple[Text, Text]]) -> Iterator[tuple[bytes, bytes]]:
    size = 0
    for pair in pairs:
        name, value = map(_as_bytes, _checked_pair(pair))
        size += len(name) + len(value) + HEADER_OVERHEAD_BYTES
        if size > MAX_HEADERS_BYTES:
            raise InvalidRequest("one append has at most 64 MiB of headers; use the payload")
        yield name, value


def _checked_pair(pair: tuple[Text, Text]) -> tuple[Text, Text]:
    # A string of two characters would unpack as a name and a value.
    if isinstance(pair, (str, bytes)):
        raise TypeError(f"{pair!r} is no pair")
    return pair


def _as_bytes(text: object) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, _BYTES_LIKE):
        return bytes(text)
    raise TypeError(f"{text!r} is neither bytes nor str")
