"""A whole service on virtual time, on a bucket where every request takes the same time."""

import asyncio
from contextlib import asynccontextmanager

from tests.unit.kafka.service_kit import service_on
from tests.unit.streaming.node.kit import Cluster, Site

from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error

TRIP_MS = 100


@asynccontextmanager
async def a_distant_service():
    """Yield a service whose ``site`` has the faults of its store."""
    site = Site(Cluster(1), 1)
    await site.client.open()
    async with service_on(site.client) as service:
        service.site = site
        set_trip_ms(service, TRIP_MS)
        try:
            yield service
        finally:
            set_trip_ms(service, 0)
            site.on_objects.calm()
            site.on_metadata.calm()
            site.disk.let_go()


def set_trip_ms(service, trip_ms):
    service.site.on_objects.delay_ms = service.site.on_metadata.delay_ms = trip_ms


async def timed(work):
    """Return the result of ``work``, and its time in round trips to the store."""
    loop = asyncio.get_running_loop()
    begun = loop.time()
    result = await work
    return result, round((loop.time() - begun) * 1000 / TRIP_MS, 3)


async def pipelined(wire, requests):
    """Send all requests at once, and return their responses."""
    for request in requests:
        wire.send(request)
    return [await wire.answer(type(request)) for request in requests]


def commit_request(offset, member="", generation=-1, group="g", partitions=1):
    committed = [
        groups_api.CommittedPartition(partition_index=index, committed_offset=offset)
        for index in range(partitions)
    ]
    return groups_api.OffsetCommitRequest(
        group_id=group, member_id=member, generation_id_or_member_epoch=generation,
        topics=[groups_api.CommittedTopic(name="t", partitions=committed)],
    )  # fmt: skip


def offsets_request(partitions=1):
    topic = groups_api.OffsetFetchTopic(name="t", partition_indexes=range(partitions))
    return groups_api.OffsetFetchRequest(group_id="g", topics=[topic])


def first_partition(response):
    return response.topics[0].partitions[0]


class GroupMember:
    """A member of a classic group, with a connection of its own."""

    def __init__(self, service, group="g"):
        self.wire, self.group = service.connect(), group
        self.id, self.generation = "", -1

    def join_request(self):
        return groups_api.JoinGroupRequest(
            group_id=self.group, session_timeout_ms=6_000, rebalance_timeout_ms=60_000,
            member_id=self.id, protocol_type="test",
            protocols=[groups_api.Protocol(name="range", metadata=b"")],
        )  # fmt: skip

    def sync_request(self):
        return groups_api.SyncGroupRequest(
            group_id=self.group, generation_id=self.generation, member_id=self.id
        )

    def heartbeat_request(self):
        return groups_api.HeartbeatRequest(
            group_id=self.group, generation_id=self.generation, member_id=self.id
        )

    def leave_request(self):
        members = [groups_api.LeavingMember(member_id=self.id)]
        return groups_api.LeaveGroupRequest(group_id=self.group, members=members)

    def commit_request(self, offset):
        return commit_request(offset, self.id, self.generation, self.group)

    async def join(self):
        self.id = self.id or (await self.wire.ask(self.join_request())).member_id
        self.generation = (await self.wire.ask(self.join_request())).generation_id
        assert (await self.wire.ask(self.sync_request())).error_code == Error.NONE
        return self
