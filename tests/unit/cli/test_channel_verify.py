"""``channel verify`` on a directory whose service has archived a channel with two partitions."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

import woodpecker as wp
from woodpecker.streaming import standalone
from woodpecker.streaming.standalone import Standalone


@pytest.fixture
def archive(cli, monkeypatch) -> list[Path]:
    """The files of the archive."""
    quick = replace(
        standalone.SETTINGS, first_pchannels=1, archive_interval_ms=20, archive_min_age_ms=0
    )
    monkeypatch.setattr(standalone, "SETTINGS", quick)

    async def write() -> None:
        async with wp.connect(cli.store) as store, Standalone(store) as service:
            async with service.connect() as client:
                channel = await client.create_channel("orders", partitions=2)
                async with channel.producer() as producer:
                    for number in range(20):
                        producer.submit(b"order %d" % number, key=b"%d" % number)
            (owner,) = service._member.node.owners.values()
            while owner.leader.sequencer.fold.uncopied:
                await asyncio.sleep(0.01)

    asyncio.run(write())
    return sorted(Path(cli.store).glob("**/archive/*"))


def test_a_sound_archive_is_counted_and_damage_is_named(cli, archive):
    found = cli.json("channel", "verify", "orders")
    assert (found["name"], found["messages"]) == ("orders", 20)
    assert found["bytes"] == sum(path.stat().st_size for path in archive)
    assert "no channel 'other'" in cli("channel", "verify", "other").stderr

    archive[0].write_bytes(archive[0].read_bytes().replace(b"order", b"ORDER", 1))
    damaged = cli("channel", "verify", "orders")
    assert damaged.exit_code != 0
    assert "channel 'orders" in damaged.stderr
    assert "fails its checksum" in damaged.stderr

    archive[0].unlink()
    lost = cli("channel", "verify", "orders")
    assert lost.exit_code == damaged.exit_code
    assert "has no object" in lost.stderr
