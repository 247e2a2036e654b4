"""uvloop has transports of its own, so the end of a connection is tested on it too."""

from tests.unit.kafka.test_unread_requests import *  # noqa: F403  pytest collects its tests here
