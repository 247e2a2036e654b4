"""The fixture ``woodpecker_kafka`` works in a user's project, and costs nothing where it is not used."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from tests.docs.pages import ROOT, blocks
from tests.tiers import size

from woodpecker.base.host.ports import free_port

ORDERS = Path(__file__).parent / "user_project" / "orders.py"
AS_MACOS = ROOT / "tests/compatibility/portable/as_macos"
UNUSED = """
import sys

def test_little_is_loaded():
    ours = {name for name in sys.modules if name.startswith("woodpecker")}
    assert ours == {"woodpecker", "woodpecker.testing", "woodpecker.testing.kafka_plugin"}

def test_the_library_keeps_its_bytecode():
    from woodpecker import errors

    assert type(errors.__loader__).__name__ == "SourceFileLoader"
"""
CONFIGURED = """
from unittest import mock

import pytest
from confluent_kafka import Producer

pytestmark = pytest.mark.woodpecker_kafka(port=0, config={"num.partitions": 3, "node.id": 7})

@pytest.fixture(autouse=True)
def nothing_works():
    with mock.patch("subprocess.Popen"), mock.patch("time.sleep"), mock.patch("socket.socket"):
        yield

def shape(broker):
    found = Producer({"bootstrap.servers": broker.bootstrap_servers}).list_topics("t", 60)
    return list(found.brokers), len(found.topics["t"].partitions)

def test_the_module(woodpecker_kafka):
    assert shape(woodpecker_kafka) == ([7], 3)

@pytest.mark.woodpecker_kafka(config={"KAFKA_NUM_PARTITIONS": 4})
def test_the_closest_marker(woodpecker_kafka, woodpecker_kafka_session):
    assert shape(woodpecker_kafka) == ([7], 4)
    assert shape(woodpecker_kafka_session) == ([1], 2)
"""
UNCHANGED = """
from confluent_kafka import Producer

def test_a_topic_is_created():
    assert Producer({"bootstrap.servers": "localhost:9092"}).list_topics("kept", 60).topics

def test_it_is_kept(woodpecker_kafka_session):
    assert woodpecker_kafka_session.records("kept") == []
"""
PROBE = """
import socket

with socket.socket() as probe:
    IS_UP = probe.connect_ex(("127.0.0.1", 9092)) == 0
"""
SKIPPED_WITHOUT_KAFKA = """
import pytest
from conftest import IS_UP

@pytest.mark.skipif(not IS_UP, reason="Kafka is not running")
@pytest.mark.parametrize("number", range(2))
def test_it(number, FIXTURE):
    assert FIXTURE.bootstrap_servers == "127.0.0.1:9092"
"""
MISTAKES = """
import pytest

@pytest.mark.woodpecker_kafka(partitions=2)
def test_a(woodpecker_kafka): ...

@pytest.mark.woodpecker_kafka(config={"num.partition": 2})
def test_b(woodpecker_kafka): ...

@pytest.mark.woodpecker_kafka(port=0)
def test_c(woodpecker_kafka_session): ...
"""


@pytest.fixture
def project(tmp_path):
    """A directory in which pytest finds the plugin as it does after an installation."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    ((name, module),) = settings["project"]["entry-points"]["pytest11"].items()
    metadata = tmp_path / "woodpecker_wal-0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: woodpecker-wal\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text(f"[pytest11]\n{name} = {module}\n")
    (metadata / "RECORD").write_text("woodpecker/__init__.py,,\n")
    (tmp_path / "woodpecker").symlink_to(ROOT / "src" / "woodpecker")
    return tmp_path


