"""A busy stream moves to a direct connection, or stays with gRPC; strangers get nothing from the direct port."""

import asyncio
import os
import random
from contextlib import asynccontextmanager, suppress

import pytest
from msgspec import msgpack
from tests.kit.conformance.stream_samples import REFUSAL
from tests.kit.conformance.stream_transport import Service, refused
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access
from woodpecker.errors import InvalidRequest
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.message_columns import StoredPayloads
from woodpecker.streaming.transport import direct, direct_port, grpc_route
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_route import HEADER
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.grpc_settings import GrpcSettings

SETTINGS = GrpcSettings(direct_from_bytes=1000, max_frame_bytes=8 << 20)


def payload_of(size_bytes):
    return random.Random(size_bytes).randbytes(size_bytes)


async def send_as_much(stream):
    """Each credit is answered with so many bytes; anything else is refused."""
    while isinstance(frame := await stream.receive(), frames.Credit):
        messages = frames.Messages(payloads=[payload_of(frame.size_bytes)])
        await stream.send(frames.Data(consumer=1, seqs=[0], ticks=[0], messages=messages))
    raise Refused(REFUSAL)


@asynccontextmanager
async def opened(access=None, port=0, work=send_as_much):
    service = Service(work=work)
    server = await GrpcServer.open("127.0.0.1:0", SystemRuntime(), access, SETTINGS)
    dialer = GrpcDialer(SystemRuntime(), access, SETTINGS)
    try:
        await server.start(service.all, port)
        yield server, service, dialer.endpoint(server.address).consume()
    finally:
        await dialer.close()
        await server.close()


async def exchange(stream, *sizes):
    for size_bytes in sizes:
        await stream.send(frames.Credit(size_bytes=size_bytes))
    for size_bytes in sizes:
        assert list((await stream.receive()).messages.payloads) == [payload_of(size_bytes)]


async def until_direct(stream):
    while stream._route._reads is None:
        await exchange(stream, 1000, 1, 20_000, 2)


def on_uvloop(main):
    # The fast tier also runs where uvloop is not installed.
    import uvloop

    return uvloop.run(main)


@pytest.mark.deep
@pytest.mark.parametrize(
    "run",
    [asyncio.run, pytest.param(on_uvloop, marks=pytest.mark.integration)],
    ids=["asyncio", "uvloop"],
)
@pytest.mark.parametrize("has_tls", [False, True])
def test_frames_keep_their_order_across_the_move_and_the_refusal_comes_last(tmp_path, run, has_tls):
    files = make_certificates(tmp_path)
    access = Access(
        tls_ca=files.ca_file, tls_cert=files.server_certificate_file, tls_key=files.server_key_file
    )

    async def main():
        async with opened(access if has_tls else None) as (_, _, stream):
            await until_direct(stream)
            await exchange(stream, *range(16_350, 16_390), 6 << 20, 1, 300_000, 1 << 20, 0)
            await stream.send(frames.Credit(size_bytes=3 << 20))
            await stream.send(frames.Close())
            assert isinstance(await stream.receive(), frames.Data)
            assert (await refused(stream.receive())).refusal == REFUSAL

    run(main())


@pytest.mark.deep
@pytest.mark.parametrize(
    "run",
    [asyncio.run, pytest.param(on_uvloop, marks=pytest.mark.integration)],
    ids=["asyncio", "uvloop"],
)
def test_stored_payloads_arrive_on_either_route(run):
    async def send_stored(stream):
        while isinstance(frame := await stream.receive(), frames.Credit):
            stored = StoredPayloads(msgpack.encode([payload_of(frame.size_bytes)]), 1)
            messages = frames.Messages(payloads=stored)
            await stream.send(frames.Data(consumer=1, seqs=[0], ticks=[0], messages=messages))

    async def main():
        async with opened(work=send_stored) as (_, _, stream):
            await until_direct(stream)
            await exchange(stream, 1, 5_000, 6 << 20, 2, 70_000, 300_000, 0)

    run(main())


async def test_small_frames_wake_neither_the_reading_nor_the_writing_task(monkeypatch):
    async with opened() as (_, _, stream):
        await until_direct(stream)
        await exchange(stream, 1)
        await asyncio.sleep(0)
        with monkeypatch.context() as patch:
            for name in ("read", "write"):
                patch.setattr(direct.Direct, name, None)
            for size_bytes in range(20):
                await exchange(stream, size_bytes)


