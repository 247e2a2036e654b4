"""The data of the cursor that carries a log's holds: a line ``WPHOLD 1``, then one JSON object.

The object maps each holder's token to the time when its hold expires, in milliseconds since 1970.
"""

import msgspec

from woodpecker.log.formats.records import Cursor
from woodpecker.log.rules.holds import CURSOR, Holders

MAGIC = b"WPHOLD 1\n"


def encode_holders(holders: Holders) -> bytes:
    """Encode the holders deterministically."""
    return MAGIC + msgspec.json.encode(holders, order="sorted")


def holders_of(name: str, cursor: Cursor | None) -> Holders | None:
    """The holders that a cursor carries, or None if it is an ordinary cursor or absent."""
    if name != CURSOR or cursor is None or not cursor.data.startswith(MAGIC):
        return None
    try:
        return msgspec.json.decode(cursor.data[len(MAGIC) :], type=dict[str, int])
    except msgspec.DecodeError:
        return None
