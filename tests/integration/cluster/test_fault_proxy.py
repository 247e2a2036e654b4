"""The proxy that injects faults leaves no connection behind."""

import asyncio
import socket
from contextlib import suppress

from tests.kit.servers.fault_proxy import FaultProxy

SIZE = 30_000_000


async def test_stopping_drops_a_request_that_the_target_does_not_read():
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as target:
        target.setblocking(False)
        proxy = FaultProxy(f"http://127.0.0.1:{target.getsockname()[1]}")
        await proxy.start()
        _, client = await asyncio.open_connection("127.0.0.1", proxy.port)
        client.write(b"PUT /x HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % SIZE)
        client.write(bytes(SIZE))
        forwarded, _ = await loop.sock_accept(target)
        with forwarded:
            await proxy.stop()
            client.close()
            await client.wait_closed()
            # Block the event loop, so that only a socket that is already closed ends the read.
            forwarded.settimeout(10)
            received = 0
            with suppress(ConnectionResetError):
                while data := forwarded.recv(1 << 20):
                    received += len(data)
    assert received < SIZE
