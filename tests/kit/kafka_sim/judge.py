"""When the clients have ended: the service must come to rest, and is then read once more in full."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator

from tests.kit.kafka_sim import checks
from tests.kit.kafka_sim.ledger import Partition, Scan
from tests.kit.kafka_sim.readers import (
    COMMITTED,
    KafkaReader,
    NativeReader,
    Overtaken,
)
from tests.kit.kafka_sim.writers import check_offset
from tests.kit.stream_sim.splitting import layout_of, pchannels_of
from tests.kit.stream_sim.town import AGAIN_S

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.leader import PchannelLeader

SETTLE_S = 90.0


class Judge(KafkaReader, NativeReader):
    """Reads as both kinds of consumer, and looks into the leaders and the bucket."""

    async def run(self) -> None:
        until_s = self.town.loop.time() + SETTLE_S
        while unfinished := list(self._unfinished(await self._pchannels())):
            if self.town.loop.time() > until_s:
                self.expect(f"after {SETTLE_S} s of rest: {'; '.join(unfinished)}")
                break
            await asyncio.sleep(0.5)
        if any(topic.mode for topic in self.plan.topics):
            await self._check_modes()
        epochs, self.ledger.epochs = self.ledger.epochs, Counter()
        finals = {one: await self._read_twice(one) for one in self.ledger.alive}
        for partition in finals:
            # Kafka's clients would ignore such a leader forever [C208].
            if self.ledger.epochs[partition] < epochs[partition]:
                self.expect(f"the leader epoch of {partition} has fallen from {epochs[partition]}")
        names = {one.transactional_id for one in self.ledger.transactions.values()}
        for name in sorted(names):
            await check_offset(self, name)
        tombstone_s = self.plan.tombstone_ms / 1000
        for partition in self.ledger.partitions:
            for fault in checks.faults_of(partition, finals.get(partition), tombstone_s):
                self.expect(fault)
        for partition, scan in finals.items():
            self._check_dropped(partition, scan)

    # --- coming to rest ---

    async def _pchannels(self) -> set[str]:
        """Return the logs that must have a leader, including children that have no record yet."""
        stored = await StreamRecords(self.town.records, self.town.runtime).all(PCHANNELS)
        pinned = {name for name, one in stored.items() if one.record.mode}
        return pinned | set(pchannels_of(self.town, await layout_of(self.town)))

    async def _check_modes(self) -> None:
        """Check that each partition's log writes in the mode of its topic [C291]."""
        modes = {topic.name: topic.mode or "object" for topic in self.plan.topics}
        async with self.machine.client(background=False) as store:
            for leader in self._leaders().values():
                mode = (await store.environment.catalog.read(leader.log.name)).options.mode
                for channel in leader.sequencer.fold.vchannels.values():
                    # The plan does not list the channels for dead letters.
                    if modes.get(channel.name.partition(":")[0], mode) != mode:
                        self.expect(f"{channel.name} is in {leader.name}, which has mode {mode}")

    def _unfinished(self, pchannels: set[str]) -> Iterator[str]:
        """Yield the work that the service still has to do without being asked."""
        leaders = self._leaders()
        if set(leaders) != pchannels:
            yield "a log has no leader"
        for leader in leaders.values():
            fold = leader.sequencer.fold
            if fold.open_txns or any(row.is_unfinished for row in fold.transactional_ids.values()):
                yield f"{leader.name} has an unfinished transaction"
            if archive.is_archived(fold):
                yield from (
                    f"{leader.name} {what}" for what in self._untidy(leader, leaders.values())
                )

    def _leaders(self) -> dict[str, PchannelLeader]:
        newest_last = sorted((one for _, one in self.town.leaders()), key=lambda one: one.term)
        return {one.name: one for one in newest_last}

    def _untidy(self, leader: PchannelLeader, all_: Iterable[PchannelLeader]) -> Iterator[str]:
        fold = leader.sequencer.fold
        if fold.uncopied or fold.aborted_txns:
            yield "has messages or aborts that are not archived"
        named = {
            archive.name_of(one)
            for user in all_
            for one in user.sequencer.fold.archive_objects.values()
            if (one.stored_in or user.name) == leader.name
        }
        stored = {
            key[key.index(archive.PREFIX) :]
            for key in self.town.bucket.objects
            if leader.log.log_id in key and archive.PREFIX in key
        }
        if stored != named:
            yield f"has left {sorted(stored - named)} behind, and lacks {sorted(named - stored)}"
        for vcid, channel in fold.vchannels.items():
            kept = fold.archives.of(vcid)
            if not kept.slices:
                continue
            if max(leader.earliest, leader.lineage.first_seq) < kept.slices[-1].end_seq:
                yield f"is not trimmed behind the archive of {channel.name}"
            first, is_due = kept.slices[0], leader.settings.archive_dead_age_ms < SETTLE_S * 1000
            if is_due and first.messages > first.end_offset - fold.offsets[vcid].start:
                yield f"stores deleted records of {channel.name}"
            if channel.retention_age_s is not None:
                yield f"keeps messages of {channel.name}, which expire"
            if fold.policies.of(vcid).compact and kept.clean_offset < kept.slices[-1].end_offset:
                yield f"has not compacted {channel.name}"

    # --- reading ---

    async def _read_twice(self, partition: Partition) -> Scan:
        """Read a partition as a Kafka consumer, and natively. The ledger makes both agree."""
        while True:
            final = self.new_scan(partition, await self.start_of(partition))
            if await self.fetch_to_end(partition, final):
                break
        async with self.town.client(self.machine) as client:
            while True:
                native = self.new_scan(partition, final.begin)
                try:
                    await self.read(client, partition, native, None, to_tail=True)
                    break
                except Unavailable, OutcomeUnknown:
                    await asyncio.sleep(AGAIN_S)
        if not partition.topic.loses_its_start:
            native.end, native.ended_s = final.end, self.town.loop.time()
        self.town.coverage["messages read at the end"] += len(final.seen)
        return final

    async def fetch_to_end(self, partition: Partition, scan: Scan) -> bool:
        """Return False if the partition's start has overtaken the scan."""
        try:
            while await self.fetch(partition, scan, COMMITTED, max_bytes=1 << 20, wait_ms=0):
                pass
        except Overtaken:
            return False
        return True

    def _check_dropped(self, partition: Partition, final: Scan) -> None:
        """Check that compaction and retention by size have done their work."""
        topic, writes = partition.topic, [partition.writes[number] for number in final.seen]
        if topic.is_compacted and max(Counter(one.key for one in writes).values(), default=0) > 1:
            self.expect(f"{partition} still has older values: {writes}")
        if topic.retention_bytes is not None:
            # The oldest slice stays whole, and may exceed its limit by one batch.
            most = topic.retention_bytes + self.plan.settings.archive_slice_bytes + 1_000
            if sum(len(one.value or b"") for one in writes) > most:
                self.expect(f"{partition} keeps far more than {topic.retention_bytes} bytes")
        self.town.coverage["start raised by size"] += bool(topic.retention_bytes and final.begin)
