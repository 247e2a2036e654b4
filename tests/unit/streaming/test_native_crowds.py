"""Native clients and the console wait in turn too, and the wait neither harms nor outlives them."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from tests.unit.kafka.service_kit import a_service
from tests.unit.kafka.test_crowds import held
from tests.unit.kafka.test_fetch import KEY, change_rules

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.base.security.credentials import Access
from woodpecker.errors import WoodpeckerError
from woodpecker.server.console.backend import Backend, View
from woodpecker.server.console.login import AccessDenied
from woodpecker.server.console.site import Visit
from woodpecker.streaming import frames, requests, standalone
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.services import Services
from woodpecker.testing.virtual import on_virtual_time

GRANTS = [users.make_grant("read", "t"), users.make_grant("write", "t")]


def network_of(service):
    return service.native._env.dialer._network


@asynccontextmanager
async def a_users_channel(service):
    """Create the channel, and open it as a user who may read and write it."""
    await service.native.create_channel("t")
    await change_rules(
        service,
        lambda old: users.granted(
            users.with_key(users.with_user(old, "shop"), "shop", KEY, 0), "shop", GRANTS
        ),
    )
    dialer = network_of(service).dialer("shop", service.context.authorizer.plain("shop", KEY))
    async with StreamingClient(dialer, [standalone.NAME], runtime=service.runtime) as client:
        yield await client.open_channel("t")


async def revoke(service):
    await change_rules(service, lambda old: users.revoked(old, "shop", GRANTS))


async def started(work):
    task = asyncio.ensure_future(work)
    await asyncio.sleep(0.5)
    return task


async def payloads(channel, count):
    found = []
    async for message in channel.consume():
        found.append(message.payload)
        if len(found) == count:
            break
    return found


@on_virtual_time
async def test_a_consumer_at_the_tail_waits_for_one_turn_and_then_gets_everything_in_order():
    sent = [b"%d" % number for number in range(100)]
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        async with channel.producer() as producer:
            reading = await started(payloads(channel, len(sent) + 1))
            with held(service, Kind.FOLLOW) as waiting:
                for payload in sent:
                    await producer.send(payload)
                await asyncio.sleep(3)
                assert (len(waiting), reading.done()) == (1, False)
            await producer.send(b"last")
            assert await reading == [*sent, b"last"]


@on_virtual_time
async def test_one_batch_reaches_its_consumers_a_few_at_a_time():
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        crowd = [asyncio.ensure_future(payloads(channel, 1)) for _ in range(100)]
        await asyncio.sleep(1)
        queue = service.node.scheduler.queues[Kind.FOLLOW]
        async with channel.producer() as producer:
            await producer.send(payload := bytes(500_000))
        assert await asyncio.gather(*crowd) == [[payload]] * 100
        assert queue.waits > 50


@on_virtual_time
async def test_idle_consumers_get_their_progress_last():
    async with a_service() as service:
        channel, seen = await service.native.create_channel("t"), []
        reading = await started(payloads(channel, 1))
        network_of(service).on_frame = lambda _, frame: seen.append(type(frame))
        with held(service, Kind.EMPTY_ANSWER):
            await asyncio.sleep(30)
            assert frames.Progress not in seen
            async with channel.producer() as producer:
                await producer.send(b"first")
            assert await reading == [b"first"]


@on_virtual_time
async def test_a_worker_waits_for_its_next_jobs_but_keeps_and_finishes_those_that_it_has():
    sent, got = [b"%d" % number for number in range(20)], []

    async def work(jobs):
        async for job in jobs:
            got.append((job.payload, job.delivery_count))
            await asyncio.sleep(3 if len(got) == 1 else 0)
            await jobs.ack(job)
            if len(got) == len(sent):
                return

    async with a_service() as service:
        channel = await service.native.create_channel("t")
        async with channel.producer() as producer:
            await producer.send_many(sent)
        async with channel.subscribe("q", shared=True, prefetch=2, ack_wait_s=5) as jobs:
            working = await started(work(jobs))
            with held(service, Kind.JOBS) as waiting:
                await asyncio.sleep(30)
                assert len(waiting) == 1
                assert 0 < len(got) <= 3
            await working
        assert got == [(payload, 1) for payload in sent]


@on_virtual_time
async def test_a_worker_that_waits_for_its_turn_gets_nothing_after_losing_its_permission():
    async def first_job(channel):
        async with channel.subscribe("q", shared=True) as jobs:
            return await anext(aiter(jobs))

    async with a_service() as service, a_users_channel(service) as channel:
        async with (await service.native.open_channel("t")).producer() as members:
            await members.send(b"secret")
        with held(service, Kind.JOBS) as waiting:
            work = await started(first_job(channel))
            assert len(waiting) == 1
            await revoke(service)
        with pytest.raises(WoodpeckerError, match="no permission"):
            await work


@on_virtual_time
async def test_the_queued_batches_of_a_stream_keep_their_order():
    sent = [b"%d" % number for number in range(200)]
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        async with channel.producer() as producer:
            with held(service, Kind.PRODUCE):
                sending = await started(asyncio.gather(*(producer.send_many([p]) for p in sent)))
                assert await service.values("t") == []
            await sending
        assert await service.values("t") == sent


@pytest.mark.parametrize("kind", [Kind.PRODUCE, Kind.FOLLOW, Kind.GROUP, Kind.LOGIN, Kind.OTHER])
@on_virtual_time
async def test_queued_work_does_not_outlive_its_permission(kind):
    async with a_service() as service, a_users_channel(service) as channel:
        async with (await service.native.open_channel("t")).producer() as members:
            await members.send(b"secret")
        producer = await channel.producer().open()
        works = {Kind.PRODUCE: lambda: producer.send(b"late"), Kind.OTHER: channel.read_point}
        with held(service, kind) as waiting:
            work = await started(works.get(kind, lambda: payloads(channel, 1))())
            assert len(waiting) == 1
            await revoke(service)
        with pytest.raises(WoodpeckerError, match="no permission"):
            await work
        assert await service.values("t") == [b"secret"]


@on_virtual_time
async def test_a_transaction_does_not_expire_while_its_keep_alive_is_behind_a_queued_batch():
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        async with (
            channel.producer() as producer,
            channel.producer() as other,
            producer.transaction(keep_alive_s=1) as txn,
        ):
            await txn.send(b"in the transaction")
            await asyncio.sleep(0.5)
            with held(service, Kind.PRODUCE):
                sending = await started(other.send(b"queued"))
                await asyncio.sleep(10)
            await sending
        assert await service.values("t") == [b"queued", b"in the transaction"]


async def test_the_queued_call_of_a_client_that_has_given_up_costs_nothing():
    handled, serving, scheduler, runtime = [], [], Scheduler(), SystemRuntime()

    def turn(*arguments):
        serving.append(asyncio.current_task())
        return Scheduler.turn(scheduler, *arguments)

    scheduler.turn = turn

    async def handle(request):
        handled.append(request)
        return requests.Done()

    server, dialer = GrpcServer("127.0.0.1:0", runtime), GrpcDialer(runtime)
    await server.start(Services(handler=SimpleNamespace(handle=handle), scheduler=scheduler))
    asked = [requests.DeleteCursor(pchannel="p0", vcid=1, cursor=name) for name in "ab"]
    try:
        endpoint = dialer.endpoint(server.address)
        with held(SimpleNamespace(node=SimpleNamespace(scheduler=scheduler)), Kind.OTHER) as queue:
            call = asyncio.ensure_future(endpoint.call(asked[0], timeout_ms=30_000))
            while not queue:
                await asyncio.sleep(0.01)
            call.cancel()
            await asyncio.wait(serving)
        await endpoint.call(asked[1], timeout_ms=30_000)
        assert handled == asked[1:]
    finally:
        await dialer.close()
        await server.close()


@on_virtual_time
async def test_a_request_to_the_console_waits_for_its_turn_and_is_checked_afterwards():
    async def work(*_):
        return "answer"

    async with a_service() as service:
        policy, route = (
            SimpleNamespace(is_open=True, how="log in"),
            SimpleNamespace(action=Action.OPERATE, is_stream=False, method="GET", work=work),
        )
        view = View(
            store=None, connect=None, has_service=True, registry=None, gate=lambda: policy,
            locations={}, access=Access(), scheduler=lambda: service.node.scheduler,
        )  # fmt: skip
        backend = Backend(view, service.runtime)
        assert await Visit(backend, route, None, "").work() == "answer"
        with held(service, Kind.OTHER):
            visit = await started(Visit(backend, route, None, "").work())
            policy.is_open = False
        with pytest.raises(AccessDenied):
            await visit
