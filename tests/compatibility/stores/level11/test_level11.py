"""What feature level 11 stores is there, and can still be used. An archive is named by its commit."""

import asyncio
import json
import subprocess
from collections import Counter
from pathlib import Path

import pytest
from tests.compatibility.stores.level7.write_store import ignore
from tests.compatibility.stores.level11.write_store import KEYS, REPLICAS, State, grow
from tests.tiers import in_ci
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.cli.common.exits import CODES
from woodpecker.log.read.written import written_batches
from woodpecker.streaming import Standalone
from woodpecker.streaming.core.batch_meta import Grow, JudgedData
from woodpecker.streaming.core.tables.holds import ChangeHold
from woodpecker.streaming.node.read.log_batch import pieces_of

KEYS_WITH_CONDITIONS = ["archived", "in the log"]


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.tar.xz")), ids=lambda path: path.name)
def unpacked(request, tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", request.param], check=True)
    return tmp_path


def payloads(words, partition=None):
    return [f"{word}-{at}" for word in words for at in range(2) if partition in (None, at)]


async def check_snapshots(client, bookmark):
    accounts = await client.open_channel("accounts")
    left = [one.payload.decode() async for one in accounts.consume(end="tail")]
    assert sorted(left) == payloads("de")
    described = {one.name: one for one in await accounts.replicas()}
    assert described.keys() == REPLICAS.keys()
    resumed = State()
    async with resumed.follow(accounts, "memory", resume=bookmark):
        assert (resumed.loaded, sorted(resumed.payloads)) == (None, payloads("e"))
    for name, (kind, partition) in REPLICAS.items():
        assert (described[name].holds_messages, described[name].problem) == (True, None)
        _, older = described[name].snapshots
        channel, past = accounts if partition is None else accounts.partition(partition), State()
        loading = {
            k: v for k, v in getattr(past, kind)().items() if k not in ("save", "checkpoint")
        }
        async with channel.replica(past.apply, name=name, until=older.bookmark, **loading):
            assert past.loaded == payloads("abc", partition)
        for saved in ("abcd", "abcde"):
            async with (state := State()).follow(accounts, name) as replica:
                assert state.loaded == payloads(saved, partition)
                assert sorted(state.payloads) == payloads("abcde", partition)
                await replica.snapshot()


async def check_conditions(client, facts, is_original):
    orders = await client.open_channel("orders")
    found = [
        (one.offset, one.key.decode(), one.payload) async for one in orders.consume(end="tail")
    ]
    accepted = [(key, one) for key in KEYS_WITH_CONDITIONS for one in (b"open", b"paid", b"packed")]
    assert found == [(offset, *one) for offset, one in enumerate(accepted)]
    async with orders.producer("till-in the log") as producer:
        for key in KEYS_WITH_CONDITIONS:
            with pytest.raises(wp.Conflict):
                await producer.send(b"late", key=key, unchanged_since=position(facts[key][0]))
        since = position(facts["in the log"][1]) if is_original else await orders.read_point()
        await producer.send(b"shipped", key="in the log", unchanged_since=since)


def position(text):
    return wp.Position.from_string(text)


async def check_cuts(client):
    clicks = await client.open_channel("clicks")
    assert clicks.partitions == 5
    # Partition 2 was added at the first cut, and so has only the second.
    for number in (0, 2):
        with pytest.raises(wp.InvalidRequest, match="accept_growth"):
            await clicks.partition(number).replica(ignore)
    await grow(client, 6)
    found = [one async for one in (await client.open_channel("clicks")).consume(end="tail")]
    assert [int(one.payload) for one in found] == [count for count in (2, 3, 5, 6) for _ in KEYS]
    assert Counter(one.key.decode() for one in found) == dict.fromkeys(KEYS, 4)


async def check(unpacked, name, *, is_original=False):
    facts = json.loads((unpacked / "facts.json").read_text())
    async with (
        wp.connect(unpacked / name) as store,
        Standalone(store) as alone,
        alone.connect() as client,
    ):
        await check_snapshots(client, facts["bookmark"])
        await check_conditions(client, facts, is_original)
        await check_cuts(client)
        letters = await client.open_channel("jobs.dead-letters")
        (letter,) = [one async for one in letters.consume(end="tail")]
        assert letter.properties[b"woodpecker.dead.id"].decode() == facts["job"]


def users_of(cli):
    return [one["name"] for one in cli.json("user", "list")]


async def test_the_log_has_each_new_kind_of_record_but_not_the_first_round(unpacked):
    async with wp.connect(unpacked / "store", read_only=True) as store:
        log = await store.open_log("stream.p0")
        first, _ = map(position, json.loads((unpacked / "facts.json").read_text())["archived"])
        assert await log.earliest() > first.seq
        batches = written_batches(log, await log.earliest(), await log.tail())
        pieces = [piece async for batch in batches for piece in pieces_of(batch, log.name)]
    assert {Grow, JudgedData, ChangeHold} <= {type(one.meta.column.body) for one in pieces}


def test_the_store_is_read_and_written(unpacked):
    assert users_of(Cli(str(unpacked / "store"))) == ["stays"]
    asyncio.run(check(unpacked, "store", is_original=True))


@pytest.mark.parametrize("source", ["backup", "place"])
def test_its_backups_are_restored(unpacked, source):
    cli, path = Cli(str(unpacked / "restored")), unpacked / source
    done = cli("restore", "--confirm-users", path.as_uri() if source == "place" else str(path))
    assert done.exit_code == 0, done.output
    assert users_of(cli) == ["stays"]
    asyncio.run(check(unpacked, "restored"))


@pytest.mark.parametrize("metadata", in_ci(["outdated"], ["outdated", "lost"]))
def test_a_repair_finds_everything_in_its_objects(unpacked, metadata):
    for file in unpacked.glob("store/metadata.sqlite*"):
        file.unlink()
    if metadata == "outdated":
        (unpacked / "outdated.sqlite").rename(unpacked / "store/metadata.sqlite")
    cli = Cli(str(unpacked / "store"))
    # These releases wrote no notes of their topics.
    assert "has lost the settings of" in cli.fails(CODES["corrupt"], "repair", "--yes")
    done = cli("repair", "--yes")
    assert done.exit_code == 0, done.output
    assert users_of(cli) == (["stays"] if metadata == "outdated" else [])
    asyncio.run(check(unpacked, "store"))
