"""The small Kafka client that the commands and the console use."""

import asyncio
import ssl
from contextlib import suppress

import pytest
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.admin.routing import metadata_request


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


async def test_concurrent_requests_get_their_own_responses(broker):
    await broker.negotiate()
    names = [f"topic-{number}" for number in range(20)]
    answers = await asyncio.gather(*(broker.ask(metadata_request([name])) for name in names))
    assert [one.topics[0].name for one in answers] == names


async def test_no_request_gets_the_response_to_a_cancelled_one(broker):
    first = asyncio.ensure_future(broker.ask(metadata_request(["first"])))
    await asyncio.sleep(0)
    await cancel_and_wait(first)
    with pytest.raises(Unavailable, match="connection was lost"):
        await broker.ask(metadata_request(["second"]))
