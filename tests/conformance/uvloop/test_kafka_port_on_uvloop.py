"""uvloop reports no error if a bound socket cannot listen, so the Kafka port is tested on it too."""

from tests.unit.kafka.test_listening import (  # noqa: F401  pytest collects it here
    test_two_servers_that_start_together_do_not_both_get_a_port,
)
