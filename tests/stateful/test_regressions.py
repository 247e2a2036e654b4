"""Lists of steps on which the service once disagreed with the reference."""

import pytest
from tests.stateful.search import run
from tests.stateful.step import parse

CASES = {
    "ephemeral messages are not counted, listed or trimmed": (
        "Setup(); Send(); Send(how='ephemeral'); Send(); Read(reader='count'); "
        "Read(reader='console_messages'); TrimAll(before=4)"
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_the_service_agrees_with_the_reference(name):
    if failure := run(parse(CASES[name])):
        pytest.fail(str(failure), pytrace=False)
