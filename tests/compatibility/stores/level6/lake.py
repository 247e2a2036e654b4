"""An Iceberg catalog that can be unpacked in any directory.

A table names its files by their absolute locations, so the sample's locations have a scheme of their own.
"""

from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.io.pyarrow import PyArrowFileIO

TABLE = "shop.events"
SCHEME = "sample://"


class MovableFiles(PyArrowFileIO):
    def parse_location(self, location, properties=None):
        return "file", "", f"{self.properties['directory']}/{location.removeprefix(SCHEME)}"


def catalog_in(directory):
    files = {"py-io-impl": f"{__name__}.MovableFiles", "directory": str(directory)}
    uri = f"sqlite:///{directory}/catalog.db"
    return SqlCatalog("lake", uri=uri, warehouse=f"{SCHEME}warehouse", **files)


async def copy_to_table(client, directory):
    """Run a sink, and return how many rows it has added and the numbers in all rows."""
    events = await client.open_channel("shop.events")
    with catalog_in(directory) as catalog:
        added = await events.to_iceberg(TABLE, catalog=catalog, payload="text", once=True)
        rows = catalog.load_table(TABLE).scan().to_arrow()
    return added.rows, sorted(map(int, rows["payload"].to_pylist()))
