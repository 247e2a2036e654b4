"""What librdkafka needs from the server to continue after a long stall."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka.distant_kit import GroupMember
from tests.unit.kafka.service_kit import Wire, a_service
from tests.unit.kafka.txn_kit import GROUP, a_cluster

from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import FindCoordinatorRequest
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

SESSION_S = 45


class Reader(GroupMember):
    def __init__(self, broker, client="app", host="here", instance=None):
        super().__init__(broker, GROUP)
        self.wire, self._instance = Wire(broker.server.connect(""), client), instance
        *_, newest = broker.server._connections
        newest.session.host = host

    def join_request(self):
        request = super().join_request()
        request.session_timeout_ms, request.group_instance_id = SESSION_S * 1000, self._instance
        return request


async def move(cluster, member):
    await cluster.move("p3", "n0")


async def retry_commit(cluster, member):
    await move(cluster, member)
    response = await (await cluster.leading("p3")).connect().ask(member.commit_request(1))
    assert response.topics[0].partitions[0].error_code == Error.NONE


async def hold_heartbeat(cluster, member):
    """The client gives up its connection just after the server has extended its session."""
    disk = (await cluster.leading("p3")).site.disk
    disk.is_held = True
    member.wire.send(member.commit_request(1))
    member.wire.send(member.heartbeat_request())
    await asyncio.sleep(SESSION_S + 1)
    member.wire.close()
    await asyncio.sleep(1)
    disk.let_go()


async def no_stall(cluster, member):
    member.wire.close()


@asynccontextmanager
async def after(stall, **options):
    """Yield the group's coordinator, and the member that it had before the stall."""
    async with a_cluster() as cluster:
        await cluster.create("t", "p1")
        member = await Reader(await cluster.leading("p3"), **options).join()
        await stall(cluster, member)
        yield await cluster.leading("p3"), member


async def joins_in_half_a_session(member):
    joining = asyncio.ensure_future(member.join())
    done, _ = await asyncio.wait([joining], timeout=SESSION_S / 2)
    await joining
    return bool(done)


@pytest.mark.parametrize("stall", [move, retry_commit, hold_heartbeat])
@on_virtual_time
async def test_a_consumer_that_has_dropped_its_id_does_not_wait_a_session_for_itself(stall):
    async with after(stall) as (broker, former):
        assert await joins_in_half_a_session(Reader(broker))
        late = await broker.connect().ask(former.commit_request(2))
        assert late.topics[0].partitions[0].error_code == Error.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize(
    ("stall", "options"),
    [(no_stall, {}), (move, {"client": "b"}), (move, {"host": "b"}), (move, {"instance": "b"})],
)
@on_virtual_time
async def test_any_other_member_keeps_its_whole_session(stall, options):
    async with after(stall, **options) as (broker, _):
        assert not await joins_in_half_a_session(Reader(broker))


@pytest.mark.parametrize("is_heard_first", [False, True])
@on_virtual_time
async def test_one_heartbeat_shows_that_a_member_only_resembles_the_newcomer(is_heard_first):
    async with after(move) as (broker, member):

        async def send_heartbeat():
            await asyncio.sleep(0 if is_heard_first else 10)
            await broker.connect().ask(member.heartbeat_request())

        sending = asyncio.ensure_future(send_heartbeat())
        await asyncio.sleep(1)
        assert not await joins_in_half_a_session(Reader(broker))
        await sending


@on_virtual_time
async def test_a_client_that_stops_looking_for_a_coordinator_is_disconnected(monkeypatch):
    async def nobody(group):
        raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "its log has no leader")

    async with a_service() as service:
        stalled, patient = service.connect(), service.connect()
        request = FindCoordinatorRequest(key="g")
        with monkeypatch.context() as patch:
            patch.setattr(service.context.groups, "coordinator", nobody)
            for wire in (stalled, *[patient] * 5):
                assert (await wire.ask(request)).error_code == Error.COORDINATOR_NOT_AVAILABLE
        assert (await patient.ask(request)).error_code == Error.NONE
        await asyncio.sleep(20)
        assert stalled.is_closed
        assert not patient.is_closed
