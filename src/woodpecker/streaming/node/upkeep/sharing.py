"""Tells the logs of a family what they need of each other. ``core/splits/needs.py`` has the rules.

For a log that was never part of a split, nothing here makes a request.
"""

from woodpecker import Log
from woodpecker.errors import Unavailable
from woodpecker.streaming.core.splits.layout import LayoutRecord, holders_of, log_of, splits_of
from woodpecker.streaming.core.splits.needs import (
    Needs,
    is_needed,
    needs_of,
    shared_bytes,
    trim_limit,
)
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep.reports import load_report, save_report
from woodpecker.streaming.node.upkeep.retention import note_trim

# Unchanged reports are read ever more rarely, but often enough to free space within 15 minutes.
MOST_INTERVALS = 8


class OwnNeeds:
    """Publishes the needs of one leader's log whenever they have shrunk and that is safe [C214]."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._published: Needs | None = None
        # The oldest and the newest that are not safe yet. In a busy log, the newest never is.
        self._waiting: list[Needs] = []

    @property
    def waits_for(self) -> int:
        """The seq that must be safe before the next report, or 0 if there is nothing to report."""
        return self._waiting[0].seq if self._waiting else 0

    @property
    def released_bytes(self) -> int:
        """Approximately how much the unpublished reports would let other logs free."""
        if not self._waiting:
            return 0
        old, new = self._published, self._waiting[-1]
        if old is None or new.low > old.low:
            # An ancestor cannot trim at all until then, however much it writes.
            return self._leader.settings.free_roll_bytes
        return max(0, sum(old.objects.values()) - sum(new.objects.values()))

    def has_published(self, seq: int) -> bool:
        """Whether the stored report is true of the fold at ``seq``, which was the end of the log."""
        self.notice()
        return not self._waiting or (self._published is not None and self._published.seq >= seq)

    def notice(self) -> None:
        """Remember the present needs if they have changed."""
        fold = self._leader.sequencer.fold
        if not fold.parent and not fold.ceded:
            return
        last = self._waiting[-1] if self._waiting else self._published
        needs = needs_of(fold, self._leader.lineage.first_seq)
        if last is None or (last.low, last.objects) != (needs.low, needs.objects):
            self._waiting = [*self._waiting[:1], needs]

    async def check_stored(self, layout: LayoutRecord) -> None:
        """Read the stored report, so that it is written again only if it is outdated or damaged."""
        leader = self._leader
        stored = await load_report(leader.log)
        if stored is None or any(
            stored.seq <= split.seq for split in splits_of(layout, leader.name)
        ):
            self._published = None
        else:
            self._published = stored
            await self._stop_reading_below(stored.low)

    async def publish(self, safe: int) -> None:
        """Write the newest report that is safe, if any. Raises: Unavailable, OutcomeUnknown."""
        leader = self._leader
        if ready := [needs for needs in self._waiting if needs.seq <= safe]:
            if self._published is None and leader.sequencer.fold.ceded:
                # The report leaves out what a new child needs, so its split must not get lost [C450].
                await leader.context.stamps.stamp()
            await self._stop_reading_below(ready[-1].low)
            await save_report(leader.log, ready[-1], leader.runtime.token())
            self._published, self._waiting = ready[-1], self._waiting[len(ready) :]

    async def _stop_reading_below(self, low: int) -> None:
        """Treat what a report gives up as trimmed, because an ancestor does not announce its trims."""
        if low > self._leader.earliest:
            await note_trim(self._leader, low)


class FamilyNeeds:
    """What one leader has read of the other logs' needs. They only shrink, so it stays true.

    Attributes:
        trim_limit: the lowest seq of the leader's log that a descendant may need, or None.
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._has_children = bool(leader.sequencer.fold.ceded)
        self.trim_limit: int | None = 0 if self._has_children else None
        self._layout: LayoutRecord | None = None
        self._reports: dict[str, Needs] = {}
        self._logs: dict[str, Log] = {}
        self._read_ms = float("-inf")
        self._interval_ms = 0

    def is_needed(self, token: int, leader_tick: int) -> bool:
        """Return whether a descendant may need an object of the leader's archive [C215]."""
        if self._layout is None:
            return self._has_children
        return is_needed(self._layout, self._leader.name, self._reports, token, leader_tick)

    def is_due(self, *, keeps_objects: bool) -> bool:
        """Return whether to read the reports again, given whether objects are kept for others."""
        is_time = self._leader.runtime.monotonic_ms() >= self._read_ms + self._interval_ms
        return is_time and (keeps_objects or self.trim_limit is not None)

    def expect_change(self) -> None:
        """Read the reports again soon. The partitions of a topic expire at about the same time."""
        self._interval_ms = self._leader.settings.free_interval_ms

    async def read(self, *, whole_family: bool = False, needs_all: bool = False) -> LayoutRecord:
        """Read the descendants' reports, and then return the layout [C215].

        Raises: Unavailable, with ``needs_all`` also if a report cannot be read now.
        """
        leader, records = self._leader, self._leader.context.records
        holders = holders_of((not needs_all and self._layout) or await load_layout(records))
        reports = dict(self._reports)
        for name in (holders.family if whole_family else holders.descendants)(leader.name):
            if name != leader.name and (report := await load_report(await self._log_of(name))):
                reports[name] = report
            elif needs_all and name != leader.name:
                raise Unavailable(f"log {name} has no readable report of its needs")
        layout = await load_layout(records)
        has_changed = (layout, reports) != (self._layout, self._reports)
        if has_changed:
            # An old layout would lack descendants, and so their needs [C456].
            await leader.context.stamps.check()
        self._layout, self._reports = layout, reports
        self.trim_limit = trim_limit(layout, leader.name, reports)
        self._read_ms = leader.runtime.monotonic_ms()
        # Objects can be needed forever, whereas the log is needed only until it is archived.
        if has_changed or self.trim_limit is not None:
            self.expect_change()
        else:
            longest_ms = MOST_INTERVALS * leader.settings.free_interval_ms
            self._interval_ms = min(2 * self._interval_ms, longest_ms)
        return layout

    async def update_shared_bytes(self, *, needs_all: bool = False) -> LayoutRecord:
        """Record which slices of other logs have died [C216], and return the layout.

        Raises: Refused, Unavailable.
        """
        leader, fold = self._leader, self._leader.sequencer.fold
        shares = any(obj.others_bytes for obj in fold.archive_objects.values())
        layout = await self.read(whole_family=shares, needs_all=needs_all)
        leader.write_records(shared_bytes(fold, layout, leader.name, self._reports))
        return layout

    async def _log_of(self, pchannel: str) -> Log:
        if pchannel not in self._logs:
            self._logs[pchannel] = await self._leader.context.client.open_log(log_of(pchannel))
        return self._logs[pchannel]
