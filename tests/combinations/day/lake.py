"""The Iceberg table that the day's user fills from the topic, with a catalog in SQLite."""

from contextlib import closing

from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.positions import by_key
from tests.combinations.day.topics import TOPIC

TABLE = "shop.orders"


def configure(day):
    # The fast tier imports this module without pyiceberg.
    from tests.integration.iceberg.sink_kit import name_the_catalog

    name_the_catalog(day.fixture("monkeypatch"), day.directory)


def run_sink(day):
    words = "--catalog", "lake", "--table", TABLE, "--payload", "text", "--once"
    return CliClient(day.service, day.user).json("iceberg", "run", TOPIC, *words)


def _lags(day):
    found = CliClient(day.service, day.user).json("iceberg", "status", "--count-for-s=60")
    return [(one["channel"], one["table"], one["lag"]["messages"]) for one in found]


def copy_to_the_table(day):
    """The table gets each message once, and keeps those that are trimmed from the topic."""
    from pyiceberg.catalog import load_catalog

    new = [message for message in day.sent[TOPIC] if message not in day.in_table]
    assert _lags(day) == ([(TOPIC, TABLE, len(new))] if day.in_table else [])
    assert run_sink(day)["rows"] == len(new)
    assert _lags(day) == [(TOPIC, TABLE, 0)]
    day.in_table = day.in_table + new
    with closing(load_catalog("lake")) as catalog:
        rows = catalog.load_table(TABLE).scan().to_arrow().sort_by("offset").to_pylist()
    assert by_key((row["key"].decode(), row["payload"]) for row in rows) == by_key(day.in_table)
