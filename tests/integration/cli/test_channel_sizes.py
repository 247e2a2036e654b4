"""`channel list --sizes` takes its figures from the leaders' counters."""

import asyncio

import pytest
from tests.integration.access.access_kit import GRANTS, TOPIC, Secured
from tests.integration.streaming_kit import up
from tests.unit.cli.kit import Cli

from woodpecker.base.security.credentials import Access
from woodpecker.cli.common.output import bytes_text
from woodpecker.cli.common.stream_session import work_with_admin
from woodpecker.streaming.client import read_points
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests import DeleteChannel, replicas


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


def fill(cli, name, *options):
    cli.ok("channel", "create", name, *options)
    for _ in range(4):
        cli.ok("produce", name, "--key", "k", *["-m", "x" * 2_000] * 15)


def row_of(cli, name):
    return " ".join(cli.ok("channel", "list", "--prefix", name, "--sizes").decode().split()[5:])


def test_the_count_comes_from_the_offsets_and_one_size_is_shown(cli):
    fill(cli, "orders", "--partitions", "3")
    cli.ok("produce", "orders:0", "-m", "a")
    cli.ok("produce", "orders:2", "-m", "b")
    (found,) = cli.json("channel", "list", "--prefix", "orders", "--sizes")
    assert (found["messages"], found["offsets"], found["messages_s"]) == (62, 62, 62 / 60)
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


def test_a_channel_that_is_deleted_meanwhile_is_left_out(cli, monkeypatch):
    async def delete_first(env, partitions, **options):
        await ask_coordinator(env, DeleteChannel(name="brief", request="once"), "delete")
        return await ask(env, partitions, **options)

    for name in ("brief", "briefer"):
        cli.ok("channel", "create", name, "--partitions", "2")
    ask = read_points.existing_points
    monkeypatch.setattr(read_points, "existing_points", delete_first)
    assert row_of(cli, "brief") == "briefer 0 0.0 0 B"


def test_users_get_the_sizes_of_the_channels_that_they_see(tmp_path, monkeypatch):
    service = Secured(tmp_path)
    try:
        asyncio.run(service.start({user: GRANTS[user] for user in ("write", "shop", "nobody")}))
        found = {}
        for user, key in service.keys.items():
            monkeypatch.setenv("WOODPECKER_KEY", key)
            listed = Cli(service.store).json("channel", "list", "--sizes")
            found[user] = {one["name"]: one["messages"] for one in listed}
    finally:
        service.process.cleanup()
    assert found == {"write": {TOPIC: 3}, "shop": {"shop": 3}, "nobody": {}}
