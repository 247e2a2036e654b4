"""The pytest plugin with the fixtures ``woodpecker_kafka`` and ``woodpecker_kafka_session``.

pytest loads this module in every run once the package is installed, so it imports nothing else of
Woodpecker until a test asks for a fixture.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NoReturn

import pytest

if TYPE_CHECKING:
    from woodpecker.testing.kafka import KafkaBroker

NAME = "woodpecker_kafka"


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Declare the settings. This is the earliest hook."""
    parser.addini(f"{NAME}_port", "the port of the test broker (default: a free one)")
    parser.addini(f"{NAME}_config", "settings of the test broker, as NAME=VALUE", type="linelist")
    parser.addini(f"{NAME}_users", "users of the test broker, as NAME=PASSWORD", type="linelist")
    _keep_bytecode(pluginmanager)


def _keep_bytecode(pluginmanager: pytest.PytestPluginManager) -> None:
    """Keep pytest from rewriting the assertions of the whole package.

    pytest marks every package that has a plugin. It would ignore our installed bytecode and compile
    hundreds of modules again, which takes seconds, also in tests that only use the library. There is
    no public way to remove the mark, so a pytest without this attribute is merely slower.
    """
    hook = getattr(pluginmanager, "rewrite_hook", None)
    marked = getattr(hook, "_must_rewrite", None)
    if isinstance(marked, set):
        marked.discard("woodpecker")


def pytest_configure(config: pytest.Config) -> None:
    """Declare the marker."""
    text = f"{NAME}(port=0, config=None, users=None): the options of the fixture {NAME}"
    config.addinivalue_line("markers", text)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Refuse a marker on a test that has only the session's broker, which it cannot change."""
    names = getattr(item, "fixturenames", ())
    if f"{NAME}_session" in names and NAME not in names and item.get_closest_marker(NAME):
        _fail(f"the marker does not apply to {NAME}_session: use pytest's configuration instead")


@pytest.fixture(scope="session")
def _woodpecker_kafka_host() -> None:
    """Start the brokers' process before the fixtures of any test have patched something."""
    import woodpecker.testing.kafka  # noqa: F401  it binds the functions that it needs
    from woodpecker.testing.kafka_host.link import shared_host

    shared_host()


@pytest.fixture
def woodpecker_kafka(
    request: pytest.FixtureRequest, _woodpecker_kafka_host: None
) -> Iterator[KafkaBroker]:
    """An empty Kafka broker at ``bootstrap_servers``. See `woodpecker docs test-broker`."""
    options = _configured(request.config)
    # The marker that is closest to the test comes last, and wins.
    for marker in reversed(list(request.node.iter_markers(NAME))):
        if marker.args or marker.kwargs.keys() - options.keys():
            _fail("the marker takes only the keywords port, config and users")
        for name, value in marker.kwargs.items():
            options[name] = _merged(options[name], value)
    with _started(options) as broker:
        yield broker


@pytest.fixture(scope="session")
def woodpecker_kafka_session(
    pytestconfig: pytest.Config, _woodpecker_kafka_host: None
) -> Iterator[KafkaBroker]:
    """One Kafka broker for all tests of a run, or of an xdist worker. It keeps their topics."""
    with _started(_configured(pytestconfig)) as broker:
        yield broker


@contextmanager
def _started(options: dict[str, Any]) -> Iterator[KafkaBroker]:
    from woodpecker.errors import WoodpeckerError
    from woodpecker.testing.kafka import KafkaBroker

    try:
        broker = KafkaBroker(**options).start()
    except WoodpeckerError as error:
        _fail(str(error))
    with broker:
        yield broker


def _merged(outer: object, inner: object) -> object:
    if not isinstance(outer, Mapping) or not isinstance(inner, Mapping):
        return inner
    return {name: value for name, value in outer.items() if name not in inner} | dict(inner)


def _configured(config: pytest.Config) -> dict[str, Any]:
    """Return the arguments of ``KafkaBroker`` that pytest's configuration has."""
    try:
        port = str(config.getini(f"{NAME}_port")).strip() or "0"
    except TypeError:
        _fail(f'write {NAME}_port in quotes, as in "9092"')
    if not (port.isascii() and port.isdigit() and len(port) <= 5):
        _fail(f"{NAME}_port={port!r}: give a number up to 65535")
    return {"port": int(port), "config": _pairs(config, "config"), "users": _pairs(config, "users")}


def _pairs(config: pytest.Config, option: str) -> dict[str, str]:
    pairs = {}
    for line in config.getini(f"{NAME}_{option}"):
        name, equals, value = str(line).partition("=")
        if not equals:
            _fail(f"{NAME}_{option} has the line {line!r}: write NAME=VALUE")
        pairs[name.strip()] = value.strip()
    return pairs


def _fail(text: str) -> NoReturn:
    raise pytest.fail.Exception(f"{NAME}: {text}", pytrace=False) from None
