"""``woodpecker channel trim``."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.holders import needed_by
from woodpecker.cli.common.output import bytes_text, counted, print_json
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.trimming import ChannelTrim


def add_to(group: typer.Typer) -> None:
    """Register the command of this file."""
    group.command("trim")(trim)


def trim(
    ctx: typer.Context,
    name: ChannelName,
    before: Annotated[
        str,
        typer.Option(
            metavar="TIME|SEQ",
            help="The first message to keep: a time, an age such as 30d, latest, or a seq.",
        ),
    ],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be removed, and change nothing.")
    ] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Also remove messages that a consumer or replica still needs."
        ),
    ] = False,
    yes: Yes = False,
) -> None:
    """Remove the oldest messages of a channel.

    It stops at the slowest subscription, queue, replica or Kafka group, unless you add --force.
    Other channels in the same log keep their messages. `woodpecker docs retention` explains when
    the space is freed.
    """
    from woodpecker.app.positions import start_of
    from woodpecker.streaming.core.removal import holder_of, release_command

    session: Session = ctx.obj
    if not dry_run:
        session.writable()
    start = start_of(before, "--before")

    def run(*, dry_run: bool) -> tuple[ChannelTrim, int]:
        async def work(client: StreamingClient) -> tuple[ChannelTrim, int]:
            channel = await client.open_channel(name)
            return await channel.trim(start, dry_run=dry_run, force=force), channel.partitions

        return with_streaming(session, work)

    if not (dry_run or yes):
        found, _ = run(dry_run=True)
        confirm(f"remove {_size(found)} from channel {name}{needed_by(found.behind)}", yes=yes)
    report, partitions = run(dry_run=dry_run)
    if session.is_json:
        facts = asdict(report)
        print_json({"seq": facts.pop("position")["seq"], **facts})
        return
    begins = "would begin" if dry_run else "begins"
    where = f" in partition 0 of {partitions}" if partitions > 1 else ""
    print(f"channel {name} {begins} at seq {report.position.seq}{where}")
    print(f"{'would remove' if dry_run else 'removed'} {_size(report)}")
    if report.held_by:
        holder = holder_of(report.held_by)
        print(f"{holder} holds back the rest: --force trims past it")
        if command := release_command(holder, name):
            print(f"if nobody needs it any longer, run `{command}`")
    _print_advice(name, report.behind, partitions)


def _print_advice(name: str, behind: tuple[str, ...], partitions: int) -> None:
    """Say how each subscription continues. A needless reset would repeat finished work."""
    from woodpecker.streaming.core.queues.redrive_cursors import CURSOR_PREFIX
    from woodpecker.streaming.core.removal import HolderKind, holder_of
    from woodpecker.tables.iceberg.core.names import table_of

    stopped = []
    for cursor in behind:
        kind = holder_of(cursor).kind
        if cursor.startswith(CURSOR_PREFIX):
            print(
                f"subscription {cursor} had not sent back all of these dead letters. The next "
                "`woodpecker subscription redrive` skips them"
            )
        elif kind in (HolderKind.GROUP, HolderKind.SHARE_GROUP):
            print(f"{cursor} had not read all of these messages, and misses them")
        elif kind is HolderKind.BACKUP:
            print("the running backup may lack dead letters of these messages: make another one")
        elif kind is HolderKind.REPLICA:
            print(
                f"the snapshots of {cursor} lack some of these messages. If that replica still "
                "runs, save a snapshot before it stops, or its state is lost"
            )
        elif table := table_of(cursor):
            print(
                f"the sink of table {table} had not committed all of these messages. If it stops, "
                "run it once with --allow trim, or with --allow-gaps"
            )
        else:
            stopped.append(cursor)
    for cursor in stopped:
        print(
            f"subscription {cursor} had not acknowledged all of these messages. To let it "
            f"continue, run `woodpecker subscription reset {name} {cursor} earliest`"
        )
    if stopped and partitions > 1:
        print(
            "in partitions where a subscription was ahead of the trim, that delivers messages a "
            "second time. To avoid it, reset only the partitions that `subscription list` shows as "
            f"trimmed, each by a name such as {name}:0"
        )


def _size(report: ChannelTrim) -> str:
    more = "" if report.is_exact else "at least "
    return f"{more}{counted(report.messages, 'message')}, {bytes_text(report.bytes)}"
