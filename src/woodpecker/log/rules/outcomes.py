"""Decides whether an entry whose append failed is in the log, is certainly not, or is unknown.

[L29] An entry is reported as ``NotWritten`` only if one of these holds for every block that it was
ever packed into:

- The block was never handed to a store.
- It is past a mark that was seen before a manifest read that still shows the segment OPEN.
- It is past the end of its closed segment.

Any other failed append has an unknown outcome. A writer's entries are in the log if their seqs are
below the end E of the closed segment that it wrote them to. While that segment is OPEN, or once it
is gone from the manifest, nothing is known.
"""

from enum import StrEnum

from woodpecker.log.rules.manifest import Segment


class Known(StrEnum):
    """Verdict about one entry."""

    WRITTEN = "written"
    NOT_WRITTEN = "not_written"
    UNKNOWN = "unknown"


def judge(segment: Segment | None, *, token: str, seq: int) -> Known:
    """Verdict about ``seq`` packed into the segment that ``token`` opened.

    Args:
        segment: as the manifest shows it now, None if it is not there.
    """
    if segment is None or segment.token != token or segment.end is None:
        return Known.UNKNOWN
    return Known.WRITTEN if seq < segment.end.seq else Known.NOT_WRITTEN
