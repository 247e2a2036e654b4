"""``woodpecker log trim|verify|gc|recover``, the maintenance commands for a log."""

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.opening import open_log
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_facts,
    print_json,
    seqs_text,
    warn,
)
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.logs import Name

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.log.handle import Log
    from woodpecker.log.integrity.verify import VerifyReport
    from woodpecker.log.upkeep.background import WorkReport
    from woodpecker.log.upkeep.retention import TrimReport


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    app.command("trim")(trim)
    app.command("verify")(verify)
    app.command("gc")(collect)
    app.command("recover")(recover)


def trim(
    ctx: typer.Context,
    name: Name,
    before: Annotated[
        str,
        typer.Option(
            metavar="SEQ",
            help="The first entry to keep: a seq, latest, -N, a time, an age such as 30d, or "
            "cursor:NAME.",
        ),
    ],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be removed, and change nothing.")
    ] = False,
    force: Annotated[
        bool,
        typer.Option("--force", help="Also remove entries that a cursor or a snapshot needs."),
    ] = False,
    yes: Yes = False,
) -> None:
    """Remove the oldest entries of a log.

    It stops at the lowest cursor or snapshot, unless you add --force.
    Segments that hold only removed entries are deleted immediately.
    """
    session: Session = ctx.obj

    def run(position: str, *, dry_run: bool) -> TrimReport:
        async def work(client: Client) -> TrimReport:
            from woodpecker.cli.log.positions import seq_of
            from woodpecker.log.upkeep.retention import drop_trimmed

            log = await open_log(client, name)
            seq = await seq_of(client, log, position, "--before")
            report = await log.trim(seq, dry_run=dry_run, force=force)
            if not dry_run:
                await drop_trimmed(client.environment, name, log_id=log.log_id)
            return report

        return session.with_client(work, reads=dry_run)

    if not (dry_run or yes):
        session.writable()
        planned = run(before, dry_run=True)
        _warn_of_snapshots(planned)
        confirm(f"remove {counted(planned.entries, 'entry')} from log {name}", yes=yes)
        if not planned.held_by:
            # A position such as "latest" may have moved past what was checked.
            before = str(planned.trim_point)
    report = run(before, dry_run=dry_run)
    _warn_of_snapshots(report)
    if session.is_json:
        print_json(report)
    else:
        _print_trim(name, report)


def _print_trim(name: str, report: TrimReport) -> None:
    print(f"log {name} {'would begin' if report.dry_run else 'begins'} at seq {report.trim_point}")
    print(
        f"{'would remove' if report.dry_run else 'removed'} {counted(report.entries, 'entry')} "
        f"and {counted(report.segments, 'whole segment')} ({bytes_text(report.bytes)})"
    )
    if report.held_by:
        print(f"cursor {report.held_by} holds back the rest: --force trims past it")


def _warn_of_snapshots(report: TrimReport) -> None:
    for snapshot in report.useless_snapshots:
        warn(f"{snapshot} {'would become' if report.dry_run else 'is now'} useless")
    for snapshot in report.damaged_snapshots:
        warn(f"{snapshot} is damaged, so its replica cannot start from it")
    # A real trim has logged these already.
    for replica in report.stranded_replicas if report.dry_run else ():
        warn(
            f"replica {replica!r} could never start again, because no intact snapshot covers the "
            f"entries before seq {report.trim_point}: save a snapshot first, or leave out --force"
        )


def collect(
    ctx: typer.Context,
    name: Annotated[
        str | None,
        typer.Argument(metavar="[NAME]", help="The log to maintain. [default: all logs]"),
    ] = None,
) -> None:
    """Seal segments, apply retention and delete unused objects now."""
    session: Session = ctx.obj

    async def work(client: Client) -> WorkReport:
        if name is not None:
            await open_log(client, name)
        return await client.run_background(name)

    report = session.with_client(work)
    figures = {
        "logs": report.logs,
        "sealed": report.sealed,
        "dropped": report.dropped,
        "paged": report.paged,
        "deleted": report.deleted,
    }
    if session.is_json:
        print_json({**figures, "errors": {log: str(e) for log, e in report.errors.items()}})
    else:
        print_facts(figures)
    for error in report.errors.values():
        raise error


