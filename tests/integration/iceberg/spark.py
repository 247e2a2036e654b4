"""A real Spark in another process, whose session is created by the first block of docs/reference/spark.md."""

import asyncio
import fcntl
import json
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import PIPE

import pyarrow.parquet
from tests.docs import pages
from tests.integration.iceberg.lakes import AWS_ENV, NAME, SQLITE, jars_of
from tests.kafka.conftest import CACHE, older_java, pip_installed
from tests.processes import clean_env, running_async

PAGE = "docs/reference/spark.md"
# Iceberg has no package for a later Spark, and the Hadoop in this one fails on Java 25.
PYSPARK, JAVA_VERSION = "pyspark==4.1.4", 21
# By default, Spark also looks for packages in a repository of its own.
ONLY_MAVEN_CENTRAL = """<ivysettings>
<settings defaultResolver="central"/>
<resolvers><ibiblio name="central" m2compatible="true"/></resolvers>
</ivysettings>
"""


class SparkError(Exception):
    """A block of code has raised an exception in Spark's process."""


class Spark:
    def __init__(self, process, directory):
        self._process = process
        self._directory = directory

    async def run(self, source):
        """Runs Python in Spark's process, and returns the value of its last expression."""
        self._process.stdin.write(json.dumps(source).encode() + b"\n")
        line = await self._process.stdout.readline()
        assert line, (self._directory / "spark.log").read_text()[-3000:]
        reply = json.loads(line)
        if "error" in reply:
            raise SparkError(reply["error"][:5000])
        return reply["value"]

    async def rows(self, frame):
        """Returns the rows of a small data frame, which is given as an expression."""
        return await self.run(f"[row.asDict(True) for row in ({frame}).collect()]")

    async def sql(self, query):
        return await self.rows(f"spark.sql({query!r})")

    async def to_arrow(self, frame):
        """Returns a data frame of any size, with its types."""
        with tempfile.TemporaryDirectory(dir=self._directory) as scratch:
            await self.run(f"({frame}).write.parquet('{scratch}/rows')")
            return pyarrow.parquet.read_table(f"{scratch}/rows")


@asynccontextmanager
async def spark_on(lake, directory):
    """Starts Spark with the catalog of ``lake``. The first run installs it into a cache."""
    directory = directory / "spark"
    directory.mkdir()
    (directory / "ivy.xml").write_text(ONLY_MAVEN_CENTRAL)
    settings = {
        "spark.master": "local[2]",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.local.dir": directory,
        "spark.driver.extraJavaOptions": f"-XX:TieredStopAtLevel=1 -Djava.io.tmpdir={directory}",
        "spark.driver.extraClassPath": f"{await jars_of(SQLITE)}/*",
        "spark.jars.ivy": CACHE / "ivy",
        "spark.jars.ivySettings": directory / "ivy.xml",
        "spark.sql.shuffle.partitions": 2,
        "spark.sql.parquet.outputTimestampType": "TIMESTAMP_MICROS",
    }
    lines = (f"{name} {value}\n" for name, value in settings.items())
    (directory / "spark-defaults.conf").write_text("".join(lines))
    env = clean_env(
        **AWS_ENV,
        **await asyncio.to_thread(pip_installed, PYSPARK),
        JAVA_HOME=str(await asyncio.to_thread(older_java, JAVA_VERSION)),
        SPARK_CONF_DIR=str(directory),
        SPARK_LOCAL_IP="127.0.0.1",
        PYSPARK_PYTHON=sys.executable,
        TZ="UTC",
    )
    # With -P, the modules of this folder cannot hide those that Spark imports.
    argv = [sys.executable, "-P", str(Path(__file__).with_name("spark_shell.py"))]
    options = {"stdin": PIPE, "stderr": directory / "spark.log", "cwd": directory, "limit": 1 << 24}
    # The JVM ends when its pipe to the Python process closes.
    async with running_async(argv, env=env, **options) as process:
        spark = Spark(process, directory)
        # Sessions that start together would spoil each other's downloads in Ivy's cache.
        with (CACHE / "ivy.lock").open("w") as lock:
            await asyncio.to_thread(fcntl.flock, lock, fcntl.LOCK_EX)
            await spark.run(_session_block(lake))
        yield spark


def _session_block(lake):
    """Returns the manual's block, with the addresses of the test's own servers."""
    [block] = pages.blocks(PAGE, "python", section="Start a session")
    exchanged = {
        '"rest"': lake.java_properties["type"],
        '"http://localhost:8181"': lake.java_properties["uri"],
        '"s3://lake/tables"': lake.warehouse,
        '"http://localhost:8333"': lake.s3_endpoint,
    }
    for printed, actual in exchanged.items():
        assert printed in block
        block = block.replace(printed, repr(actual))
    assert f"spark.sql.catalog.{NAME}" in block
    return block
