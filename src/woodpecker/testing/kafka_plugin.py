"""The pytest plugin with the test brokers ``woodpecker_kafka*``, and ``woodpecker_client``.

pytest loads this module in every run once the package is installed, so it imports nothing else of
Woodpecker until a test asks for a fixture, or the configuration has a fixed port.
"""

from collections.abc import Iterator, Mapping, Sized
from typing import TYPE_CHECKING, Any, NoReturn

import pytest

if TYPE_CHECKING:
    from woodpecker.blocking.streaming import StreamingClient
    from woodpecker.testing.kafka import KafkaBroker

NAME = "woodpecker_kafka"
_FIXED_PORT = f"{NAME}_fixed_port"
_NOT_STARTED = f"{NAME}_not_started"


class _Settings:
    """Declares the settings. It is a plugin of its own, for projects that only import a fixture."""

    def pytest_addoption(self, parser: pytest.Parser) -> None:
        parser.addini(f"{NAME}_port", "the port of the test broker (default: a free one)")
        parser.addini(f"{NAME}_config", "settings of the test broker, as NAME=VALUE", "linelist")
        parser.addini(f"{NAME}_users", "users of the test broker, as NAME=PASSWORD", "linelist")


class _FixedPort:
    """Serves a fixed port from the start, because suites probe it while they are imported.

    The session's fixture takes this broker over. Until then, it gives way to any that needs its port.
    """

    def __init__(self, options: dict[str, Any]) -> None:
        self.port = options["port"]
        # If another server has the port, probes succeed, and the fixtures report the conflict.
        self.broker = _start(options) if not _is_served(self.port) else None
        self._collecting = 0

    def release(self) -> None:
        if self.broker is not None:
            self.broker.close()
            self.broker = None

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_setupnodes(self, specs: Sized) -> None:
        self._collecting = len(specs)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self) -> None:
        """Leave the port to a worker's fixture once all workers have imported the tests."""
        self._collecting -= 1
        if not self._collecting:
            self.release()


class _NotStarted:
    """Says why a fixed port is not served. Tests that need no broker still run."""

    def __init__(self, reason: str) -> None:
        self._reason = reason
        self._has_skipped = False

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self._has_skipped |= report.skipped

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_skipped |= report.skipped and not hasattr(report, "wasxfail")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Fail a run that may have passed only because it found no broker."""
        if self._has_skipped and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.USAGE_ERROR

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        # One of pytest's own warnings would end a run that has filterwarnings=error.
        text = f"warning: the test broker did not start, so a skipped test fails the run: {self._reason}"
        terminalreporter.write_line(text, yellow=True)


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Declare the settings. This is the earliest hook."""
    _declare_settings(pluginmanager)
    _keep_bytecode(pluginmanager)


def _declare_settings(pluginmanager: pytest.PytestPluginManager) -> None:
    if not pluginmanager.has_plugin(f"{NAME}_settings"):
        pluginmanager.register(_Settings(), f"{NAME}_settings")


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


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Serve a fixed port before any conftest.py is imported."""
    _serve_fixed_port(early_config)


def _serve_fixed_port(config: pytest.Config) -> None:
    has_tried = any(map(config.pluginmanager.has_plugin, (_FIXED_PORT, _NOT_STARTED)))
    if has_tried or config.known_args_namespace.help:
        return
    try:
        if not _port(config):
            return
        fixed = _FixedPort(_configured(config))
    except pytest.fail.Exception as error:
        # The tests may all be skipped without a broker, so no fixture would report this.
        config.pluginmanager.register(_NotStarted(str(error)), _NOT_STARTED)
        return
    config.pluginmanager.register(fixed, _FIXED_PORT)
    config.add_cleanup(fixed.release)


def _is_served(port: int) -> bool:
    import socket

    from woodpecker.testing.kafka_host.messages import HOST

    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((HOST, port)) == 0


def pytest_configure(config: pytest.Config) -> None:
    """Declare the marker, and serve a fixed port if a conftest.py has loaded this plugin."""
    _serve_fixed_port(config)
    text = f"{NAME}(port=0, config=None, users=None): the options of the fixture {NAME}"
    config.addinivalue_line("markers", text)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Prepare for a test's broker, and refuse a marker that could not change it."""
    names = getattr(item, "fixturenames", ())
    if f"{NAME}_session" in names and NAME not in names and item.get_closest_marker(NAME):
        _fail(f"the marker does not apply to {NAME}_session: use pytest's configuration instead")
    if NAME in names or f"{NAME}_session" in names:
        _start_host()


def _start_host() -> None:
    """Start the brokers' process before the fixtures of any test have patched something."""
    import woodpecker.testing.kafka  # noqa: F401  it binds the functions that it needs
    from woodpecker.testing.kafka_host.link import shared_host

    shared_host()


@pytest.fixture
def woodpecker_kafka(request: pytest.FixtureRequest) -> Iterator[KafkaBroker]:
    """An empty Kafka broker at ``bootstrap_servers``. See `woodpecker docs test-broker`."""
    options = _configured(request.config)
    # The marker that is closest to the test comes last, and wins.
    for marker in reversed(list(request.node.iter_markers(NAME))):
        if marker.args or marker.kwargs.keys() - options.keys():
            _fail("the marker takes only the keywords port, config and users")
        for name, value in marker.kwargs.items():
            options[name] = _merged(options[name], value)
    fixed = request.config.pluginmanager.get_plugin(_FIXED_PORT)
    if fixed is not None and fixed.port == options["port"]:
        fixed.release()
    with _start(options) as broker:
        yield broker


@pytest.fixture
def woodpecker_client(woodpecker_kafka: KafkaBroker) -> Iterator[StreamingClient]:
    """An open blocking client for the channels of ``woodpecker_kafka``."""
    from woodpecker.blocking.streaming import connect

    with connect(woodpecker_kafka.address) as client:
        yield client


@pytest.fixture(scope="session")
def woodpecker_kafka_session(pytestconfig: pytest.Config) -> Iterator[KafkaBroker]:
    """One Kafka broker for all tests of a run, or of an xdist worker. It keeps their topics."""
    early = None
    if fixed := pytestconfig.pluginmanager.get_plugin(_FIXED_PORT):
        early, fixed.broker = fixed.broker, None
    with early or _start(_configured(pytestconfig)) as broker:
        yield broker


def _start(options: dict[str, Any]) -> KafkaBroker:
    from woodpecker.errors import WoodpeckerError
    from woodpecker.testing.kafka import KafkaBroker

    try:
        return KafkaBroker(**options).start()
    except WoodpeckerError as error:
        _fail(str(error))


def _merged(outer: object, inner: object) -> object:
    if not isinstance(outer, Mapping) or not isinstance(inner, Mapping):
        return inner
    return {name: value for name, value in outer.items() if name not in inner} | dict(inner)


def _configured(config: pytest.Config) -> dict[str, Any]:
    """Return the arguments of ``KafkaBroker`` that pytest's configuration has."""
    _declare_settings(config.pluginmanager)
    return {
        "port": _port(config),
        **{option: _pairs(config, option) for option in ("config", "users")},
    }


def _port(config: pytest.Config) -> int:
    try:
        port = str(config.getini(f"{NAME}_port")).strip() or "0"
    except TypeError:
        _fail(f'write {NAME}_port in quotes, as in "9092"')
    if not (port.isascii() and port.isdigit() and len(port) <= 5):
        _fail(f"{NAME}_port={port!r}: give a number up to 65535")
    return int(port)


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