def verify(
    ctx: typer.Context,
    name: Name,
    repair: Annotated[
        bool,
        typer.Option(
            "--repair", help="Repair the damage that can be repaired without losing entries."
        ),
    ] = False,
    start: Annotated[
        int | None, typer.Option("--from", min=0, metavar="SEQ", help="Start at this seq.")
    ] = None,
    end: Annotated[
        int | None, typer.Option("--to", min=0, metavar="SEQ", help="Stop before this seq.")
    ] = None,
) -> None:
    """Read a whole log and its snapshots, and verify their checksums."""
    session: Session = ctx.obj

    async def work(log: Log) -> None:
        report = await log.verify(start, end, repair=repair)
        if not start and end is None:
            report = await _with_channel_snapshots(log, report)
        tail = await log.tail() if start or end else 0
        for flag, seq in (("--from", start), ("--to", end)):
            if seq is not None and seq > tail:
                warn(f"{flag} {seq} is a seq beyond the end of the log, which is {tail}")
        for snapshot in report.damaged_snapshots:
            warn(
                f"{snapshot} is damaged; the replica can start without it, so save a new "
                "snapshot soon"
            )
        if session.is_json:
            print_json(report)
            return
        print(f"log {name} {_verdict_text(report)}")
        print(f"digest {report.digest}")
        for snapshot in report.snapshots:
            print(f"verified {snapshot}")
        for key in report.repaired:
            print(f"repaired {key}")

    session.with_log(name, work, reads=not repair)


async def _with_channel_snapshots(log: Log, report: VerifyReport) -> VerifyReport:
    """Verify the snapshots of channels, of which the log's own code knows too little."""
    from woodpecker.log.handle import snapshot_log_of
    from woodpecker.log.replicas.guests import guest_in
    from woodpecker.log.rules.service_logs import may_be_hidden

    saved = snapshot_log_of(log)
    if await saved.listings():
        from woodpecker.app.unadopted_replicas import verify_listings

        await verify_listings(log)
    if not (may_be_hidden(log.name) or any(guest_in(x.name, x.data) for x in await log.cursors())):
        return report
    from woodpecker.app.replica_checks import verify_log_replicas

    checked = await verify_log_replicas(saved.env, log)
    for snapshot in checked.elsewhere:
        warn(f"{snapshot} was not read, because its channel and its parts are in different stores")
    return replace(
        report,
        snapshots=(*report.snapshots, *checked.intact),
        damaged_snapshots=(*report.damaged_snapshots, *checked.damaged),
    )


def _verdict_text(report: VerifyReport) -> str:
    damaged = len(report.damaged_snapshots)
    snapshots = len(report.snapshots) + damaged
    if snapshots and report.next_seq <= report.first_seq:
        verdict = f"has {counted(damaged, 'damaged snapshot')}" if damaged else "is intact"
        trimmed = f" left before seq {report.next_seq}" if report.next_seq else ""
        return f"{verdict}: no entries{trimmed}, {counted(snapshots, 'snapshot')}"
    verdict = "has intact entries" if damaged else "is intact"
    return (
        f"{verdict}: {seqs_text(report.first_seq, report.next_seq)}, "
        f"{counted(report.blocks, 'block')} in "
        f"{counted(report.segments, 'segment')}, {bytes_text(report.bytes)}"
    )


def recover(
    ctx: typer.Context,
    name: Name,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss",
            help="Close the segment even if entries are lost. The log records the loss.",
        ),
    ] = False,
) -> None:
    """Close the open segment that a crashed writer left behind."""
    session: Session = ctx.obj

    async def work(log: Log) -> None:
        report = await log.recover(accept_loss=accept_loss)
        if session.is_json:
            print_json(report)
            return
        how = "without loss" if report.loss is None else "with a loss"
        print(f"log {name} is closed {how}; its next seq is {report.next_seq}")
        if report.loss is not None:
            print(
                f"accepted the loss of seq {report.loss.from_seq} and later: {report.loss.reason}"
            )

    session.with_log(name, work)
