"""Creates the pchannels of a store, also those of the children of splits. Their number only grows."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.waves import together
from woodpecker.errors import WoodpeckerError
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.codec.records import COUNTERS, PCHANNELS
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.channels.modes import MOST_PINNED, pin_of, pinned_names
from woodpecker.streaming.core.records import Counters, PchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.layout import (
    FIRST_CHILD,
    Split,
    child_record,
    holders_of,
    log_of,
)
from woodpecker.streaming.core.splits.slots import NO_SPLITS, Holders
from woodpecker.streaming.metadata.features import record_chosen
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.store import Stored

MOST_PCHANNELS = 4096
RETRY_LIMIT_MS = 5_000.0
LOAD_PATIENCE_S = 5.0

_log = logging.getLogger("woodpecker.streaming")


class Pchannels:
    """Loads the records of the pchannels, and creates the missing ones with their logs.

    Use it on one event loop.

    Args:
        adopt: is called once for each pchannel that was loaded or created.
        nodes: returns the number of nodes that may be given a pchannel now.
        on_split: is called with the previous ``holders`` when they have changed.

    Attributes:
        fault: why the last attempt to load or create them failed, or None.
        holders: finds the log of each partition. All logs that it names have been adopted.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        adopt: Callable[[Stored[PchannelRecord]], None],
        nodes: Callable[[], int],
        on_split: Callable[[Holders], None],
    ) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._stamps = context.stamps
        self._make_log = context.make_log
        self._first_count = context.settings.new_pchannels
        self._is_fixed = context.settings.pchannels is not None
        self._adopt = adopt
        self._nodes = nodes
        self._workers = context.settings.workers
        self._known: set[str] = set()
        self._shared = 0  # those that are neither dedicated nor pinned
        self._counted = 0  # those that the counter of pchannels covers
        self._chosen = 0
        self._loaded = asyncio.Event()
        self._on_split = on_split
        self._children: dict[str, Split] = {}
        self._has_new_splits = asyncio.Event()
        self.holders = NO_SPLITS
        self.fault: WoodpeckerError | None = None

    @property
    def is_loaded(self) -> bool:
        """Whether all pchannels exist and have been adopted."""
        return self._loaded.is_set()

    async def run(self) -> None:
        """Load or create all pchannels, and then adopt the children of splits until cancelled."""
        await self._keep_trying(self._load)
        self._loaded.set()
        while True:
            await self._has_new_splits.wait()
            await self._keep_trying(partial(self._load_children, {}))
            self._has_new_splits.clear()

    def knows_splits(self, count: int) -> bool:
        """Return whether the first ``count`` splits are adopted. If not, they soon will be."""
        if count <= len(self._children):
            return True
        self._has_new_splits.set()
        return False

    def first_node(self, record: PchannelRecord) -> str:
        """Return the node that a child was made for, or "" if the log has had a leader."""
        split = self._children.get(record.name)
        return split.node if split is not None and split.term == record.term else ""

    async def _keep_trying(self, work: Callable[[], Awaitable[None]]) -> None:
        backoff = Backoff(self._runtime, limit_ms=RETRY_LIMIT_MS)
        while True:
            try:
                await work()
            except WoodpeckerError as error:
                self.fault = error
                if backoff.failures == 0:
                    _log.warning("pchannels cannot be read or made yet: %s", error)
                await backoff.pause()
                continue
            self.fault = None
            return

    async def _load(self) -> None:
        # The layout is read second, so that it has all splits that precede these terms [C208].
        await self._load_children(await self._records.all(PCHANNELS))
        counters = await self._records.change(COUNTERS, self._wanted)
        self._chosen = max(self._chosen, counters.record.chosen)
        await self._make_missing(counters.record.pchannels)

    async def _load_children(self, found: Mapping[str, Stored[PchannelRecord]]) -> None:
        """Give each decided child its record [C206], and adopt them together with ``found``."""
        layout = await load_layout(self._records)
        children = {split.cession.child: split for split in layout.splits}
        missing = sorted(children.keys() - self._known - found.keys())
        holders = holders_of(layout)
        create = partial(self._create_child, holders)
        created = await together(create, [children[name] for name in missing])
        # A child that has had no leader must not get one before its split is stamped [C450].
        terms = {name: child.record.term for name, child in found.items()}
        if created or any(terms.get(name) == split.term for name, split in children.items()):
            await self._stamps.stamp()
        for stored in (*found.values(), *created):
            self._take(stored.record.name, stored)
        if len(children) > len(self._children):
            before, self.holders, self._children = self.holders, holders, children
            self._on_split(before)

    async def _create_child(self, holders: Holders, split: Split) -> Stored[PchannelRecord]:
        new = child_record(holders, split)
        return await self._records.change(PCHANNELS.key(new.name), partial(_made, new))

    def logs_wanted(self, leading: int, *, is_pinned: bool) -> int:
        """Return over how many shared logs new partitions should be spread.

        Args:
            leading: the number of processes that lead a log. A new coordinator knows that before
                it has heard from them.
        """
        processes = max(self._nodes(), self._workers, leading, 1)
        if is_pinned:
            return min(processes, self._first_count) if self._is_fixed else processes
        return max(processes, self._first_count, self._chosen)

    async def load_chosen(self) -> None:
        """Read the chosen number of logs, which an upgrade may have raised. Raises: Unavailable."""
        counters = (await self._records.load(COUNTERS)).record or Counters()
        self._chosen = max(self._chosen, counters.chosen)

    async def choose_more(self, count: int) -> None:
        """Record that the operator wants ``count`` more shared logs. Raises: WoodpeckerError."""
        await record_chosen(self._records, self._shared + count)
        await self.load_chosen()

    async def wait_loaded(self) -> None:
        """Wait until all pchannels are adopted. Raises: Refused (LATER)."""
        try:
            async with asyncio.timeout(LOAD_PATIENCE_S):
                await self._loaded.wait()
        except TimeoutError:
            text = "the pchannels are still being loaded: try again"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=500)) from None

    async def grow(self, least: int) -> bool:
        """Add shared pchannels until there are ``least``, and one for each node.

        This is called before new channels are placed, and not when a node joins. A node that only
        replaces another therefore adds no log. If the operator chose a number, nothing is added.

        Returns: whether any were added.
        Raises: Refused (LATER): the pchannels are not loaded yet. Unavailable, OutcomeUnknown.
        """
        await self.wait_loaded()
        if self._is_fixed:
            return False
        missing = max(least, self._nodes(), self._workers) - self._shared
        target = min(self._counted + missing, MOST_PCHANNELS)
        if target <= self._counted:
            return False

        def more(before: Counters | None) -> Counters:
            counters = self._wanted(before)
            return replace(counters, pchannels=max(counters.pchannels, target))

        await self._records.change(COUNTERS, more)
        await self._make_missing(target)
        _log.info("there are now %d shared pchannels", self._shared)
        return True

    async def add(self, count: int, *, is_own: bool = False) -> None:
        """So many more; ``is_own``: each for one channel alone. Raises: Refused(INVALID): too many; Unavailable, OutcomeUnknown: ask again."""
        target: int | None = None
        chosen = 0 if is_own else self._shared + count

        def more(before: Counters | None) -> Counters:
            nonlocal target
            counters = self._wanted(before)
            target = counters.pchannels + count if target is None else target
            if count < 1 or target > MOST_PCHANNELS:
                text = f"{target} pchannels: 1 to {MOST_PCHANNELS} are allowed, and none is ever removed"
                raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
            return replace(
                counters,
                pchannels=max(counters.pchannels, target),
                chosen=max(counters.chosen, chosen),
            )

        stored = await self._records.change(COUNTERS, more)
        self._chosen = stored.record.chosen
        await self._make_missing(stored.record.pchannels, is_own=is_own)

    async def add_pinned(self, mode: str, count: int, *, is_own: bool = False) -> None:
        """Create ``count`` more pchannels that are pinned to a mode.

        Raises: Refused (INVALID): too many. Unavailable, OutcomeUnknown: ask again.
        """
        names = [name for name in pinned_names(mode) if name not in self._known][:count]
        if len(names) < count:
            text = f"a store can have {MOST_PINNED} logs for mode {mode}, and none is ever removed"
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        for name in names:
            await self._make(name, is_own=is_own)

    async def add_restored(self, new: PchannelRecord) -> None:
        """Adopt the log of a restored channel [C245]. Raises: Refused (LATER), Unavailable."""
        await self.wait_loaded()
        if new.name not in self._known:
            stored = await self._records.change(PCHANNELS.key(new.name), partial(_made, new))
            self._take(new.name, stored)

    def _wanted(self, before: Counters | None) -> Counters:
        before = before or Counters()
        if before.pchannels:
            return before
        # These logs keep their speed even if later members are started without --pchannels.
        chosen = self._first_count if self._is_fixed else 0
        return replace(before, pchannels=self._first_count, chosen=chosen)

    async def _make_missing(self, count: int, *, is_own: bool = False) -> None:
        for name in (f"p{number}" for number in range(count)):
            if name not in self._known:
                await self._make(name, is_own=is_own)

    async def _make(self, name: str, *, is_own: bool) -> None:
        log = log_of(name)
        try:
            log_id = await self._make_log(log)
        except StaleMetadata as error:
            await self._stamps.report(str(error))
            raise
        new = PchannelRecord(name=name, log=log, log_id=log_id, is_own=is_own, mode=pin_of(name))
        self._take(name, await self._records.change(PCHANNELS.key(name), partial(_made, new)))

    def _take(self, name: str, stored: Stored[PchannelRecord]) -> None:
        if name not in self._known:
            self._known.add(name)
            self._shared += not (stored.record.is_own or stored.record.mode)
            self._counted += int(name[1:]) < FIRST_CHILD
            self._adopt(stored)


def _made(new: PchannelRecord, before: PchannelRecord | None) -> PchannelRecord:
    return before or new
