"""A channel comes back alone from the backup of a store at any feature level."""

import asyncio
import subprocess
from pathlib import Path

import pytest

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.streaming.core.channels.topic_attributes import INHERITED
from woodpecker.tools import backup
from woodpecker.tools.backup.extracting import active_channels
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import DirectorySource

HERE = Path(__file__).parent
ARCHIVES = [
    HERE / "73890b9.tar.xz",
    *HERE.glob("offsets/*.tar.xz"),
    *sorted(HERE.glob("level*/*.tar.xz")),
]


async def contents(client, name):
    channel = await client.open_channel(name)
    messages = sorted(
        [
            (m.partition_number, m.position, m.key, bytes(m.payload))
            async for m in channel.consume(end="tail")
        ]
    )
    # A topic that follows the default retention follows that of its new cluster.
    attributes = {**channel.attributes, INHERITED: INHERITED in channel.attributes}
    names = sorted(one.name for one in await channel.subscriptions())
    # Below level 11, a subscription stands for a replica and its snapshots.
    unadopted = [name for name in names if name.startswith("replica.")]
    replicas = {name.removeprefix("replica.").partition("@")[0] for name in unadopted}
    replicas |= {one.name for one in await channel.replicas() if one.snapshots}
    return messages, attributes, [name for name in names if name not in unadopted], replicas


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: str(path.relative_to(HERE)))
async def test_each_channel_is_the_same_as_after_a_whole_restore(archive, tmp_path):
    await asyncio.to_thread(subprocess.run, ["tar", "-C", tmp_path, "-xf", archive], check=True)
    # The store of a cluster needs its LogStore nodes, so the local one is taken.
    (old,) = (
        one.parent
        for one in tmp_path.glob("**/store/metadata.sqlite")
        if "cluster" not in one.relative_to(tmp_path).parts
    )
    async with wp.connect(old, read_only=True) as store:
        await backup.back_up(store, tmp_path / "saved", lambda *_: None)
    source = DirectorySource(tmp_path / "saved")
    names = [one.name for one in active_channels(source).values() if not one.topic]
    assert names
    async with wp.connect(tmp_path / "whole") as whole, wp.connect(tmp_path / "new") as new:
        choices = Choices(confirms_users=True)
        await backup.restore(whole, tmp_path / "saved", lambda *_: None, choices=choices)
        async with (
            Standalone(whole) as first,
            first.connect() as expected,
            Standalone(new) as second,
            second.connect() as client,
        ):
            parts = Parts(channels={name: name for name in names})
            await restore_parts(new, client.environment, source, parts, lambda *_: None)
            for name in names:
                assert await contents(client, name) == await contents(expected, name), name
