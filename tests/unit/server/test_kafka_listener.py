"""Where Kafka's clients are served by default."""

import pytest

from woodpecker.server.roles.kafka import near


@pytest.mark.parametrize(
    ("listen", "host"),
    [
        ("127.0.0.1:7300", "127.0.0.1"),
        ("[::1]:7300", "::1"),
        ("localhost:0", "localhost"),
        ("0.0.0.0:7300", "127.0.0.1"),  # other machines need --kafka
        ("[::]:7300", "127.0.0.1"),
    ],
)
def test_it_is_the_loopback_address_of_the_service(listen, host):
    assert (near(listen).host, near(listen).port) == (host, 9092)
