"""uvloop binds and closes sockets in its own way, so the Kafka port is tested on it too."""

from tests.unit.kafka.test_dismissal import *  # noqa: F403  pytest collects its tests here
from tests.unit.kafka.test_listening import (  # noqa: F401  pytest collects it here
    test_two_servers_that_start_together_do_not_both_get_a_port,
)
