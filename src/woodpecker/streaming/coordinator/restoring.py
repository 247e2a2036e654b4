"""Creates the records of a topic whose log a restore has written.

``core/backup/adoption.py`` has the rules.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

from woodpecker.base.runtime.waves import in_pool, in_waves
from woodpecker.streaming.codec.records import RESTORED_LOGS
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.coordinator.placing import Placing
from woodpecker.streaming.core.backup import adoption
from woodpecker.streaming.core.backup.adoption import RestoredLog, Stage, partitions_of
from woodpecker.streaming.core.channels.modes import pin_of
from woodpecker.streaming.core.records import Life, PchannelRecord, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.metadata.store import Seen, StreamRecords
from woodpecker.streaming.requests.backup import AdoptRestore, FinishRestore


class Restores:
    """The steps in which the creation of a restored topic differs. Each is safe to repeat.

    Args:
        finish: carries out the remaining steps of a channel's creation or deletion.
    """

    def __init__(
        self,
        records: StreamRecords,
        catalog: ChannelCatalog,
        pchannels: Pchannels,
        placing: Placing,
        finish: Callable[[str, Seen[VchannelRecord]], Awaitable[object]],
    ) -> None:
        self._records = records
        self._catalog = catalog
        self._pchannels = pchannels
        self._placing = placing
        self._finish = finish
        self._storing = asyncio.Lock()

    async def adopt_all(self, request: AdoptRestore) -> None:
        """Store the records of a log's topics, and adopt it [C246]. Raises: as ``begin``."""
        if not request.topics:
            return
        first, *others = request.topics
        async with self._storing:
            await in_pool(self.begin, others, CHANGED_AT_ONCE)
            topic = (await self.begin(first)).record
            assert topic is not None
            if not await self._adopt(topic):
                raise given_up(first.name)

    async def begin(self, request: FinishRestore) -> Seen[VchannelRecord]:
        """Store the topic's record as CREATING. Raises: Refused: EXISTS, GONE."""
        log = (await self._records.load(RESTORED_LOGS.key(request.pchannel))).record
        if log is None or request.vcid not in log.vcids or log.stage is Stage.ABANDONED:
            raise given_up(request.name)
        new = VchannelRecord(
            name=request.name,
            vcid=request.vcid,
            pchannel=request.pchannel,
            state=Life.CREATING,
            retention_age_s=request.retention_age_s,
            request=request.request,
            attributes=request.attributes,
            partitions=request.partitions,
            own_log=request.own_log,
            covered=request.covered,
            first_partitions=request.first_partitions,
            single_subscriptions=tuple(request.single_subscriptions),
        )
        return await self._store(new, log.term)

    async def adopt(self, topic: VchannelRecord) -> bool:
        """Make the topic's log a pchannel, or return False if the restore has given it up [C245]."""
        # A topic would abandon a log whose other records are still being stored.
        async with self._storing:
            return await self._adopt(topic)

    async def _adopt(self, topic: VchannelRecord) -> bool:

        def decide(found: RestoredLog | None) -> RestoredLog:
            if found is None:
                return RestoredLog(
                    channel="", vcid=0, log_id="", term=0, started_ms=0, stage=Stage.ABANDONED
                )
            return adoption.decided(found, topic.vcid, Stage.ADOPTED)

        name = topic.pchannel
        log = (await self._records.change(RESTORED_LOGS.key(name), decide)).record
        if not adoption.is_at(log, topic.vcid, Stage.ADOPTED):
            return False
        await self._pchannels.add_restored(
            PchannelRecord(
                name=name,
                log=log_of(name),
                log_id=log.log_id,
                term=log.term,
                is_own=topic.own_log,
                mode=pin_of(name),
            )
        )
        return True

    async def add_partitions(self, topic: VchannelRecord) -> None:
        """Store the records of the partitions above 0. Raises: Refused: EXISTS, GONE."""
        term = self._placing.term_of(topic.pchannel)
        await in_waves(
            lambda record: self._store(record, term), partitions_of(topic), CHANGED_AT_ONCE
        )

    async def _store(self, new: VchannelRecord, term: int) -> Seen[VchannelRecord]:
        seen = await self._catalog.load(new.name)
        if seen.record is not None and seen.record.state is Life.DELETING:
            await self._finish(new.name, seen)
        is_written = False

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            nonlocal is_written
            # Under one name, vcids only grow.
            if before is not None and (before.state is not Life.DELETED or before.vcid >= new.vcid):
                return before
            is_written, deletion = True, "" if before is None else before.deletion
            epoch, first = (self._placing.epoch_at(before, candidate) for candidate in (term, 0))
            return replace(new, deletion=deletion, epoch=epoch, first_epoch=first)

        stored = await self._catalog.change(new.name, decide)
        if stored.record.state is Life.DELETED:
            raise given_up(new.name)
        if stored.record.vcid != new.vcid:
            text = f"channel {new.name!r} was created meanwhile: delete it, or use another name"
            raise Refused(Refusal(kind=ErrorCode.EXISTS, message=text))
        self._placing.counts[new.pchannel] += is_written
        return Seen(record=stored.record, version=stored.version)


def given_up(name: str) -> Refused:
    """Return the refusal for a restore that something else has overtaken."""
    text = f"another command has restored or deleted {name!r} meanwhile: run the restore again"
    return Refused(Refusal(kind=ErrorCode.GONE, message=text))
