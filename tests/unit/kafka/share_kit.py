"""A member of a share group for the connections of ``service_kit``."""

from woodpecker.kafka.api.configs import DELETE, GROUP, SET
from woodpecker.kafka.wire import share_fetch_api as api
from woodpecker.kafka.wire import share_groups_api as groups
from woodpecker.kafka.wire import topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import DeleteGroupsRequest
from woodpecker.streaming.codec.kafka_records import read_head, unpack

EARLIEST = {"share.auto.offset.reset": "earliest"}


class Sharer:
    """Sends heartbeats through ``coordinator``, and fetches through ``client``.

    ``assigned`` maps topic ids to the indexes of partitions.
    """

    def __init__(self, client, name="a", topics=("t",), group="g", coordinator=None):
        self.client, self.coordinator = client, coordinator or client
        self.name, self.topics, self.group = name, topics, group
        self.epoch, self.session_epoch, self.assigned = 0, 0, {}

    async def send(self, **changes):
        """Send a heartbeat and return the response, without acting on it."""
        fields = {"group_id": self.group, "member_id": self.name, "member_epoch": self.epoch}
        fields |= {"subscribed_topic_names": self.topics} if self.epoch == 0 else {}
        return await self.coordinator.ask(groups.ShareHeartbeatRequest(**fields | changes))

    async def heartbeat(self, **changes):
        answer = await self.send(**changes)
        assert answer.error_code == Error.NONE, answer
        self.epoch = answer.member_epoch
        if answer.assignment is not None:
            self.assigned = {t.topic_id: t.partitions for t in answer.assignment.topic_partitions}
        return self

    async def leave(self):
        await self.heartbeat(member_epoch=-1)

    async def _ask(self, kind, batches, **more):
        """Name all assigned partitions. The acknowledgements are for those with index 0."""
        topics = [
            api.ShareTopic(
                topic_id=topic,
                partitions=[
                    api.SharePartition(
                        partition_index=index, acknowledgement_batches=() if index else batches
                    )
                    for index in indexes
                ],
            )
            for topic, indexes in self.assigned.items()
        ]
        fields = {"share_session_epoch": self.session_epoch, "topics": topics} | more
        self.session_epoch += 1
        return await self.client.ask(kind(group_id=self.group, member_id=self.name, **fields))

    async def fetch(self, *batches, **more):
        usual = {"max_wait_ms": 500, "share_acquire_mode": api.RECORD_LIMIT}
        return await self._ask(api.ShareFetchRequest, batches, **usual | more)

    async def take(self, *batches, **more):
        """Return the value and the delivery count of each message that a fetch has locked."""
        answer = await self.fetch(*batches, **more)
        partitions = [one for topic in answer.responses for one in topic.partitions]
        errors = [one.error_code or one.acknowledge_error_code for one in partitions]
        assert not any([answer.error_code, *errors]), answer
        return [message for one in partitions for message in acquired(one)]

    async def acknowledge(self, *batches, **more):
        """Return the error of the request, or else that of the first partition."""
        answer = await self._ask(api.ShareAcknowledgeRequest, batches, **more)
        return answer.error_code or answer.responses[0].partitions[0].error_code


def said(first, last, *types):
    return api.AcknowledgementBatch(first_offset=first, last_offset=last, acknowledge_types=types)


def acquired(partition):
    data, values = b"".join(partition.records), {}
    while data:
        size = 12 + int.from_bytes(data[8:12])
        base = read_head(data[:size]).base_offset
        assert base > max(values, default=-1)
        values |= {base + one.offset_delta: one.value for one in unpack(data[:size])}
        data = data[size:]
    return [
        (values[offset], one.delivery_count)
        for one in partition.acquired_records
        for offset in range(one.first_offset, one.last_offset + 1)
    ]


async def configure(client, settings, group="g"):
    changes = [
        topics_api.SettingChange(name=k, value=v, config_operation=DELETE if v is None else SET)
        for k, v in settings.items()
    ]
    one = topics_api.ChangedResource(resource_type=GROUP, resource_name=group, configs=changes)
    return (await client.ask(topics_api.ChangeConfigsRequest(resources=[one]))).responses[0]


async def described(client, group="g"):
    return (await client.ask(groups.ShareDescribeRequest(group_ids=[group]))).groups[0]


async def progress(client, group="g"):
    """Return the first unfinished offset and the lag in each partition."""
    request = groups.DescribeShareOffsetsRequest(groups=[groups.AskedShareGroup(group_id=group)])
    (answer,) = (await client.ask(request)).groups
    assert answer.error_code == Error.NONE, answer
    return [(one.start_offset, one.lag) for topic in answer.topics for one in topic.partitions]


def reset_request(offset, group="g", topic="t", index=0):
    starts = [groups.NewShareStart(partition_index=index, start_offset=offset)]
    topics = [groups.NewShareStarts(topic_name=topic, partitions=starts)]
    return groups.AlterShareOffsetsRequest(group_id=group, topics=topics)


async def reset(client, offset, **more):
    answer = await client.ask(reset_request(offset, **more))
    return answer.error_code or answer.responses[0].partitions[0].error_code


async def delete(client, group="g"):
    return (await client.ask(DeleteGroupsRequest(groups_names=[group]))).results[0].error_code
