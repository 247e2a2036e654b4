"""Two servers for the same programs: a real Kafka, and ``woodpecker up``."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_asyncio
from tests.integration.streaming_kit import up

from woodpecker.base.host.programs import MADE
from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.peers.kafka_server import kafka_server
from woodpecker.testing.servers.process import free_port

# The records have times of the past: Kafka would delete them after a few minutes.
SETTINGS = """auto.create.topics.enable=true
log.retention.ms=-1
log.cleaner.backoff.ms=500
transaction.state.log.num.partitions=1
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
"""
# With Kafka's usual interval, each rebalance of the consumer protocol takes ten seconds.
SETTINGS += (
    "group.consumer.min.heartbeat.interval.ms=200\ngroup.consumer.heartbeat.interval.ms=200\n"
)
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")  # for programs that soon end
GET_JAVA = "to get Java 25 and Maven: micromamba install -c conda-forge openjdk=25 maven"
QUICK_ARCHIVE = "archive_interval_ms=500,archive_min_age_ms=500"
PIP_INSTALL = (sys.executable, "-m", "pip", "install", "-q")
FETCH_S = 300
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "woodpecker"


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def real(tmp_path_factory):
    """Address of a real Kafka of one node."""
    directory = tmp_path_factory.mktemp("kafka")
    server = kafka_server(directory, CACHE, settings=SETTINGS, jvm_flags=JAVA[1:])
    try:
        async with server as (address, _):
            yield address
    except NotHere as error:
        pytest.skip(f"{error}; {GET_JAVA}")


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def ours(tmp_path_factory):
    """Where ``woodpecker up`` serves Kafka's clients."""
    # The archive drops aborted messages, which Kafka goes on showing with read_uncommitted.
    service = up_for_kafka(tmp_path_factory.mktemp("woodpecker"), "archive_min_age_ms=3600000")
    try:
        yield (await service.start())["kafka"]
    finally:
        service.cleanup()


def up_for_kafka(directory, test_settings=""):
    """``woodpecker up``, not yet started. Its address ``kafka`` stays the same after a restart."""
    server = up(directory)
    server.kafka = f"127.0.0.1:{free_port()}"
    server.argv += ["--kafka", server.kafka]
    if test_settings:
        server.argv = ["env", f"WOODPECKER_TEST_SETTINGS={test_settings}", *server.argv]
    return server


def python_with(version):
    """An older Python with this version of confluent-kafka, and its environment; cached."""
    if version.startswith("2."):
        _from_conda(place := CACHE / "python-3.11", "python=3.11")
        options = "--python-version=3.11", "--only-binary=:all:"
        return str(place / "bin" / "python"), pip_installed(f"confluent-kafka=={version}", *options)
    # PyPI has it only for Pythons that are older still.
    place = CACHE / f"confluent-kafka-{version}"
    _from_conda(place, "python=3.11", f"python-confluent-kafka={version}")
    return str(place / "bin" / "python"), {}


def older_java(version):
    """The home of a Java for programs that cannot run on the newest one; cached."""
    place = CACHE / f"openjdk-{version}"
    _from_conda(place, f"openjdk={version}")
    return place / "lib" / "jvm"


def _from_conda(place, *packages):
    if not place.exists() and shutil.which("micromamba") is None:
        pytest.skip(f"{packages[-1]} comes from conda-forge: install micromamba")
    _cached(["micromamba", "create", "-y", "-q", "-c", "conda-forge", "-p"], place, *packages)


def pip_installed(requirement, *options, timeout_s=FETCH_S):
    """The environment in which Python finds this package and its dependencies; cached."""
    place = CACHE / requirement.replace("==", "-")
    _cached([*PIP_INSTALL, *options, "--target"], place, requirement, timeout_s=timeout_s)
    return {"PYTHONPATH": str(place)}


def built_by_javac(jars, *sources):
    """The command that runs the first source's class. The compiled classes are cached."""
    digest = hashlib.sha256(b"".join([bytes(jars), *map(Path.read_bytes, sources)])).hexdigest()
    classes = CACHE / f"classes-{sources[0].stem}-{digest[:16]}"
    flags = [*(f"-J{flag}" for flag in JAVA[1:]), "-proc:none", "-cp", f"{jars}/*"]
    _cached(["javac", *flags, "-d"], classes, *sources)
    return [*JAVA, "-Xmx512m", "-cp", f"{classes}:{jars}/*", sources[0].stem]


def built_by_go(program, *words, module="go"):
    """``program``, made by ``go WORDS`` of what is in the directory ``module``."""
    go = shutil.which("go") or shutil.which(MADE / "go")
    if go is None:
        pytest.skip("the clients in Go need Go 1.27: make servers")
    argv = [go, words[0], "-o", str(program), *words[1:]]
    subprocess.run(argv, cwd=Path(__file__).with_name(module), check=True, timeout=600)
    return str(program)


def node_with(package):
    """The environment in which Node.js finds this package; fetched into a cache the first time."""
    if shutil.which("npm") is None:
        pytest.skip("KafkaJS needs Node.js with npm: apt install nodejs npm")
    place = CACHE / package
    _cached(["npm", "install", "--silent", "--no-audit", "--prefix"], place, package)
    return {"NODE_PATH": str(place / "node_modules")}


def _cached(command, place, *arguments, timeout_s=FETCH_S):
    """Runs ``COMMAND PLACE ARGUMENTS`` unless ``place`` exists. It appears whole, or not at all."""
    CACHE.mkdir(parents=True, exist_ok=True)
    # Tests in other processes may want the same files at the same time.
    with open(f"{place}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if place.exists():
            return
        try:
            subprocess.run([*command, place, *arguments], check=True, timeout=timeout_s)
        except BaseException:
            shutil.rmtree(place, ignore_errors=True)
            raise
