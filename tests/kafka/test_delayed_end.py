"""An EndTxn that arrives late, on a connection that its client has given up, ends nothing [C72]."""

import asyncio
from contextlib import suppress

import pytest
from tests.integration.streaming_kit import up
from tests.kafka.transactional.interpreters import LIBRARIES, interpreter, interpreter_for
from tests.kafka.transactional.programs import COMMITTED, create_topics

from woodpecker.testing.servers.process import free_port

END_TXN = (26).to_bytes(2, "big")


class Proxy:
    """Relays Kafka's requests. It can withhold an EndTxn, and cut only the client's side."""

    def __init__(self, port):
        self.should_withhold = False
        self.closed_by_server = 0
        self._port = port
        self._withheld = None
        self._writers = []

    async def serve(self, from_client, to_client):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self._port)
        self._writers += [to_client, to_server]
        answering = asyncio.create_task(self._answer(from_server, to_client))
        try:
            with suppress(asyncio.IncompleteReadError, OSError):
                while True:
                    length = await from_client.readexactly(4)
                    request = await from_client.readexactly(int.from_bytes(length, "big"))
                    if self.should_withhold and request.startswith(END_TXN):
                        self.should_withhold = False
                        self._withheld = length + request, from_server, to_server
                        return
                    to_server.write(length + request)
        finally:
            answering.cancel()
            to_client.close()

    async def _answer(self, from_server, to_client):
        while data := await from_server.read(1 << 16):
            to_client.write(data)
        self.closed_by_server += 1
        to_client.close()

    async def deliver(self):
        """Sends the withheld request. Returns the start of the answer, or nothing after a close."""
        request, from_server, to_server = self._withheld
        to_server.write(request)
        return await from_server.read(100)

    def close(self):
        for writer in self._writers:
            writer.transport.abort()


@pytest.fixture
async def proxy(tmp_path):
    port, outer_port = free_port(), free_port()
    found, server = Proxy(port), up(tmp_path)
    found.address = f"127.0.0.1:{outer_port}"
    server.argv += ["--kafka", f"127.0.0.1:{port}={found.address}"]
    listener = await asyncio.start_server(found.serve, "127.0.0.1", outer_port)
    try:
        await server.start()
        yield found
    finally:
        listener.close()
        found.close()
        await listener.wait_closed()
        server.cleanup()


# KafkaJS never repeats an EndTxn, so its producer does not reach the next transaction.
@pytest.mark.slow
@pytest.mark.parametrize("library", [one for one in LIBRARIES if one != "kafkajs"])
async def test_a_late_commit_does_not_end_the_next_transaction(proxy, library, tmp_path):
    argv, env = await interpreter_for(library, tmp_path)
    await asyncio.to_thread(create_topics, proxy.address, "orders")
    async with interpreter(argv, env, proxy.address, "orders") as client:
        await client.do("init a one 60000", "begin a", "send a 0 first", "offsets a 1")
        proxy.should_withhold = True
        await client.do("commit a", "begin a", "send a 0 half")
        assert await proxy.deliver() == b""
        await client.do("offsets a 2", "abort a", "begin a", "send a 0 last", "commit a")
        await client.do(f"open 0 {COMMITTED} 0")
        await client.read("0=first", "4=last", end=6)
        await client.expect("committed", 1)
        # The rule must not disturb a client that keeps several connections to one broker.
        assert proxy.closed_by_server == 0