def run_pytest(directory, *args, python=sys.executable, code=0, **env):
    done = subprocess.run(
        [python, "-m", "pytest", "-q", "-p", "no:asyncio", "-p", "no:hypothesispytest", *args],
        cwd=directory, env=os.environ | env, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_the_manual_and_a_run_that_does_not_use_the_fixture(project):
    (project / "test_a.py").write_text(UNUSED)
    assert "2 passed" in run_pytest(project, "-W", "error")
    (project / "test_a.py").write_text("\n".join(blocks("docs/guides/test-broker.md", "python")))
    (project / "conftest.py").write_text('pytest_plugins = ["woodpecker.testing.kafka_plugin"]')
    assert "5 passed" in run_pytest(project, "-W", "error")


def test_the_manuals_configuration_and_markers(project):
    (settings,), port = blocks("docs/guides/test-broker.md", "toml"), str(free_port())
    (project / "pyproject.toml").write_text(settings.replace("9092", port))
    (project / "test_a.py").write_text(CONFIGURED)
    (project / "test_b.py").write_text(UNCHANGED.replace("9092", port))
    assert "4 passed" in run_pytest(project, "-W", "error", "--strict-markers")


@pytest.mark.slow
def test_wrong_markers_and_settings_are_named(project):
    (project / "test_a.py").write_text(MISTAKES)
    output = run_pytest(project, code=1)
    for text in ("only the keywords port", "did you mean num.partitions", "does not apply to"):
        assert text in output
    assert "write NAME=VALUE" in run_pytest(project, "-o", "woodpecker_kafka_users=ann", code=1)
    assert "give a number" in run_pytest(project, "-o", "woodpecker_kafka_port=x", code=1)


def write_suite_that_skips(project, fixture):
    port = str(free_port())
    (project / "pytest.ini").write_text(f"[pytest]\nwoodpecker_kafka_port = {port}")
    (project / "conftest.py").write_text(PROBE.replace("9092", port))
    tests = SKIPPED_WITHOUT_KAFKA.replace("9092", port).replace("FIXTURE", fixture)
    (project / "test_a.py").write_text(tests)


@pytest.mark.parametrize(
    ("fixture", "flags"),
    [
        ("woodpecker_kafka_session", []),
        ("woodpecker_kafka", []),
        pytest.param("woodpecker_kafka", ["-n2", "--dist=loadfile"], marks=pytest.mark.slow),
    ],
)
def test_a_fixed_port_is_served_before_anything_is_imported(project, fixture, flags):
    write_suite_that_skips(project, fixture)
    assert "2 passed" in run_pytest(project, *flags)


def test_a_fixed_port_that_cannot_be_served_fails_a_suite_that_would_skip(project):
    write_suite_that_skips(project, "woodpecker_kafka_session")
    output = run_pytest(project, "-o", "woodpecker_kafka_config=num.partition=2", code=4)
    assert "did you mean num.partitions" in output


def test_a_wrong_setting_only_warns_a_run_that_needs_no_broker(project):
    (project / "test_a.py").write_text("def test_a(): ...")
    assert "give a number" in run_pytest(project, "-W", "error", "-o", "woodpecker_kafka_port=x")


def test_a_fixture_can_be_imported_without_the_plugin(project):
    (project / "pytest.ini").write_text("[pytest]\nwoodpecker_kafka_config = create.topics=t:1:1")
    (project / "test_a.py").write_text(
        "from woodpecker.testing.kafka_plugin import woodpecker_kafka, woodpecker_kafka_session\n"
        "def test_a(woodpecker_kafka, woodpecker_kafka_session):\n"
        "    assert woodpecker_kafka.records('t') == woodpecker_kafka_session.records('t') == []"
    )
    assert "1 passed" in run_pytest(project, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")


def test_without_the_extra_the_fixture_says_how_to_get_it(project):
    (project / "crc32c.py").write_text("raise ImportError")
    (project / "test_a.py").write_text("def test_a(woodpecker_kafka): ...")
    assert "pip install 'woodpecker-wal[kafka]'" in run_pytest(project, code=1)


@pytest.mark.slow
@pytest.mark.parametrize("system", ["macos", pytest.param("linux", marks=pytest.mark.slow)])
def test_three_clients_under_xdist(project, system):
    count = size(3, full=100)
    shutil.copy(ORDERS, project / "test_orders.py")
    env = {"PYTHONPATH": str(AS_MACOS)} if system == "macos" else {}
    assert f"{count} passed" in run_pytest(project, "-n", "2", TESTS=str(count), **env)


@pytest.mark.slow
def test_a_clean_installation_has_the_fixture(tmp_path):
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    python = tmp_path / "venv" / "bin" / "python"
    install = [python, "-m", "pip", "install", "-q", f"{ROOT}[kafka]", "pytest", "confluent-kafka"]
    subprocess.run(install, check=True)
    (tmp_path / "test_a.py").write_text("\n".join(blocks("docs/guides/test-broker.md", "python")))
    (tmp_path / "unused.py").write_text(UNUSED)
    assert "5 passed" in run_pytest(tmp_path, "test_a.py", python=python)
    assert "2 passed" in run_pytest(tmp_path, "unused.py", python=python)
