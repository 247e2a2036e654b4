"""The small Kafka client that the commands and the console use."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress

from woodpecker.kafka.client import KafkaClient
from woodpecker.testing.servers.certificates import make_certificates


async def test_a_tls_connection_is_closed_when_its_block_ends(tmp_path):
    """A command's event loop ends right afterwards, so nothing can be left for later."""
    files = make_certificates(tmp_path)
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(files.server_certificate_file, files.server_key_file)
    has_ended = asyncio.Event()

    async def serve(reader, writer):
        with suppress(ConnectionError):
            await reader.read()
        writer.transport.abort()
        has_ended.set()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=serving) as server:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(files.ca_file)
        async with KafkaClient(*server.sockets[0].getsockname(), tls=tls) as client:
            connection = client._writer.get_extra_info("socket")
        assert connection.fileno() == -1
        await has_ended.wait()
