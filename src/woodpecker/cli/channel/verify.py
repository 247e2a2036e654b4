"""``woodpecker channel verify``."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.output import bytes_text, counted, warn
from woodpecker.cli.common.session import Session, needing_the_store
from woodpecker.errors import Corrupt, NotFound

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.streaming.core.records import VchannelRecord
    from woodpecker.streaming.core.splits.layout import LayoutRecord
    from woodpecker.streaming.metadata.store import StreamRecords
    from woodpecker.streaming.node.archive.verify import Verified


def add_to(group: typer.Typer) -> None:
    """Register the command of this file."""
    group.command("verify")(verify)


def verify(ctx: typer.Context, name: ChannelName) -> None:
    """Read the archive and the snapshots of a channel from the store and verify their checksums.

    The newest messages are not archived yet. Use `woodpecker log verify` on the channel's log for
    those. The command also fails if a replica of the channel could not start.
    """
    session: Session = ctx.obj
    with needing_the_store("`channel verify` reads the store itself, not the service"):
        found = session.with_client(lambda client: _verify(client, name), reads=True)
    for snapshot in found["damaged_snapshots"]:
        warn(
            f"{snapshot} is damaged; the replica can start without it, so save a new snapshot soon"
        )
    for snapshot in found.pop("elsewhere"):
        warn(f"{snapshot} was not read, because its parts are in another store")
    snapshots = "".join(f"\nverified {snapshot}" for snapshot in found["snapshots"])
    session.report(
        found,
        f"the archive of channel {name} is intact: "
        f"{counted(found['messages'], 'message')} in "
        f"{counted(found['slices'], 'slice')}, {bytes_text(found['bytes'])}{snapshots}",
    )


async def _verify(client: Client, name: str) -> dict[str, Any]:
    from woodpecker.app.replica_checks import verify_replicas
    from woodpecker.streaming.core.splits.layout import holders_of
    from woodpecker.streaming.metadata.layout import load_layout
    from woodpecker.streaming.metadata.store import StreamRecords

    records = StreamRecords(client.environment.catalog.store, client.environment.runtime)
    parts, layout = await _partitions(records, name), await load_layout(records)
    while True:
        total = await _verify_parts(client, records, layout, parts)
        # A log that was split meanwhile no longer lists the slices of the partitions that it gave up.
        before, layout = holders_of(layout), await load_layout(records)
        after = holders_of(layout)
        if all(before.of(p.pchannel, p.vcid) == after.of(p.pchannel, p.vcid) for p in parts):
            break
    # Snapshots belong to the whole channel, also if the name is that of a partition.
    whole = await _partitions(records, parts[0].topic or parts[0].name)
    checked = await verify_replicas(client.environment, whole)
    return {
        "name": name,
        **asdict(total),
        "snapshots": checked.intact,
        "damaged_snapshots": checked.damaged,
        "elsewhere": checked.elsewhere,
    }


async def _verify_parts(
    client: Client, records: StreamRecords, layout: LayoutRecord, parts: list[VchannelRecord]
) -> Verified:
    from woodpecker.streaming.codec.records import PCHANNELS
    from woodpecker.streaming.core.splits.layout import holders_of, log_of
    from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
    from woodpecker.streaming.node.read.lineage import open_lineage

    holders = holders_of(layout)
    by_pchannel: dict[str, list[VchannelRecord]] = {}
    for part in parts:
        by_pchannel.setdefault(holders.of(part.pchannel, part.vcid), []).append(part)
    total = Verified()
    for pchannel, held in by_pchannel.items():
        record = (await records.load(PCHANNELS.key(pchannel))).record
        # The child of a split is complete before it gets its record [C203].
        if record is None and not holders.ancestors(pchannel):
            text = f"channel {held[0].name!r} is on {pchannel}, which has no record"
            raise Corrupt(text, where=pchannel)
        log = await client.open_log(log_of(pchannel) if record is None else record.log)
        lineage = await open_lineage(client, layout, pchannel, log)
        verifier = ArchiveVerifier(lineage, records, client.environment.runtime)
        for part in held:
            try:
                await verifier.verify(part.vcid, total)
            except Corrupt as error:
                raise Corrupt(f"channel {part.name!r}: {error}", where=error.where) from error
    return total


async def _partitions(records: StreamRecords, name: str) -> list[VchannelRecord]:
    from woodpecker.streaming.codec.records import VCHANNELS
    from woodpecker.streaming.core.records import Life, partition_name, topic_if_first

    first = (await records.load(VCHANNELS.key(name))).record
    if first is None or first.state is Life.DELETED:
        if topic := topic_if_first(name):
            first = (await records.load(VCHANNELS.key(topic))).record
            if first is not None and first.state is Life.ACTIVE and not first.topic:
                return [first]
        raise NotFound(f"there is no channel {name!r}: `woodpecker channel list` shows them")
    names = [partition_name(name, number) for number in range(1, first.partitions)]
    others = [(await records.load(VCHANNELS.key(other))).record for other in names]
    return [first, *filter(None, others)]
