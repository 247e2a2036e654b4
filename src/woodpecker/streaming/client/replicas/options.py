"""The arguments of ``Channel.replica``, and which of them make sense together."""

import os
from collections.abc import Collection
from datetime import datetime, timedelta
from reprlib import repr as brief
from types import EllipsisType

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.log.handle import Log
from woodpecker.log.replicas.part_store import Run, run_here
from woodpecker.log.replicas.replica_base import StateFunctions, check_counts
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.reading import absolute
from woodpecker.streaming.client.messages import Tick
from woodpecker.streaming.client.read.bounds import SKEW_US, parse_stop
from woodpecker.streaming.core import bookmarks
from woodpecker.streaming.core.bookmarks import Bookmark, read_bookmark
from woodpecker.streaming.core.replicas.records import KeepOptions

SNAPSHOT_EVERY_S = 3_600.0
MOST_SECONDS = 10**9

Until = str | datetime | timedelta | Tick


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaOptions:
    """The arguments of ``Channel.replica`` other than its functions. ``run`` is for ``snapshots``."""

    name: str | None
    snapshots: Log | None
    folder: str | os.PathLike[str] | None
    resume: str | EllipsisType | None  # ``...`` if it was left out
    until: Until | None
    seed: str | None
    snapshot_every: int | None
    snapshot_every_s: float | None
    keep_snapshots: int | None
    keep_history_s: int | None
    trim: bool
    skip_barriers: Collection[int]
    accept_growth: bool
    run: Run = run_here

    @property
    def keep(self) -> KeepOptions:
        """What the service is to keep."""
        return KeepOptions(
            snapshots=self.keep_snapshots, history_s=self.keep_history_s, trims=self.trim
        )

    @property
    def for_saving(self) -> list[str]:
        """The names of the given arguments that only a replica which saves can apply."""
        given = {
            "snapshot_every": self.snapshot_every is not None,
            "snapshot_every_s": self.snapshot_every_s not in (None, SNAPSHOT_EVERY_S),
            "keep_history_s": self.keep_history_s is not None,
            "trim": self.trim,
        }
        return [name for name, is_given in given.items() if is_given]

    def check(self, functions: StateFunctions) -> None:
        """Raise InvalidRequest if an argument is invalid, or would have no effect."""
        self._check_values()
        if functions.load is None and functions.restore is None:
            for name in ("snapshots", "folder", "seed"):
                if getattr(self, name) is not None:
                    raise InvalidRequest(f"{name}= is for snapshots, so it needs load= or restore=")
        if self.seed is not None and check_name(self.seed, "replica") == self.name:
            raise InvalidRequest(f"seed={self.seed!r} is the replica's own name: give another's")
        if functions.restore is not None and self.resume is ...:
            raise InvalidRequest(
                "restore= needs resume=, because a state in files survives a restart and would get "
                "its messages twice: give the messages.bookmark that it has stored, or None if it "
                "is empty"
            )
        if self.until is not None:
            given = {
                "save": functions.save,
                "checkpoint": functions.checkpoint,
                "resume": None if self.resume is ... else self.resume,
            }
            names = [name for name, value in given.items() if value is not None]
            for name in names + self.for_saving:
                raise InvalidRequest(
                    f"until= builds a state of the past from nothing, and never saves it: leave "
                    f"out {name}="
                )

    def _check_values(self) -> None:
        keep = 1 if self.keep_snapshots is None else self.keep_snapshots
        check_counts(self.snapshot_every, keep, "messages")
        if self.snapshots is not None and not isinstance(self.snapshots, Log):
            raise InvalidRequest(
                f"snapshots={self.snapshots!r}: give a log, as create_log of woodpecker.connect "
                "returns it, or leave it out to keep the snapshots with the channel"
            )
        for name in ("trim", "accept_growth"):
            if type(getattr(self, name)) is not bool:
                raise InvalidRequest(f"{name}={brief(getattr(self, name))}: use True or False")
        every_s, history_s = self.snapshot_every_s, self.keep_history_s
        if every_s is not None and not (
            type(every_s) in (int, float) and 0 < every_s <= MOST_SECONDS
        ):
            raise InvalidRequest(
                f"snapshot_every_s={brief(every_s)}: give seconds above 0 and up to "
                f"{MOST_SECONDS:,}, or None"
            )
        if history_s is not None and not (
            type(history_s) is int and 0 <= history_s <= MOST_SECONDS
        ):
            raise InvalidRequest(
                f"keep_history_s={brief(history_s)}: give whole seconds from 0 to "
                f"{MOST_SECONDS:,}, or None"
            )
        ids = self.skip_barriers
        is_list = isinstance(ids, list | tuple | set | frozenset)
        if not is_list or any(type(broadcast_id) is not int for broadcast_id in ids):
            raise InvalidRequest(
                f"skip_barriers={ids!r}: give a list of the ids that an error named"
            )


def parse_resume(options: ReplicaOptions, functions: StateFunctions) -> Bookmark | None:
    """Return what the bookmark of ``resume=`` holds, if there is one. Raises: InvalidRequest."""
    if options.resume is None or options.resume is ...:
        return None
    try:
        found = read_bookmark(options.resume)
    except InvalidRequest as error:
        raise InvalidRequest(f"resume={error}, or None if your state is empty") from None
    # Without snapshots, a name is only a label for operators.
    has_snapshots = functions.load is not None or functions.restore is not None
    if has_snapshots and found.replica not in ("", options.name, options.seed):
        raise InvalidRequest(
            f"resume= is a bookmark of the replica {found.replica!r}, whose state must not be "
            f"mixed with the snapshots of {options.name!r}. Use that name, or empty your state and "
            f"pass resume=None. If both are the same kind of state, pass seed={found.replica!r}"
        )
    return found


def parse_until(until: Until, now_us: int) -> Bookmark | int:
    """Return a bookmark, or the first tick that the state must lack. Raises: InvalidRequest."""
    if isinstance(until, str) and bookmarks.PREFIX in until:
        return read_bookmark(until)
    moment = absolute(until, now_us)
    if not isinstance(moment, datetime | Tick):
        raise InvalidRequest(
            f"until={brief(until)}: give a bookmark, a datetime, a duration such as '10m', or a Tick"
        )
    if (tick := parse_stop(moment).value) > now_us + SKEW_US:
        raise InvalidRequest(f"until={until!r} is in the future: leave it out to keep following")
    return max(tick, 1)
