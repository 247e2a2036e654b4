"""How the benchmarks' own Kafka clients report an error code."""

from woodpecker.errors import Unavailable
from woodpecker.kafka.wire.errors import Error


def name_of(code: int) -> str:
    """Return the name of an error code."""
    return next((error.name for error in Error if error == code), f"error {code}")


def check(code: int) -> None:
    """Raises: Unavailable: the code is that of an error."""
    if code:
        raise Unavailable(f"the server has answered {name_of(code)}")
