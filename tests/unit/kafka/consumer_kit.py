"""A client of the consumer protocol for the connections of ``service_kit``."""

from woodpecker.kafka.wire import consumer_groups_api as api
from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error


class Consumer:
    """Owns at once what it is given, and reports that with its next heartbeat.

    ``owned`` maps topic ids to the indexes of partitions.
    """

    def __init__(self, client, name, topics=("t",), group="g", **joining):
        self.client, self.name, self.group = client, name, group
        self.epoch, self.owned = 0, {}
        self._joining = {"subscribed_topic_names": topics, "rebalance_timeout_ms": 10_000} | joining

    @property
    def indexes(self):
        return sorted(index for indexes in self.owned.values() for index in indexes)

    async def send(self, **changes):
        """Send a heartbeat and return the response, without acting on it."""
        owned = [api.TopicPartitions(topic_id=k, partitions=v) for k, v in self.owned.items()]
        fields = {"member_epoch": self.epoch, "topic_partitions": owned}
        fields |= self._joining if self.epoch == 0 else {}
        return await self.client.ask(
            api.ConsumerHeartbeatRequest(
                group_id=self.group, member_id=self.name, **fields | changes
            )
        )

    async def heartbeat(self, **changes):
        answer = await self.send(**changes)
        assert answer.error_code == Error.NONE, answer
        self.epoch = answer.member_epoch
        if answer.assignment is not None:
            self.owned = {t.topic_id: t.partitions for t in answer.assignment.topic_partitions}
        return self

    async def commit(self, offset=1, epoch=None, topic="t"):
        one = groups_api.CommittedPartition(partition_index=0, committed_offset=offset)
        request = groups_api.OffsetCommitRequest(
            group_id=self.group,
            member_id=self.name,
            generation_id_or_member_epoch=self.epoch if epoch is None else epoch,
            topics=[groups_api.CommittedTopic(name=topic, partitions=[one])],
        )
        return (await self.client.ask(request, 9)).topics[0].partitions[0].error_code


async def settle(*consumers):
    """Three rounds suffice: to be told, to release, and to take over."""
    for _ in range(3):
        for one in consumers:
            await one.heartbeat()
    return [len(one.indexes) for one in consumers]


async def described(client, group="g"):
    return (await client.ask(api.ConsumerDescribeRequest(group_ids=[group]))).groups[0]
