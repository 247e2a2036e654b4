"""A store whose archive has linked files moves to a share, where nothing new is linked."""

import asyncio
from pathlib import Path

import pytest
from tests.faults.nfs.network import STORE, Share
from tests.kit.linked_files import linked_files
from tests.simulation.linked_store import KAFKA, LARGE_BYTES, SMALL, Channels, faster, filled
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming import standalone
from woodpecker.streaming.core.archive import linking
from woodpecker.streaming.core.archive.rules import needed_from

pytestmark = pytest.mark.slow


async def write_on_a_disk(store):
    async with filled(wp.connect(store)) as channels:
        await channels.check()
        return dict(channels.sent), channels.linked()


async def go_on(sent, linked, kind, options):
    """Read what is linked, and archive more large batches. Return all that was sent."""
    channels = Channels(LARGE_BYTES)
    channels.sent.update(sent)
    # The same random payloads again could hide a read of the wrong file.
    channels._rng.seed(kind.value)
    if kind is Kind.FILE:
        async with wp.connect(STORE, **options) as store:
            await (await store.open_log("stream.p0")).alter(mode="file")
    await channels.start(wp.connect(STORE, **options))
    assert channels.linked() == linked
    await channels.check()
    await channels.write()
    (leader,) = channels.leaders
    fold, end = leader.sequencer.fold, leader.sequencer.fold.next_seq
    await channels.until(lambda: needed_from(fold) >= end)
    assert (leader.disk._log.kind, channels.linked()) == (kind, linked)
    if kind is Kind.FILE:
        # An erasure releases every linked file of its log.
        await channels.client.delete_channel(SMALL, erase=True)
        channels.forget(SMALL)
        await channels.until(lambda: not linked_files(Path(STORE)))
    await channels.check()
    await channels.stop()
    return dict(channels.sent)


def on_the_share(*arguments):
    return asyncio.run(go_on(*arguments))


def test_a_restored_store_is_read_and_written_and_its_files_are_released(tmp_path, monkeypatch):
    monkeypatch.setattr(standalone, "SETTINGS", faster(20, archive_link_round_bytes=1))
    # However slow the guest is, a round waits until its segment is sealed.
    monkeypatch.setattr(linking, "SEAL_PATIENCE", 60)
    share = Share()
    first, second = share.machine(), share.machine()
    sent, linked = asyncio.run(write_on_a_disk(tmp_path / "store"))

    # A store that was begun on a local disk cannot be written through NFS, so a backup moves it.
    Cli(str(tmp_path / "store")).ok("backup", "/export/backup")
    first.succeed("restore", "/mnt/nfs/backup")
    assert len(first.call(linked_files, Path(STORE))) == len(linked) > 0

    sent = first.call(on_the_share, sent, linked, Kind.OBJECT, {})
    second.succeed("channel", "verify", KAFKA)
    buffer = (second.home / "buffer").as_uri()
    second.call(on_the_share, sent, linked, Kind.FILE, {"buffer": buffer})
