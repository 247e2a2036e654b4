"""A user's tests, which ``test_fixture.py`` runs in a pytest of their own."""

import os
import stat
import threading
from contextlib import suppress

import pytest
from tests.kafka.first_message import CLIENTS, VALUE

TESTS = int(os.environ["TESTS"])


def sockets():
    """Imitated macOS hides /proc, from which psutil would read them."""
    found = set()
    for descriptor in range(1024):
        with suppress(OSError):
            status = os.fstat(descriptor)
            if stat.S_ISSOCK(status.st_mode):
                found.add(status.st_ino)
    return found


@pytest.fixture(autouse=True)
def nothing_is_left():
    """This fixture starts before the broker and ends after it."""
    threads_before, sockets_before = set(threading.enumerate()), sockets()
    yield
    assert set(threading.enumerate()) <= threads_before
    assert sockets() <= sockets_before


@pytest.mark.parametrize("number", range(TESTS))
def test_a_group_reads_what_was_sent(woodpecker_kafka, number):
    client = list(CLIENTS.values())[number % len(CLIENTS)]
    client(woodpecker_kafka.bootstrap_servers, "orders")
    assert [record.value for record in woodpecker_kafka.records("orders")] == [VALUE]
