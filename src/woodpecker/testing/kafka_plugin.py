"""The pytest plugin with the fixture ``woodpecker_kafka``.

pytest loads this module in every run once the package is installed, so it imports nothing else of
Woodpecker until a test asks for the fixture.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from woodpecker.testing.kafka import KafkaBroker


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Keep pytest from rewriting the assertions of the whole package. This is the earliest hook.

    pytest marks every package that has a plugin. It would ignore our installed bytecode and compile
    hundreds of modules again, which takes seconds, also in tests that only use the library. There is
    no public way to remove the mark, so a pytest without this attribute is merely slower.
    """
    hook = getattr(pluginmanager, "rewrite_hook", None)
    marked = getattr(hook, "_must_rewrite", None)
    if isinstance(marked, set):
        marked.discard("woodpecker")


@pytest.fixture
def woodpecker_kafka() -> Iterator[KafkaBroker]:
    """An empty Kafka broker at ``bootstrap_servers``. See `woodpecker docs test-broker`."""
    from woodpecker.codec.kafka_compression import HOW_TO_GET, is_installed

    if not is_installed():
        pytest.fail(f"woodpecker_kafka: {HOW_TO_GET}", pytrace=False)
    from woodpecker.testing.kafka import KafkaBroker

    with KafkaBroker() as broker:
        yield broker
