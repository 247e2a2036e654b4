"""The simulated administrator, who is never killed: creates topics, upgrades, and deletes."""

import asyncio

from tests.kit.kafka_sim.client import Deleted, Failed
from tests.kit.kafka_sim.ledger import Partition, Topic
from tests.kit.kafka_sim.plan import COMPACTION_LAG_MS
from tests.kit.kafka_sim.user import User
from tests.kit.stream_sim.town import AGAIN_S

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.kafka.wire import records_api, topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.metadata.features import raise_level
from woodpecker.streaming.metadata.store import StreamRecords


class Admin(User):
    """Sets the run up, and later deletes records and the doomed topic."""

    async def main(self) -> None:
        await self.set_up()
        self.ledger.has_topics.set()
        if self.plan.upgrade_s is not None:
            await asyncio.sleep(self.plan.upgrade_s)
            await self._upgrade()
        while not self.machine.is_over:
            await asyncio.sleep(self.rng.random() * self.plan.admin_s)
            partition = self.rng.choice(self.ledger.alive)
            if partition.topic.is_cut and partition.by_offset:
                await self._cut(partition)
            elif partition.topic.is_doomed:
                await self._delete(partition)

    async def set_up(self) -> None:
        """Create what must exist before the clients start."""
        for topic in self.plan.topics:
            await self._create(topic)

    def _settings(self, topic: Topic) -> dict[str, str]:
        settings: dict[str, object] = {
            "retention.ms": topic.retention_ms,
            "retention.bytes": topic.retention_bytes,
            "woodpecker.mode": topic.mode,
        }
        if topic.is_compacted:
            settings |= {
                "cleanup.policy": "compact" if topic.retention_ms is None else "compact,delete",
                "delete.retention.ms": self.plan.tombstone_ms,
                "max.compaction.lag.ms": COMPACTION_LAG_MS,
            }
        return {name: str(value) for name, value in settings.items() if value is not None}

    async def _create(self, topic: Topic) -> None:
        settings = self._settings(topic).items()
        new = topics_api.NewTopic(
            name=topic.name,
            num_partitions=topic.partitions,
            replication_factor=1,
            configs=[topics_api.TopicSetting(name=name, value=value) for name, value in settings],
        )
        try:
            request = topics_api.CreateTopicsRequest(topics=[new])
            await self.kafka.to_anybody(request, lambda found: found.topics[0])
        except Failed as failed:
            # An earlier attempt has succeeded.
            if failed.error is not Error.TOPIC_ALREADY_EXISTS:
                raise

    async def _upgrade(self) -> None:
        while True:
            try:
                async with self.machine.client(background=False) as store:
                    metadata = store.environment.catalog.store
                    await raise_level(StreamRecords(metadata, self.machine.runtime))
                break
            except Unavailable, OutcomeUnknown:
                await asyncio.sleep(AGAIN_S)
        self.town.coverage["feature level raised"] += 1

    async def _cut(self, partition: Partition) -> None:
        offset = self.rng.choice(list(partition.by_offset))
        partition.cut_below = max(partition.cut_below, offset)
        asked = records_api.DeleteRecordsPartition(partition_index=partition.index, offset=offset)
        topic = records_api.DeleteRecordsTopic(name=partition.topic.name, partitions=[asked])
        request = records_api.DeleteRecordsRequest(topics=[topic], timeout_ms=3_000)
        try:
            await self.kafka.to_leader(partition, request, lambda one: one.topics[0].partitions[0])
        except Failed as failed:
            if failed.error is not Error.POLICY_VIOLATION or not partition.topic.may_be_held:
                raise
            return
        self.town.coverage["records deleted"] += 1

    async def _delete(self, partition: Partition) -> None:
        self.ledger.is_deleting = True
        topic = topics_api.TopicToDelete(name=partition.topic.name)
        request = topics_api.DeleteTopicsRequest(topics=[topic], timeout_ms=0)
        try:
            await self.kafka.to_anybody(request, lambda found: found.responses[0])
        except Deleted:
            self.town.coverage["topic deleted by an earlier attempt"] += 1
        self.town.coverage["topic deleted"] += 1
