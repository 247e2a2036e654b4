"""Ports that are reserved for servers which have not started yet."""

import socket
import subprocess
import sys

import pytest

from woodpecker.base.host import ports
from woodpecker.base.host.ports import HOST, MAX_RESERVATIONS, free_port, reserve
from woodpecker.errors import Unavailable

CHOOSE = """
import sys
from woodpecker.base.host import ports
ports.PORTS = [int(sys.argv[1])]
ports.free_port()
"""


def test_servers_can_listen_on_all_reserved_ports():
    first = free_port(count=3, beside=100)
    for port in (first, first + 1, first + 2, first + 100):
        assert not reserve(port)
        socket.create_server((HOST, port)).close()


@pytest.mark.integration
def test_another_process_does_not_choose_a_reserved_port():
    argv = [sys.executable, "-c", CHOOSE, str(free_port())]
    done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=60)
    assert "no free port" in done.stderr


def test_a_port_that_is_in_use_or_to_be_avoided_is_not_chosen(monkeypatch):
    with socket.create_server((HOST, 0)) as server:
        port = server.getsockname()[1]
        monkeypatch.setattr(ports, "PORTS", [port])
        with pytest.raises(Unavailable, match="no free port"):
            free_port()
    with pytest.raises(Unavailable, match="no free port"):
        free_port(avoid={port})


def test_the_number_of_descriptors_is_bounded():
    assert len({free_port() for _ in range(MAX_RESERVATIONS + 5)}) == MAX_RESERVATIONS + 5
    assert len(ports._descriptors) == MAX_RESERVATIONS
