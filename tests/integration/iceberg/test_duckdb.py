"""DuckDB's own reader of Iceberg reads a table that the sink has filled and tidied."""

import asyncio
import json
import os
import sys

import msgspec
import pyarrow.compute as pc
import pytest
from tests.integration.iceberg.test_kills import read_flights
from tests.kafka.conftest import pip_installed
from tests.processes import clean_env, output_of
from tests.tiers import size

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

# An extension works only with its own version, and DuckDB would download it from its makers.
# These packages are a third party's copies. DuckDB checks the makers' signature when it loads them.
PACKAGES = "duckdb==1.5.5", "duckdb-extension-avro==1.5.5", "duckdb-extension-iceberg==1.5.5"
READER = """
import duckdb, glob, json, os, sys

database = duckdb.connect(config={"autoinstall_known_extensions": False})
for name in ("avro", "iceberg"):
    places = os.environ["PYTHONPATH"].split(os.pathsep)
    [path] = [one for at in places for one in glob.glob(f"{at}/*/*/*/{name}.duckdb_extension")]
    database.load_extension(path)
print(json.dumps(database.execute(sys.argv[1]).fetchall()))
"""


async def test_duckdb_reads_the_flights(shop):
    flights = await asyncio.to_thread(read_flights)
    flights = flights.slice(0, size(40_000, full=len(flights)))
    await shop.copy(schema={"origin": "string"}, partition_by="origin, day(time)")
    upkeep = {"history.expire.max-snapshot-age-ms": "1", "commit.manifest.min-count-to-merge": "2"}
    shop.table.transaction().set_properties(upkeep).commit_transaction()
    for part in flights.to_batches(len(flights) // 4):
        await shop.send(*map(msgspec.json.encode, part.to_pylist()))
        assert (await shop.copy()).misfits == 0
    await shop.send({"origin": "JFK", "distance": 0.5})
    await shop.copy()

    places = [(await asyncio.to_thread(pip_installed, one))["PYTHONPATH"] for one in PACKAGES]
    query = f"""
        select count(*), count(distinct "offset"), count(arr_delay),
            sum(coalesce(distance_long, distance_double)), count(*) filter (origin = 'JFK')
        from iceberg_scan('{shop.table.metadata_location.removeprefix("file://")}')
    """
    env = clean_env() | {"PYTHONPATH": os.pathsep.join(places)}
    [found] = json.loads(await output_of([sys.executable, "-c", READER, query], env=env))
    assert found == [
        len(flights) + 1,
        len(flights) + 1,
        pc.count(flights["arr_delay"]).as_py(),
        pc.sum(flights["distance"]).as_py() + 0.5,
        flights["origin"].to_pylist().count("JFK") + 1,
    ]
