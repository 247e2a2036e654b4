"""What holds for a local directory holds on a default mount."""

import asyncio
import subprocess
from pathlib import Path

import pytest
from tests import large_objects
from tests.faults.nfs.guest import PYTEST, ROOT
from tests.faults.nfs.network import Share

OPTIONS = ["-p", "pytest_asyncio.plugin", "--asyncio-mode=auto", "--basetemp=/mnt/nfs/tests"]
OPTIONS += ["-o", "asyncio_default_fixture_loop_scope=function"]


def check_on_nfs(*arguments):
    argv = [*PYTEST, *OPTIONS, "--durations=3", *arguments]
    assert Share().machine().call(subprocess.call, argv, cwd=ROOT) == 0


@pytest.mark.slow
def test_the_stores_conform():
    check_on_nfs(
        "tests/conformance/test_object_stores.py::TestLocal",
        "tests/conformance/test_metadata_stores.py::TestObjectsInDirectory",
        "tests/conformance/test_segment_stores.py::TestObjectInDirectory",
    )


def exercise_large_objects():
    asyncio.run(large_objects.exercise(Path("/mnt/nfs/store")))


@pytest.mark.slow
def test_large_objects_come_back_whole():
    Share().machine().call(exercise_large_objects)


@pytest.mark.slow
def test_the_examples_of_the_readme_work():
    fixtures = ["-p", "tests.docs.conftest", "-p", "woodpecker.testing.kafka_plugin"]
    check_on_nfs(*fixtures, "tests/docs/test_readme.py")


@pytest.mark.slow
def test_an_append_takes_nine_operations():
    machine = Share().machine()
    writer = machine.connect(background=False).create_log("orders").open_writer()
    counts = []
    for _ in range(101):
        before = machine.operations()
        writer.append(bytes(1024))
        counts.append(machine.operations() - before)
    # The median leaves out the heartbeats, whose number depends on the machine's speed.
    median = sorted(counts, key=lambda count: count.total())[50]
    print(f"An append takes {median.total()} operations: {dict(median)}")
    assert 0 < median.total() <= 9
