"""`channel list --sizes` counts a channel that is too large to read by its offsets."""

from __future__ import annotations

import asyncio

import pytest
from tests.integration.streaming_kit import up
from tests.unit.cli.kit import Cli

from woodpecker.base.security.credentials import Access
from woodpecker.cli.channel import sizes
from woodpecker.cli.common.output import bytes_text
from woodpecker.cli.common.stream_session import work_with_admin
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.requests import replicas


@pytest.fixture(scope="module")
def cli(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sizes")
    service = up(directory)
    try:
        asyncio.run(service.start())
        made = Cli(str(directory / "store"))
        made.address = service.address
        yield made
    finally:
        service.cleanup()


@pytest.fixture(autouse=True)
def _no_time_to_read(monkeypatch):
    monkeypatch.setattr(sizes, "COUNT_FOR_S", 0)


def fill(cli, name, *options):
    cli.ok("channel", "create", name, *options)
    for _ in range(4):
        cli.ok("produce", name, "--key", "k", *["-m", "x" * 2_000] * 15)


def row_of(cli, name):
    return " ".join(cli.ok("channel", "list", "--prefix", name, "--sizes").decode().split()[6:])


def test_the_count_comes_from_the_offsets_and_one_size_is_shown(cli):
    fill(cli, "orders", "--partitions", "3")
    cli.ok("produce", "orders:0", "-m", "a")
    cli.ok("produce", "orders:2", "-m", "b")
    (found,) = cli.json("channel", "list", "--prefix", "orders", "--sizes")
    assert (found["offsets"], found["is_exact"]) == (62, False)
    assert found["messages"] < 62
    name, count, _rate, size = row_of(cli, "orders").split(maxsplit=3)
    assert (name, count, size) == ("orders", "62", bytes_text(found["stored_bytes"]))


def test_the_snapshots_of_replicas_count(cli):
    cli.ok("channel", "create", "rows")

    async def save(admin):
        ref = replicas.ReplicaRef(channel="rows", name="state")
        begun = await admin.ask(replicas.BeginSave(replica=ref, session="s"), "save")
        fields = {"number": begun.number, "token": begun.token, "root": bytes(3_000)}
        await admin.ask(replicas.FinishSave(replica=ref, size=3_000, **fields), "save")

    asyncio.run(work_with_admin([cli.address], Access(), save))
    assert cli.json("channel", "describe", "rows")["snapshot_bytes"] == 3_000
    assert row_of(cli, "rows").endswith(bytes_text(3_000))
    assert f"{bytes_text(3_000)} in the snapshots" in cli.ok("channel", "describe", "rows").decode()


def test_trimmed_messages_are_not_counted(cli):
    fill(cli, "trimmed")
    cli.ok("channel", "trim", "trimmed", "--before", "latest", "--yes")
    for _ in range(2):
        cli.ok("produce", "trimmed", *["-m", "x" * 20_000] * 3)
    assert row_of(cli, "trimmed").startswith("trimmed 6 ")


def test_compaction_makes_it_an_upper_bound(cli):
    fill(cli, "latest", "--compact")
    assert row_of(cli, "latest").startswith("latest at most 60 ")


def test_a_client_that_is_not_told_the_ends_gets_a_lower_bound(cli, monkeypatch):
    async def refuse(*_):
        raise InvalidRequest("not served here")

    fill(cli, "hidden")
    monkeypatch.setattr(sizes, "_ends", refuse)
    assert row_of(cli, "hidden").startswith("hidden at least ")
