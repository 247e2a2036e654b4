"""The records through which standbys and writers find each other (``log/rules/standby.py``)."""

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import together
from woodpecker.errors import Conflict, Corrupt
from woodpecker.log.formats import keys, records
from woodpecker.log.metadata.base import MetadataStore, Record
from woodpecker.log.metadata.cas import Swap, Write
from woodpecker.log.rules.standby import BEAT_MS, Heartbeats

# Above this many logs, one listing is cheaper than reading each record.
MOST_READS = 12

Stored = tuple[Heartbeats | None, str | None]
"""A log's record of heartbeats and its version."""


class StandbyRecords:
    """Reads and writes those records. Every method can raise Unavailable or OutcomeUnknown."""

    def __init__(self, store: MetadataStore, runtime: Runtime) -> None:
        self._store = store
        self._runtime = runtime

    async def load(self, log_id: str) -> Stored:
        """Read a log's record."""
        record = await self._store.get(keys.heartbeats(log_id))
        return (None, None) if record is None else (self._decoded(record), record.version)

    async def load_many(self, log_ids: Collection[str]) -> dict[str, Heartbeats | None]:
        """Read the records of several logs."""
        if len(log_ids) <= MOST_READS:
            stored = await together(self.load, list(log_ids))
            return {log_id: loaded[0] for log_id, loaded in zip(log_ids, stored, strict=True)}
        found: dict[str, Heartbeats | None] = dict.fromkeys(log_ids)
        start_after = ""
        while page := await self._store.list(keys.HEARTBEATS, start_after=start_after):
            for record in page:
                if (log_id := record.key.removeprefix(keys.HEARTBEATS)) in found:
                    found[log_id] = self._decoded(record)
            start_after = page[-1].key
        return found

    async def change(
        self,
        log_id: str,
        rule: Callable[[Heartbeats | None], Heartbeats | None],
        seen: Stored | None = None,
    ) -> Stored:
        """Store what ``rule`` makes of a log's record, unless that is None. ``seen`` saves a read."""

        def decide(found: Heartbeats | None) -> Write[Heartbeats | None] | None:
            if (wanted := rule(found)) is None:
                return None
            wanted = replace(wanted, nonce=self._runtime.token())
            return Write(wanted, records.encode_heartbeats(wanted))

        return await Swap(
            store=self._store,
            runtime=self._runtime,
            key=keys.heartbeats(log_id),
            read=lambda: self.load(log_id),
            decide=decide,
            what="the record of heartbeats",
            seen=seen,
            timeout_ms=BEAT_MS,
        ).run()

    async def remove(self, log_id: str) -> None:
        """Remove the record of a deleted log, if the store can remove records."""
        record = await self._store.get(keys.heartbeats(log_id))
        if record is not None:
            with suppress(Conflict):
                await self._store.remove(record.key, expect=record.version)

    async def last_call(self) -> str | None:
        """Return the version of the call record, or None if no standby has ever called."""
        record = await self._store.get(keys.STANDBY_CALL)
        return None if record is None else record.version

    async def call(self) -> None:
        """Change the call record, so that all clients check the records of their writers."""
        version = await self.last_call()
        # After a conflict, somebody else has changed it since that read, which serves as well.
        with suppress(Conflict):
            await self._store.put(keys.STANDBY_CALL, self._runtime.token().encode(), expect=version)

    def _decoded(self, record: Record) -> Heartbeats | None:
        try:
            return records.decode_heartbeats(record.value, where=f"{self._store.url}#{record.key}")
        except Corrupt:
            # It holds nothing that must be kept, so the next write simply replaces it.
            return None
