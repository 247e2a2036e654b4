"""A Kafka port belongs to one server from the moment that it is bound."""

import socket

import pytest

from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.server import KafkaServer, Listener, parse_listener


async def test_two_servers_that_start_together_do_not_both_get_a_port():
    first, second = KafkaServer(SystemRuntime()), KafkaServer(SystemRuntime())
    try:
        listeners = await first.listen([Listener(host="127.0.0.1", port=0)])
        with pytest.raises(Unavailable, match=r"cannot listen for Kafka.*in use"):
            await second.listen(listeners)
    finally:
        await first.close()
        await second.close()


def test_off_among_addresses_is_explained():
    with pytest.raises(InvalidRequest, match="cannot be combined"):
        parse_listener("off")


@pytest.mark.parametrize("hosts", [["::"], ["::", "127.0.0.1"], ["127.0.0.1", "::"]])
async def test_the_ipv6_wildcard_takes_ipv4_unless_another_listener_has_its_port(hosts):
    server, port = KafkaServer(SystemRuntime()), free_port()
    try:
        await server.listen([Listener(name=host, host=host, port=port) for host in hosts])
        with socket.socket() as client:
            assert client.connect_ex(("127.0.0.1", port)) == 0
    finally:
        await server.close()


async def test_the_ipv6_wildcard_leaves_ipv4_to_a_program_that_has_it(caplog):
    server, listeners = KafkaServer(SystemRuntime()), [Listener(host="::", port=free_port())]
    try:
        with socket.create_server(("127.0.0.1", listeners[0].port)):
            assert await server.listen(listeners) == listeners
        assert "serves only IPv6" in caplog.text
        with pytest.raises(Unavailable, match="in use"):
            await server.listen(listeners)
    finally:
        await server.close()
