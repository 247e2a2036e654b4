"""Rules and fixtures for the whole suite. ``tiers.py`` decides which tests a run includes.

A skipped test is printed with its reason, which must say how to enable it. A test whose server is
not installed is skipped automatically. With ``WOODPECKER_NO_SKIPS=1``, as in CI, every skip fails.
"""

import asyncio
import functools
import os
import signal
import sys
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from typing import TYPE_CHECKING

import hypothesis
import pytest
import typer

from woodpecker.base.host.buffer_pool import BUFFERS, OVERWRITE_VARIABLE
from woodpecker.base.host.programs import ProgramMissing
from woodpecker.base.runtime.forks import import_grpc

if TYPE_CHECKING:
    from woodpecker.testing.servers.minio import MinioServer
    from woodpecker.testing.servers.seaweed import SeaweedServer

pytest_plugins = [
    "tests.garbage",
    "tests.seeds",
    "tests.cpu_times",
    "tests.tiers",
    "tests.areas",
    "tests.file_times",
    "tests.release",
    "tests.hunt",
    "woodpecker.testing.kafka_plugin",
    "woodpecker.testing.pytest_plugin",
]
# The interpreter for Windows has no xdist.
if find_spec("xdist"):
    pytest_plugins.append("tests.scheduling")

# Tests hand gRPC's objects to Woodpecker, which would use a copy if they imported gRPC first.
with suppress(ImportError):
    import_grpc()

# Unit tests use these helpers too, and may import them first.
pytest.register_assert_rewrite("tests.combinations.growth.load")

NO_SKIPS = os.environ.get("WOODPECKER_NO_SKIPS") == "1"

# By default Hypothesis fails a test whose examples are slow, and on a busy machine any can be.
hypothesis.settings.register_profile(
    "untimed",
    parent=hypothesis.settings.default,
    deadline=None,
    # Only a hunt tries new examples.
    derandomize="FIRST_SEED" not in os.environ,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("untimed")


def pytest_configure() -> None:
    """A suite that was started in the background inherits an ignored SIGINT; tests of Ctrl-C need it."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # A test that forgets its keys must not make the SDK ask a cloud's metadata service for some.
    os.environ["AWS_METADATA_ENDPOINT"] = "http://127.0.0.1:9"
    for name in ("GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"):
        os.environ[name] = "127.0.0.1:9"
    # A buffer that is reused too early then shows wrong bytes, here and in the processes of tests.
    BUFFERS.overwrites, os.environ[OVERWRITE_VARIABLE] = True, "1"


@pytest.fixture(scope="session", autouse=True)
def command_tree() -> Iterator[None]:
    """Builds the tree of commands once. Typer's runner builds it for each call, in about 50 ms."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("typer.testing._get_command", functools.cache(typer.main.get_command))
        yield


@pytest.fixture(scope="session")
def seaweed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeaweedServer]:
    """One S3 server for all tests of a worker. Each test keeps to a prefix of its own."""
    # Importing it takes longer than many runs of a single file.
    from woodpecker.testing.servers.seaweed import SeaweedServer

    server = SeaweedServer(tmp_path_factory.mktemp("seaweed"))
    asyncio.run(server.start())
    yield server
    asyncio.run(server.stop())


@pytest.fixture(scope="module")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MinioServer]:
    """A second kind of S3 server, for the tests of one file."""
    from woodpecker.testing.servers.minio import MinioServer

    server = MinioServer(tmp_path_factory.mktemp("minio"))
    asyncio.run(server.start())
    yield server
    asyncio.run(server.kill())


def _fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not NO_SKIPS or report.outcome != "skipped" or hasattr(report, "wasxfail"):
        return
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
    report.outcome = "failed"
    report.longrepr = f"{report.nodeid}: a skip is a failure here (WOODPECKER_NO_SKIPS=1): {reason}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    call: pytest.CallInfo[None],
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if call.excinfo is not None and isinstance(call.excinfo.value, ProgramMissing):
        report.outcome = "skipped"
        report.longrepr = (*report.location[:2], f"Skipped: {call.excinfo.value}")
    _fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    with ExitStack() as stack:
        # In a new clone, one worker compiles the file, and the others then load its bytecode.
        is_shared = hasattr(collector.config, "workerinput") and not sys.dont_write_bytecode
        if is_shared and isinstance(collector, pytest.Module) and os.name == "posix":
            import fcntl

            fcntl.flock(stack.enter_context(collector.path.open("rb")), fcntl.LOCK_EX)
        report = yield
    _fail_if_skipped(report)
    return report


@pytest.hookimpl(trylast=True)
def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Name a failed test at once: a run that is cut short never reaches its summary."""
    if report.failed and "PYTEST_XDIST_WORKER" not in os.environ:
        lines = report.longreprtext.strip().splitlines()
        # If the error quotes the output of a process, the cause is at its end.
        errors = [line[:300] for line in lines if line.startswith("E ")]
        ending = errors[:3] + errors[3:][-12:] or lines[-3:]
        named = f"\nFAILED {report.nodeid} ({report.when}, {report.duration:.0f} s)"
        sys.stdout.write("\n  ".join([named, *ending]) + "\n")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for report in terminalreporter.stats.get("passed", []):
        for name, text in report.user_properties:
            if name == "notice":
                terminalreporter.line(f"{report.location[0]}: {text}")
    skipped = terminalreporter.stats.get("skipped", [])
    if not skipped:
        return
    terminalreporter.section("not run, and how to run it")
    reasons = Counter(
        str(report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr)
        for report in skipped
    )
    for reason, count in sorted(reasons.items()):
        terminalreporter.line(f"{count:4}  {reason.removeprefix('Skipped: ')}")
