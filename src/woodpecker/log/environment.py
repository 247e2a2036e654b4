"""The state that the drivers of one client share: ports, runtime, observer and notifications.

``app/client.py`` builds it. Nothing here picks an adapter.
"""

import asyncio
from collections.abc import Callable
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.senders import Senders
from woodpecker.log.integrity.option_notes import PendingNotes
from woodpecker.log.integrity.staleness import StalenessGuard
from woodpecker.log.metadata.restores import refuse_unfinished_restore
from woodpecker.log.stores import Stores
from woodpecker.log.upkeep.disks import Disks, LocalDisks
from woodpecker.log.upkeep.written_index import WrittenIndexes
from woodpecker.log.write.heartbeats import CallListener
from woodpecker.observability.base import Observer
from woodpecker.observability.levels import Levels


class Hub:
    """Wakes this process's readers and workers when a log's manifest or tail moves."""

    def __init__(self) -> None:
        self._events: dict[str, asyncio.Event] = {}
        self.dirty: set[str] = set()  # names of logs with something to seal, trim or collect
        self.unswept: set[str] = set()  # those among them that are also searched for leftovers
        self.has_work = asyncio.Event()
        self.readers: dict[str, int] = {}  # the number of open readers, by log id

    def moved(self, log_id: str) -> None:
        """Signal that the log's manifest has changed."""
        event = self._events.pop(log_id, None)
        if event is not None:
            event.set()

    def changed(self, log_id: str) -> asyncio.Event:
        """Return the event that the next ``moved`` sets. All waiters share it."""
        return self._events.setdefault(log_id, asyncio.Event())

    def count_reader(self, log_id: str, change: int) -> None:
        """Count a reader of the log that starts (+1) or ends (-1)."""
        count = self.readers.pop(log_id, 0) + change
        if count:
            self.readers[log_id] = count

    def work(self, name: str) -> None:
        """Tell the background worker that the log ``name`` needs work."""
        self.dirty.add(name)
        self.has_work.set()


@dataclass(slots=True, kw_only=True)
class Environment(Stores):
    """Shared by a client and all its handles."""

    observer: Observer
    read_only: bool = False
    # Whether long-lived objects get a class of their own in a storage of ``Manifest.storages``.
    has_storage_class: Callable[[str], bool] = lambda _: False
    # What tells its bucket from those of the same name on other servers.
    server_of_bucket: Callable[[], str] = lambda: ""
    default_sealing: str = "auto"  # "rewrite" while older versions may be using the store [L36]
    is_closed: bool = False
    is_known_whole: bool = False
    hub: Hub = field(default_factory=Hub)
    written: WrittenIndexes = field(default_factory=WrittenIndexes)
    disks: Disks = field(init=False)
    levels: Levels = field(init=False)
    senders: Senders = field(init=False)
    standby_calls: CallListener = field(init=False)
    pending_notes: PendingNotes = field(init=False)
    staleness: StalenessGuard = field(init=False)

    def __post_init__(self) -> None:
        self.disks = LocalDisks(self.adapters)
        self.levels = Levels(self.observer)
        self.pending_notes = PendingNotes(self, self.observer, self.levels)
        self.staleness = self.catalog.guard = StalenessGuard(self, self.pending_notes)
        self.senders = Senders(self.runtime)
        self.standby_calls = CallListener(self.catalog, self.runtime)

    async def require_whole(self) -> None:
        """Refuse to write to a store whose restore has not finished [C229]. Raises: InvalidRequest."""
        if not self.is_known_whole:
            await refuse_unfinished_restore(self.catalog.store)
            self.is_known_whole = True
