"""``woodpecker channel verify``."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.output import bytes_text, counted
from woodpecker.cli.common.session import Session, needing_the_store
from woodpecker.errors import Corrupt, NotFound

if TYPE_CHECKING:
    from woodpecker.client.client import Client
    from woodpecker.streaming.core.records import VchannelRecord
    from woodpecker.streaming.metadata.store import StreamRecords


def add_to(group: typer.Typer) -> None:
    """Register the command of this file."""
    group.command("verify")(verify)


def verify(ctx: typer.Context, name: ChannelName) -> None:
    """Read the archive of a channel from the store and verify its checksums.

    The newest messages are not archived yet. Use `woodpecker log verify` on the channel's log for
    those.
    """
    session: Session = ctx.obj
    with needing_the_store("`channel verify` reads the store itself, not the service"):
        found = session.with_client(lambda client: _verify(client, name), reads=True)
    session.report(
        found,
        f"the archive of channel {name} is intact: "
        f"{counted(found['messages'], 'message')} in "
        f"{counted(found['slices'], 'slice')}, {bytes_text(found['bytes'])}",
    )


async def _verify(client: Client, name: str) -> dict[str, Any]:
    from woodpecker.streaming.codec.records import PCHANNELS
    from woodpecker.streaming.core.splits.layout import holders_of
    from woodpecker.streaming.metadata.layout import load_layout
    from woodpecker.streaming.metadata.store import StreamRecords
    from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
    from woodpecker.streaming.node.read.lineage import open_lineage

    runtime = client.environment.runtime
    records = StreamRecords(client.environment.catalog.store, runtime)
    layout = await load_layout(records)
    holders = holders_of(layout)
    by_pchannel: dict[str, list[VchannelRecord]] = {}
    for part in await _partitions(records, name):
        by_pchannel.setdefault(holders.of(part.pchannel, part.vcid), []).append(part)
    total = Verified()
    for pchannel, parts in by_pchannel.items():
        record = (await records.load(PCHANNELS.key(pchannel))).record
        if record is None:
            raise Corrupt(f"channel {name!r} is on {pchannel}, which has no record", where=pchannel)
        lineage = await open_lineage(client, layout, pchannel, await client.open_log(record.log))
        verifier = ArchiveVerifier(lineage, records, runtime)
        for part in parts:
            try:
                await verifier.verify(part.vcid, total)
            except Corrupt as error:
                raise Corrupt(f"channel {part.name!r}: {error}", where=error.where) from error
    return {"name": name, **asdict(total)}


async def _partitions(records: StreamRecords, name: str) -> list[VchannelRecord]:
    from woodpecker.streaming.codec.records import VCHANNELS
    from woodpecker.streaming.core.records import Life, partition_name

    first = (await records.load(VCHANNELS.key(name))).record
    if first is None or first.state is Life.DELETED:
        raise NotFound(f"there is no channel {name!r}: `woodpecker channel list` shows them")
    names = [partition_name(name, number) for number in range(1, first.partitions)]
    others = [(await records.load(VCHANNELS.key(other))).record for other in names]
    return [first, *filter(None, others)]
