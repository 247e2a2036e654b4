"""A pod keeps its name but gets a new address, and nothing answers at the old one."""

import asyncio
import socket
import struct
from contextlib import AsyncExitStack

from grpc import ChannelConnectivity

from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.streaming.requests import Prove, Proven
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.grpc_settings import GrpcSettings
from woodpecker.streaming.transport.services import Services

OLD, NEW = "127.0.0.2", "127.0.0.3"


class Dns(asyncio.DatagramProtocol):
    """Answers every question for an IPv4 address with ``host``."""

    def __init__(self):
        self.host, self.answered = OLD, asyncio.Event()

    def connection_made(self, transport):
        self._transport = transport

    def datagram_received(self, data, addr):
        question, answer = data[12 : data.index(0, 12) + 5], b""
        if question.endswith(b"\0\1\0\1"):
            answer = struct.pack("!3HIH4s", 0xC00C, 1, 1, 0, 4, socket.inet_aton(self.host))
            self.answered.set()
        header = data[:2] + struct.pack("!5H", 0x8180, 1, bool(answer), 0, 0)
        self._transport.sendto(header + question + answer, addr)


async def test_the_first_call_after_a_restart_goes_to_the_new_address():
    runtime, port, loop = SystemRuntime(), free_port(), asyncio.get_running_loop()

    async def serve(host):
        async def prove():
            return Proven(process=host, token="")

        server = await GrpcServer.open(f"{host}:{port}", runtime)
        stack.push_async_callback(server.close)
        await server.start(Services(prove=prove))
        return server

    async with AsyncExitStack() as stack, asyncio.timeout(30):
        udp, dns = await loop.create_datagram_endpoint(Dns, local_addr=("127.0.0.1", 0))
        stack.callback(udp.close)
        dialer = GrpcDialer(runtime, settings=GrpcSettings(reconnect_ms=100))
        stack.push_async_callback(dialer.close)
        _, dns_port = udp.get_extra_info("sockname")
        pod = dialer.endpoint(f"dns://127.0.0.1:{dns_port}/pod.test.:{port}")
        old = await serve(OLD)
        assert (await pod.call(Prove())).process == OLD

        # gRPC resolves the name when it loses the connection, which is too early.
        dns.answered.clear()
        await old.close()
        await dns.answered.wait()
        stack.enter_context(socket.create_server((OLD, port)))
        dns.host = NEW
        await serve(NEW)

        replies = await asyncio.gather(*(pod.call(Prove(), timeout_ms=5_000) for _ in range(3)))
        assert {reply.process for reply in replies} == {NEW}


async def test_the_addresses_of_former_servers_are_forgotten():
    async def prove():
        return Proven(process="", token="")

    runtime = SystemRuntime()
    async with AsyncExitStack() as stack, asyncio.timeout(30):
        dialer = GrpcDialer(runtime)
        stack.push_async_callback(dialer.close)
        for address in [f"{OLD}:{free_port()}" for _ in range(3)]:
            server = await GrpcServer.open(address, runtime)
            stack.push_async_callback(server.close)
            await server.start(Services(prove=prove))
            await dialer.endpoint(address).call(Prove())
            assert (list(dialer._channels), list(dialer._users)) == ([address], [])
            await server.close()
            await dialer.state_change(dialer._channels[address], ChannelConnectivity.READY)