async def test_a_servers_large_frames_pass_through_the_writing_task_only_now_and_then(monkeypatch):
    monkeypatch.setattr(direct, "PROMPT_BYTES", 450_000)
    sizes, write = [], direct.Direct.write

    async def counted(connection, frame, **options):
        sizes.append(len(frame))
        await write(connection, frame, **options)

    async with opened() as (_, _, stream):
        await until_direct(stream)
        await exchange(stream, 1)
        monkeypatch.setattr(direct.Direct, "write", counted)
        for _ in range(20):
            await exchange(stream, 100_000)
        assert sum(size_bytes > 100_000 for size_bytes in sizes) == 4


async def test_frames_of_all_sizes_keep_their_order_in_bursts():
    rng = random.Random(0)
    async with opened() as (_, _, stream):
        await until_direct(stream)
        for _ in range(40):
            sizes = rng.choices((0, 5, 900, 4090, 16_380, 70_000), k=rng.choice((1, 3, 30)))
            await exchange(stream, *sizes)


async def test_frames_that_are_handled_at_once_keep_their_order_and_leave_room_for_others():
    order, at_once, in_a_row = [], [], [0]

    def handle(frame):
        if is_taken := frame.consumer % 1000 > 0:
            order.append(frame.consumer)
            at_once.append(frame.consumer)
            in_a_row[-1] += 1
        return is_taken

    async def work(stream):
        while True:
            frame = await stream.receive_or_pass(handle)
            if frame.consumer:
                order.append(frame.consumer)
            else:
                messages = frames.Messages(payloads=[payload_of(frame.size_bytes)])
                await stream.send(frames.Data(consumer=1, seqs=[0], ticks=[0], messages=messages))

    async def bystander():
        while True:
            in_a_row.append(0)
            await asyncio.sleep(0)

    async with opened(work=work) as (_, _, stream):
        await until_direct(stream)
        other = asyncio.create_task(bystander())
        for number in range(1, 3001):
            await stream.send(frames.Credit(size_bytes=1, consumer=number))
            if number in (1, 2, 10, 990):
                await exchange(stream, 1)
        await exchange(stream, 1)
        other.cancel()
    assert order == list(range(1, 3001))
    assert at_once
    assert max(in_a_row) <= direct.LEAST_BYTES // 8


async def test_a_small_frame_that_is_malformed_ends_the_stream_with_a_reason():
    async with opened() as (_, _, stream):
        await until_direct(stream)
        await exchange(stream, 1)
        await stream._route.writes.write(b"\xff\xff")
        assert (await refused(stream.receive())).refusal.kind is ErrorCode.INVALID


@pytest.mark.integration
async def test_a_late_reader_whose_process_has_forked_gets_the_end_whole():
    async with opened() as (_, _, stream):
        await until_direct(stream)
        inherited = os.dup(stream._route._direct._transport.get_extra_info("socket").fileno())
        for frame in [frames.Credit(size_bytes=20_000)] * 10 + [frames.Close()]:
            await stream.send(frame)
        await asyncio.sleep(SETTINGS.handshake_ms / 1000 + 0.5)
        for _ in range(10):
            assert isinstance(await stream.receive(), frames.Data)
        assert (await refused(stream.receive())).refusal == REFUSAL
        os.close(inherited)


async def test_a_few_dozen_small_frames_make_a_workers_stream_busy():
    async def confirm(stream):
        while (frame := await stream.receive()) is not None:
            await stream.send(work_frames.Settled(worker=1, number=frame.total))

    server = await GrpcServer.open("127.0.0.1:0", SystemRuntime(), None, GrpcSettings())
    dialer = GrpcDialer(SystemRuntime(), None, GrpcSettings())
    try:
        await server.start(Service(work=confirm).all, 0)
        stream = dialer.endpoint(server.address).work()
        for total in range(1, 21):
            await stream.send(work_frames.Demand(worker=1, total=total))
            assert (await stream.receive()).number == total
        assert stream._route.busy.is_set()
    finally:
        await dialer.close()
        await server.close()


async def test_small_frames_that_are_sent_together_share_one_write(monkeypatch):
    async with opened() as (_, _, stream):
        await until_direct(stream)
        transport, writes = stream._route._direct._transport, []
        write = transport.write
        monkeypatch.setattr(transport, "write", lambda data: (writes.append(data), write(data)))
        await exchange(stream, 1, 2)
        assert len(writes) == 1


