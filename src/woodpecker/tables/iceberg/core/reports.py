"""What a sink tells the service, so that it can be watched without access to the catalog.

A report is the holder's name of the sink's subscription in partition 0. That text is a stored format.
"""

import re
from typing import Literal, cast

from msgspec import Struct

RECENT_ROWS = 100
# Fewer misfits than this, or a smaller rise of their share, may be chance.
LEAST_MISFITS = 5
LEAST_RISE = 0.01
MOST_SHARE = 0.5
MISSED_HEARTBEATS = 3
MAX_AGE_S = 900.0
REASON_CHARS = 300

# A sink is done when it has copied all that it was to copy with ``once``.
State = Literal["running", "done", "stopped"]

_REPORT = re.compile(
    r"sink (running|done|stopped) at (\d{1,18})\+(\d{1,9}), misfits (\d{1,18})/(\d{1,18}), "
    r"recent (0\.\d{1,9}|1\.0{1,9})/(\d{1,18})(?:: (.*))?",
    re.ASCII | re.DOTALL,
)


class Tally(Struct, frozen=True, array_like=True):
    """Counts the rows of a table, and those that have an error. This is a stored format.

    Attributes:
        recent_rows: those of the last commit, or about the last hundred if it had fewer.
        recent_share: the share of misfits among them.
    """

    rows: int = 0
    misfits: int = 0
    recent_rows: int = 0
    recent_share: float = 0.0

    def after(self, rows: int, misfits: int) -> Tally:
        """Count a commit."""
        if not rows:
            return self
        recent = max(rows, min(RECENT_ROWS, self.rows + rows))
        share = (misfits + self.recent_share * (recent - rows)) / recent
        return Tally(self.rows + rows, self.misfits + misfits, recent, round(share, 6))

    @property
    def earlier_share(self) -> float:
        """The share of misfits before the recent rows."""
        rows = self.rows - self.recent_rows
        misfits = self.misfits - self.recent_share * self.recent_rows
        return max(0.0, misfits / rows) if rows > 0 else 0.0

    @property
    def is_rising(self) -> bool:
        """Whether the recent share is more than twice the earlier one, or most rows are misfits."""
        limit = min(2 * self.earlier_share + LEAST_RISE, MOST_SHARE)
        is_enough = round(self.recent_share * self.recent_rows) >= LEAST_MISFITS
        return is_enough and self.recent_share > limit


class Report(Struct, frozen=True, kw_only=True):
    """The last word of a sink.

    Attributes:
        at_s: when it was written, in seconds since 1970.
        every_s: how often a running sink renews it.
        reason: why the sink has stopped.
    """

    state: State
    at_s: int
    every_s: int
    tally: Tally
    reason: str = ""

    def stop_reason(self, now_s: float, max_age_s: float = MAX_AGE_S) -> str | None:
        """Return why the sink counts as stopped, or None if it runs or has done its work."""
        silent_s = now_s - self.at_s
        if self.state == "running" and silent_s > max(max_age_s, MISSED_HEARTBEATS * self.every_s):
            return f"it has sent no heartbeat for {silent_s:,.0f} s"
        return self.reason if self.state == "stopped" else None


def encode(report: Report) -> str:
    """Return the name of the holder."""
    tally = report.tally
    text = (
        f"sink {report.state} at {report.at_s}+{report.every_s}, misfits "
        f"{tally.misfits}/{tally.rows}, recent {tally.recent_share:.6f}/{tally.recent_rows}"
    )
    reason = "".join(char if char.isprintable() else " " for char in report.reason[:REASON_CHARS])
    return f"{text}: {reason}" if reason else text


def decode(holder: str) -> Report | None:
    """Return None if the holder is no report, as with a sink of version 0.2.0."""
    if (found := _REPORT.fullmatch(holder)) is None:
        return None
    state, at_s, every_s, misfits, rows, share, recent_rows, reason = found.groups("")
    return Report(
        state=cast("State", state),
        at_s=int(at_s),
        every_s=int(every_s),
        tally=Tally(int(rows), int(misfits), int(recent_rows), float(share)),
        reason=reason,
    )
