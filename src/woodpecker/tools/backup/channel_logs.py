"""Restores topics of a backup into a running service, in as few new logs as they can share.

Their messages go straight into the new log, and never pass through a member. The service then adopts
that log, so its topics appear whole or not at all [C245] [C246].
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import aclosing
from itertools import accumulate

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import AlreadyExists, Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.handle import Log
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment as Service
from woodpecker.streaming.core.archive.merging import slice_bytes_of
from woodpecker.streaming.core.backup import extracting as rules
from woodpecker.streaming.core.backup.adoption import RestoredLog
from woodpecker.streaming.core.backup.expiry import AgeLimits
from woodpecker.streaming.core.backup.history import term_after_restore
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.channels.modes import mode_of
from woodpecker.streaming.core.features import OLDEST_SERVED, REOPENED_JOBS, SHARED_RESTORES
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.metadata.features import read_level, require_served_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.checkpoints import put_first_checkpoint
from woodpecker.streaming.node.upkeep.forks import save_fork
from woodpecker.streaming.requests.backup import AdoptRestore, BeginRestore
from woodpecker.tools.backup.broadcast_keys import RestoredKeys
from woodpecker.tools.backup.channels import ChannelRestore, RestoredChannel
from woodpecker.tools.backup.extracting import BackedUpService, copy_entry
from woodpecker.tools.backup.new_log import SETTINGS, ArchiveWriter, new_log
from woodpecker.tools.backup.problems import Losses

# One request has the records of all topics of a log.
MOST_TOPICS, MOST_CHARS = 1_000, 900_000
TOPICS_AT_ONCE = 16

Outcome = RestoredChannel | WoodpeckerError | None
"""None means that an earlier run has restored the topic."""


class ChannelRestores:
    """Restores topics. One that fails does not stop the others.

    Args:
        service: reaches the service of the client's store, as a member does.
        told: receives the new name and the outcome of each topic.
    """

    def __init__(
        self,
        client: Client,
        service: Service,
        backup: BackedUpService,
        ages: AgeLimits,
        told: Callable[[str, Outcome], None],
        *,
        accepts_loss: bool,
    ) -> None:
        self._client = client
        self._env = env = client.environment
        self._records = StreamRecords(env.catalog.store, env.runtime)
        self._service = service
        self._backup = backup
        self._ages = ages
        self._told = told
        self._accepts_loss = accepts_loss

    async def run(self, names: Mapping[str, str]) -> None:
        """Restore the topics, given as a map from each new name to the one in the backup.

        Raises: InvalidRequest, Unavailable: nothing was done.
        """
        await require_served_level(self._records)
        may_share = await read_level(self._records) >= SHARED_RESTORES
        alike, copies = defaultdict[object, list[ChannelRestore]](list), Counter[str]()
        for new, old in names.items():
            losses = Losses(f"channel {new}", is_accepted=self._accepts_loss)
            one = ChannelRestore(self._client, self._service, self._backup, old, new, losses)
            try:
                if not await one.prepare(self._ages):
                    self._told(new, None)
                    continue
            except WoodpeckerError as error:
                self._told(new, error)
                continue
            # A log has one mode, and one copy of each original.
            kind = mode_of(one.topic.attributes), copies[old]
            copies[old] += 1
            alike[kind if may_share and not one.topic.own_log else new].append(one)
        for topics in alike.values():
            for batch in _batches(topics):
                await self._try(batch)

    async def _try(self, topics: Sequence[ChannelRestore]) -> None:
        try:
            await self._restore(topics)
        except WoodpeckerError as error:
            # These errors may concern a single topic, and say that the log was not adopted.
            if len(topics) > 1 and isinstance(error, AlreadyExists | Corrupt | InvalidRequest):
                await self._try(topics[: len(topics) // 2])
                await self._try(topics[len(topics) // 2 :])
                return
            for one in topics:
                self._told(one.topic.name, await self._outcome_of(one, error))

    async def _outcome_of(self, one: ChannelRestore, error: WoodpeckerError) -> Outcome:
        try:
            is_there = isinstance(error, AlreadyExists) and await one.has_appeared(self._ages)
        except WoodpeckerError as other:
            return other
        return None if is_there else error

    async def _restore(self, topics: Sequence[ChannelRestore]) -> None:
        """Write one log, and have the service adopt it. Raises: WoodpeckerError."""
        runtime, first = self._env.runtime, topics[0].topic
        others = f" and {len(topics) - 1} more" if len(topics) > 1 else ""
        what, now_us = f"restore channel {first.name!r}{others}", runtime.now_us()
        keys = RestoredKeys(self._records, self._backup)
        losses = Losses(f"channel {first.name}{others}", is_accepted=self._accepts_loss)
        await keys.load([x for one in topics for x in one.partitions], losses, now_us // 1_000_000)
        vcids = await self._reserve(topics, what)
        sources = [source for one in topics for source in one.sources]
        fold = rules.fold_after(sources, OLDEST_SERVED, max(len(one.missing) for one in topics))
        for one, vcid in vcids.items():
            one.add_partitions(fold, vcid)
        if await read_level(self._records) >= REOPENED_JOBS:
            rules.start_redrive_counts(fold)
        wanted = RestoredLog(
            channel=first.name,
            vcid=vcids[topics[0]],
            more_vcids=vcids[topics[-1]] - vcids[topics[0]],
            log_id=runtime.token(),
            term=term_after_restore([fold.term], now_us),
            started_ms=now_us // 1000,
        )
        async with new_log(self._env, wanted, mode_of(first.attributes), fold.next_seq) as log:
            await self._copy_messages(log, fold, vcids)
            groups = {one: await one.add_rest(fold, vcid) for one, vcid in vcids.items()}
            await self._save_fork(log, fold, wanted.term, vcids)
            await put_first_checkpoint(self._records, log, runtime, fold, wanted.log_id)
            await keys.store()
            pchannel = log.name.removeprefix(log_of(""))
            requests = {one: one.last_request(pchannel, vcid) for one, vcid in vcids.items()}
            last = AdoptRestore(topics=tuple(requests.values())) if others else requests[topics[0]]
            await ask_coordinator(self._service, last, what, changes=True)

        async def finish(one: ChannelRestore) -> None:
            name, outcome = one.topic.name, one.result(fold, vcids[one], groups[one])
            try:
                if others:
                    text = f"restore channel {name!r}"
                    await ask_coordinator(self._service, requests[one], text, changes=True)
            except WoodpeckerError as error:
                self._told(name, error)
            else:
                self._told(name, outcome)

        await in_pool(finish, topics, TOPICS_AT_ONCE)

    async def _reserve(
        self, topics: Sequence[ChannelRestore], what: str
    ) -> dict[ChannelRestore, int]:
        """Ask whether the topics could be created, and return the first vcid of each."""

        async def begin(one: ChannelRestore, more_vcids: int = 0) -> int:
            topic = one.topic
            request = BeginRestore(
                name=topic.name,
                partitions=topic.partitions,
                mode=mode_of(topic.attributes),
                more_vcids=more_vcids,
            )
            return (await ask_coordinator(self._service, request, what)).vcid

        await in_pool(begin, topics[1:], TOPICS_AT_ONCE)
        counts = [one.topic.partitions for one in topics]
        first = await begin(topics[0], sum(counts[1:]))
        return dict(zip(topics, accumulate(counts, initial=first), strict=False))

    async def _save_fork(
        self, log: Log, fold: Fold, term: int, vcids: Mapping[ChannelRestore, int]
    ) -> None:
        originals: dict[int, dict[int, int]] = {}
        unrelated: list[int] = []
        follows = await in_pool(ChannelRestore.follows_other, list(vcids), TOPICS_AT_ONCE)
        for (one, vcid), follows_other in zip(vcids.items(), follows, strict=True):
            originals |= (own := await one.originals(vcid))
            unrelated += own if follows_other and not all(follows) else ()
        await save_fork(
            log, fold, term, is_loss=False, originals=originals,
            follows_other=all(follows), unrelated=tuple(unrelated),
        )  # fmt: skip

    async def _copy_messages(
        self, log: Log, fold: Fold, vcids: Mapping[ChannelRestore, int]
    ) -> None:
        """Read each log of the backup once, for all partitions that it has."""
        writer = ArchiveWriter(self._env, log, fold.last_tick)
        by_log = defaultdict[str, dict[int, int]](dict)
        # Each topic's missing copies take the last seqs and ticks before the new log.
        missing = defaultdict[int, list[tuple[int, BroadcastCopy]]](list)
        for one, first in vcids.items():
            for index, partition in enumerate(one.partitions):
                by_log[self._backup.holder(partition)][partition.vcid] = first + index
            for back, (old, copy) in enumerate(one.missing, -len(one.missing)):
                missing[old].append((back, copy))
        for pchannel, new in by_log.items():
            source = await self._backup.fold(pchannel)
            sizes = {old: slice_bytes_of(fold, vcid, SETTINGS) for old, vcid in new.items()}
            async with aclosing(self._backup.slices(pchannel, list(new))) as slices:
                async for old, reader, data in slices:
                    if data is not None:
                        await writer.add_slice(new[old], reader.of, data)
                    else:
                        await writer.add_large(new[old], reader)
            rest = await self._backup.rest(pchannel, list(new), await self._backup.decided())
            async with aclosing(rest.entries()) as entries:
                async for old, entry in entries:
                    await writer.add_entry(new[old], entry, sizes[old])
            for old, vcid in new.items():
                for added, (back, copy) in enumerate(missing[old]):
                    offset = source.offsets[old].next + added
                    seq, tick = fold.next_seq + back, fold.last_tick + 1 + back
                    entry = copy_entry(copy, offset=offset, seq=seq, tick=tick, term=fold.term)
                    await writer.add_entry(vcid, entry, sizes[old])
            await writer.flush()
            for old, vcid in new.items():
                rules.add_messages(
                    fold,
                    vcid,
                    source,
                    old,
                    writer.slices[vcid],
                    writer.objects,
                    begin=rest.begin,
                    end=rest.offsets[old],
                    added=len(missing[old]),
                )


def _batches(topics: Sequence[ChannelRestore]) -> Iterator[list[ChannelRestore]]:
    """Divide topics so that the records of each part fit into one request."""
    batch, size = list[ChannelRestore](), 0
    for one in topics:
        chars = len(repr(one.last_request("", 0)))
        if batch and (len(batch) == MOST_TOPICS or size + chars > MOST_CHARS):
            yield batch
            batch, size = [], 0
        batch.append(one)
        size += chars
    yield batch
