"""A peer that is not here is named, with the way to install it."""

import pytest

from woodpecker.bench.peers import kafka_server
from woodpecker.bench.peers.base import NotHere, client_library, find_program


def test_what_is_missing_is_named_in_one_line(tmp_path):
    with pytest.raises(NotHere, match="pip install none"):
        client_library("no_such_client_of_a_peer", "none")
    with pytest.raises(NotHere, match="apt-get install none"):
        find_program("no-such-server-of-a-peer", "apt-get install none")


async def test_a_broker_without_java_is_not_here(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(NotHere, match="install Java"):
        async with kafka_server.kafka_server(tmp_path, tmp_path):
            pass