@pytest.mark.parametrize("size_bytes", [100, 4_000])
async def test_a_backlog_of_small_frames_needs_far_fewer_iterations_than_it_has_frames(size_bytes):
    iterations, ended_at = [0], []

    async def count():
        while True:
            iterations[0] += 1
            await asyncio.sleep(0)

    async def work(stream):
        while (credit := await stream.receive()).consumer == 0:
            messages = frames.Messages(payloads=[payload_of(credit.size_bytes)])
            await stream.send(frames.Data(consumer=1, seqs=[0], ticks=[0], messages=messages))
        for seq in range(500):
            messages = frames.Messages(payloads=[bytes(size_bytes)])
            await stream.send(frames.Data(consumer=1, seqs=[seq], ticks=[0], messages=messages))
        ended_at.append(iterations[0])
        await stream.receive()

    async with opened(work=work) as (_, _, stream):
        await until_direct(stream)
        counting = asyncio.ensure_future(count())
        await stream.send(frames.Credit(consumer=1, size_bytes=1))
        assert [(await stream.receive()).seqs[0] for _ in range(500)] == list(range(500))
        counting.cancel()
        assert ended_at[0] < 50
        assert iterations[0] < 100


@pytest.mark.parametrize(("quick_s", "is_busy"), [(60, True), (0, False)])
async def test_small_frames_make_a_consumers_stream_busy_if_they_are_frequent(
    quick_s, is_busy, monkeypatch
):
    monkeypatch.setattr(grpc_route, "QUICK_S", quick_s)
    async with opened() as (_, _, stream):
        await exchange(stream, 1, 1, 1)
        assert stream._route.busy.is_set() == is_busy


async def test_an_idle_connection_gives_its_buffer_back(monkeypatch):
    monkeypatch.setattr(direct, "IDLE_S", 0)
    async with opened() as (_, _, stream):
        await until_direct(stream)
        await exchange(stream, 1 << 20, 1 << 20)
        await asyncio.sleep(0.05)
        assert len(stream._route._direct._buffer) == direct.LEAST_BYTES


async def test_a_stream_stays_with_grpc_if_the_port_is_not_reached(caplog):
    caplog.set_level("INFO", "woodpecker.streaming")
    async with opened() as (server, _, stream):
        await server._direct.close()
        while "is unreachable" not in caplog.text:
            await exchange(stream, 1000)
        await exchange(stream, 1, 300_000)


async def test_a_lost_connection_cuts_the_stream_on_both_sides():
    async with opened() as (_, service, stream):
        await until_direct(stream)
        stream._route._direct.abort()
        assert (await refused(stream.receive())).refusal.kind is ErrorCode.UNKNOWN
        assert (await service.ends.get()).refusal.kind is ErrorCode.UNKNOWN


@pytest.mark.parametrize(
    ("sent", "kind"), [(b"\xff" * 4, ErrorCode.UNKNOWN), (b"\0\0\0\1\xff", ErrorCode.INVALID)]
)
async def test_what_is_no_frame_ends_the_stream(sent, kind):
    async with opened() as (_, _, stream):
        await until_direct(stream)
        stream._route._direct._transport.write(sent)
        assert (await refused(stream.receive())).refusal.kind is kind


async def test_a_ticket_is_good_once_and_not_behind_a_forwarded_port():
    async with opened() as (server, _, stream):
        offer = (await stream._call.initial_metadata())[HEADER]
        assert await direct_port.connect("127.0.0.1:1", offer, Access(), 10_000) is None
        await until_direct(stream)
        assert await direct_port.connect(server.address, offer, Access(), 10_000) is None
        await exchange(stream, 5)


@pytest.mark.integration
@pytest.mark.parametrize("sent", [b"", b"GET / HTTP/1.1\r\n\r\n", b"\0\0\0\x20" + b"0" * 32])
async def test_a_stranger_hears_nothing(sent):
    port = free_port()
    async with opened(port=port) as (_, _, stream):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(sent)
        with suppress(ConnectionResetError):
            assert await reader.read() == b""
        writer.close()
        await until_direct(stream)


async def test_a_port_in_use_is_refused():
    port = free_port()
    async with opened(port=port):
        with pytest.raises(InvalidRequest, match="give another --direct-port"):
            await opened(port=port).__aenter__()
