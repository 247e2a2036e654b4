"""A member of a Kafka share group, which works on the queue of the same name."""

import itertools

from tests.combinations.stateful.reference import Row, require
from tests.kit.kafka_sim.client import GROUP, SimClient
from tests.kit.kafka_sim.ledger import Ledger, Partition, Topic
from tests.kit.kafka_sim.readers import batches_in
from tests.kit.queue_sim.shares import SessionClient

from woodpecker.kafka.wire import share_fetch_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.share_groups_api import ShareHeartbeatRequest
from woodpecker.streaming.codec.kafka_records import CONTROL, read_head, unpack
from woodpecker.streaming.core.queues.rules import RECLAIM_MS

JOIN, LEAVE = 0, -1
# A new leader delivers nothing while workers may still reclaim their messages [C84].
WAIT_MS = RECLAIM_MS + 1_000


class ShareConsumer:
    """Has one share session for each partition that is assigned to it."""

    def __init__(self, cluster, topic, group):
        self._cluster, self._topic = cluster, topic
        self._ids = {"group_id": group, "member_id": cluster.application.runtime.token()}
        self._topic_id = None
        # By partition, a connection and the epochs of its requests.
        self._sessions = {}

    def _new_client(self, kind):
        return kind(self._cluster.town, Ledger(()), self._cluster.application)

    async def _heartbeat(self, epoch):
        request = ShareHeartbeatRequest(
            **self._ids, member_epoch=epoch, subscribed_topic_names=[self._topic]
        )
        return await self._new_client(SimClient).to_coordinator(GROUP, request.group_id, request)

    async def join(self, partitions):
        """Join the group, and wait until this many partitions are assigned."""
        epoch, assigned = JOIN, []
        while len(assigned) < partitions:
            response = await self._heartbeat(epoch)
            epoch = response.member_epoch
            for topic in response.assignment.topic_partitions if response.assignment else ():
                self._topic_id, assigned = topic.topic_id, topic.partitions
            await self._cluster.application.runtime.sleep_ms(500)
        for number in assigned:
            self._sessions[number] = self._new_client(SessionClient), itertools.count(api.OPEN)

    async def _ask(self, kind, number, batches=(), epoch=None, **more):
        client, epochs = self._sessions[number]
        asked = api.SharePartition(partition_index=number, acknowledgement_batches=batches)
        topics = [api.ShareTopic(topic_id=self._topic_id, partitions=[asked])]
        epoch = epoch or next(epochs)
        request = kind(**self._ids, share_session_epoch=epoch, topics=topics, **more)
        route = Partition(topic=Topic(name=self._topic), index=number)
        _, response = await client.once(route, None, request)
        parts = [one for topic in response.responses for one in topic.partitions]
        for one in (response, *parts):
            require(not one.error_code, "a share request fails", Error(one.error_code).name)
        return parts

    async def drain(self):
        """Yield and accept every message that is available, and leave the group."""
        for number in self._sessions:
            while acquired := await self._fetch(number):
                for offset, record in acquired.items():
                    if record is not None:
                        yield Row(number, offset, record.key, record.value)
                    types = [api.GAP if record is None else api.ACCEPT]
                    batch = api.AcknowledgementBatch(
                        first_offset=offset, last_offset=offset, acknowledge_types=types
                    )
                    await self._ask(api.ShareAcknowledgeRequest, number, [batch])
            await self._ask(api.ShareAcknowledgeRequest, number, epoch=api.CLOSE)
        await self._heartbeat(LEAVE)

    async def _fetch(self, number):
        """Return the acquired offsets, each with its record, or with None if it is a gap."""
        acquired = {}
        for part in await self._ask(
            api.ShareFetchRequest, number, max_wait_ms=WAIT_MS, max_records=4
        ):
            records = {
                head.base_offset + record.offset_delta: record
                for batch in batches_in(b"".join(part.records))
                if not (head := read_head(batch)).attributes & CONTROL
                for record in unpack(batch)
            }
            for span in part.acquired_records:
                for offset in range(span.first_offset, span.last_offset + 1):
                    acquired[offset] = records.get(offset)
        return acquired
