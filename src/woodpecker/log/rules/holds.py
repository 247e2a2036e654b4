"""Holds: while a backup or export copies a log, nothing that the copy needs is trimmed or deleted.

[L33] A backup places its hold first and then looks at what the log has. A process that deletes an
object first removes the references to it, and then checks for a hold. So either the backup never
relies on the object, or the object stays.

A hold expires by the wall clock, so that a killed backup does not keep a log from shrinking. A
wrong clock can therefore make a backup fail its final check, but never pass it.
"""

from collections.abc import Mapping

CURSOR = "woodpecker.hold"  # the one cursor of a log that all holders share
LASTS_MS = 10 * 60_000
RENEW_MS = 60_000

Holders = Mapping[str, int]
"""When each holder's hold expires, in milliseconds since 1970, by the holder's token."""


def active(holders: Holders, now_ms: int) -> dict[str, int]:
    """The holds that are in force. One that ends too far in the future was placed by a wrong clock."""
    return {
        token: until_ms
        for token, until_ms in holders.items()
        if now_ms < until_ms <= now_ms + 2 * LASTS_MS
    }


def renewed(holders: Holders, token: str, now_ms: int) -> dict[str, int]:
    """The holders after one of them has placed or renewed its hold."""
    return {**active(holders, now_ms), token: now_ms + LASTS_MS}


def released(holders: Holders, token: str, now_ms: int) -> dict[str, int]:
    """The holders after one of them has finished."""
    return {
        other: until_ms for other, until_ms in active(holders, now_ms).items() if other != token
    }
