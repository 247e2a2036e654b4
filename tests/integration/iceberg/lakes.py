"""Real Iceberg catalogs whose tables are on the S3 test server, with the settings of their clients.

The slow tier installs Iceberg's reference REST catalog, Spark and DuckDB's extensions into
``~/.cache/woodpecker``.
"""

import asyncio
import subprocess
import tempfile
import uuid
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

import polars as pl
import pytest
from pyiceberg.catalog import load_catalog
from tests.kafka.conftest import CACHE, GET_JAVA, built_by_javac

from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.peers.kafka_server import maven_jars
from woodpecker.testing.servers.process import ServerProcess, free_port
from woodpecker.testing.servers.seaweed import SeaweedServer

NAME = "lake"
ICEBERG = "1.12.0"
SQLITE = "org.xerial:sqlite-jdbc:3.55.0.0"
REGION = "us-east-1"
# Without keys and a region, the AWS SDKs would ask a cloud's metadata service for them.
AWS_ENV = {
    "AWS_ACCESS_KEY_ID": SeaweedServer.ACCESS_KEY,
    "AWS_SECRET_ACCESS_KEY": SeaweedServer.SECRET_KEY,
    "AWS_REGION": REGION,
    "AWS_EC2_METADATA_DISABLED": "true",
}


@dataclass(frozen=True)
class Lake:
    """A catalog named ``lake``. Its ``kind`` is ``sql`` or ``rest``."""

    kind: str
    uri: str
    warehouse: str
    s3_endpoint: str

    @property
    def properties(self):
        """The catalog's properties for pyiceberg."""
        return {
            "type": self.kind,
            "uri": self.uri,
            "warehouse": self.warehouse,
            "s3.endpoint": self.s3_endpoint,
            # Without a region, pyiceberg asks Amazon where the bucket is, despite the endpoint.
            "s3.region": REGION,
            "s3.access-key-id": SeaweedServer.ACCESS_KEY,
            "s3.secret-access-key": SeaweedServer.SECRET_KEY,
        }

    @property
    def env(self):
        """The environment in which pyiceberg finds the catalog by its name."""
        variables = {
            f"PYICEBERG_CATALOG__{NAME}__{key}".replace(".", "__").replace("-", "_").upper(): value
            for key, value in self.properties.items()
        }
        return AWS_ENV | variables

    @property
    def java_properties(self):
        """The catalog's properties for Iceberg's Java library, which Spark uses."""
        found = {
            "type": self.kind,
            "uri": self.uri,
            "warehouse": self.warehouse,
            "io-impl": "org.apache.iceberg.aws.s3.S3FileIO",
            "s3.endpoint": self.s3_endpoint,
            "s3.path-style-access": "true",
        }
        if self.kind == "sql":
            path = self.uri.removeprefix("sqlite:///")
            found |= {"type": "jdbc", "uri": f"jdbc:sqlite:{path}?busy_timeout=30000"}
        return found

    def open(self):
        """Returns pyiceberg's catalog, for a ``with`` block."""
        return closing(load_catalog(NAME, **self.properties))

    def load(self, table):
        with self.open() as catalog:
            return catalog.load_table(table)

    def read_with_polars(self, table):
        return pl.scan_iceberg(self.load(table)).collect().to_arrow()


async def jars_of(*coordinates):
    try:
        return await maven_jars(CACHE, coordinates)
    except NotHere as error:
        pytest.skip(f"{error}; {GET_JAVA}")


@asynccontextmanager
async def sql_lake(seaweed, directory):
    """A SQL catalog in SQLite."""
    warehouse = f"s3://bucket/lake-{uuid.uuid4().hex}"
    lake = Lake("sql", f"sqlite:///{directory}/catalog.db", warehouse, seaweed.endpoint)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (AWS_ENV | {"POLARS_ICEBERG_PLANNER": "pyiceberg"}).items():
            patch.setenv(name, value)
        # This creates the catalog's own tables, so that later clients do not race to do that.
        with lake.open():
            yield lake


@asynccontextmanager
async def rest_lake(seaweed, directory):
    """Apache Iceberg's reference REST catalog, which keeps its state in a SQL catalog."""
    jars = await jars_of(
        SQLITE,
        "org.eclipse.jetty.ee10:jetty-ee10-servlet:12.1.16",
        "org.apache.hadoop:hadoop-client-api:3.5.0",
        *(f"org.apache.iceberg:iceberg-{part}:{ICEBERG}" for part in ("aws-bundle", "aws", "core")),
    )
    await asyncio.to_thread(_add_servlet, jars)
    java = await asyncio.to_thread(
        built_by_javac, jars, Path(__file__).with_name("RestCatalog.java")
    )
    port = free_port()
    uri = f"http://127.0.0.1:{port}"
    async with sql_lake(seaweed, directory) as behind:
        argv = [*java, str(port), *map("=".join, behind.java_properties.items())]
        server = ServerProcess(argv, ready_url=f"{uri}/v1/config", data_dir=directory / "rest")
        await server.start()
        try:
            yield Lake("rest", uri, behind.warehouse, seaweed.endpoint)
        finally:
            await server.stop()


def _add_servlet(jars):
    """Fetches the jar of Iceberg's own tests, in which it publishes the REST catalog."""
    name = f"iceberg-core-{ICEBERG}-tests.jar"
    if (jars / name).exists():
        return
    artifact = f"-Dartifact=org.apache.iceberg:iceberg-core:{ICEBERG}:jar:tests"
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        argv = ["mvn", "-q", "-B", "dependency:copy", artifact, f"-DoutputDirectory={scratch}"]
        subprocess.run(argv, cwd=scratch, check=True, timeout=300)
        Path(scratch, name).rename(jars / name)
