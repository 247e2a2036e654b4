"""How much of a pchannel's log may go.

[C23] A trim passes neither the *older* of the two checkpoints, nor a cursor within its hold, nor an open transaction. (The newer
checkpoint may turn out unreadable.)
"""

from collections.abc import Iterable

from woodpecker.streaming.core.archive.rules import log_low
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.tables.channels import Vchannel


def kept_from(channels: Iterable[Vchannel], *, aged: int, tail: int) -> int:
    """The seq from which on a channel wants its messages; the tail if there is no channel.

    Args:
        aged: the first seq that is young enough for the channel that keeps messages longest.
    """
    wanted = (
        max(channel.seq, channel.trim_before, 0 if channel.retention_age_s is None else aged)
        for channel in channels
    )
    return min(wanted, default=tail)


def start_floor(fold: Fold) -> int:
    """Return the seq below which a log holds no message at or after a channel's start [C120].

    Archived messages count too, because the record of their slices may not be safe yet [C58].
    """
    floors = [
        max(channel.trim_before, 0 if fold.archives.of(vcid).slices else log_low(fold, vcid))
        for vcid, channel in fold.vchannels.items()
    ]
    return min(floors, default=fold.next_seq)


def trim_point(
    checkpoints: CheckpointsRecord, *, cursor_lows: Iterable[int], retention_low: int
) -> int:
    """The seq below which everything may go; 0: nothing.

    The *older* of two checkpoints must still be of use: the newer one may turn out unreadable. All
    arguments are ``low`` of what must stay readable, so no transaction is cut that anybody may still
    see [C23]. (``low`` grows with seq: the least ``low`` is the ``low`` of the least position.)

    Args:
        cursor_lows: of all cursors within their hold, read after the checkpoints were.
        retention_low: ``low`` of the first batch that retention keeps.
    """
    kept = checkpoints.checkpoints[:2]
    if len(kept) < 2:
        return 0
    older = kept[1]
    return min(older.low, older.seq, retention_low, *cursor_lows)
