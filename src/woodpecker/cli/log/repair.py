"""``woodpecker repair``, which rebuilds old or lost metadata from the data."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.confirming import can_ask
from woodpecker.cli.common.output import print_json
from woodpecker.cli.common.session import Session
from woodpecker.errors import Corrupt, InvalidRequest

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.tools.repair.report import Findings


def add_to(app: typer.Typer) -> None:
    """Register the command."""
    app.command("repair")(repair)


ConfirmUsers = Annotated[
    bool,
    typer.Option(
        "--confirm-users",
        help="Keep the listed users and ACLs, if an older version did not note the valid ones.",
    ),
]


def repair(
    ctx: typer.Context,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Repair without asking.")] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show the plan, and change nothing.")
    ] = False,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss", help="Continue without the data and journals that cannot be found."
        ),
    ] = False,
    new_metadata: Annotated[
        bool,
        typer.Option(
            "--new-metadata", help="Replace the store's metadata with that of --metadata."
        ),
    ] = False,
    journals: Annotated[
        int | None,
        typer.Option(
            "--journals",
            metavar="COUNT",
            min=0,
            help="How many journals the store had, if an older version did not note them.",
        ),
    ] = None,
    confirm_users: ConfirmUsers = False,
    resume_retention: Annotated[
        list[str] | None,
        typer.Option(
            "--resume-retention",
            metavar="LOG",
            help="Only resume the retention that a repair has paused. Give '*' for all logs.",
        ),
    ] = None,
) -> None:
    """Rebuild old or lost metadata from the data.

    Stop the programs that write logs first, and leave the LogStore nodes running. The command shows
    its plan before it changes anything, and can be interrupted and repeated.
    """
    session: Session = ctx.obj
    if not dry_run:
        session.writable()
    if resume_retention:
        if dry_run or accept_loss or new_metadata or confirm_users or journals is not None:
            raise InvalidRequest(
                "--resume-retention repairs nothing: give it without the other flags. "
                "`woodpecker status` shows what it would resume"
            )
        _resume(session, resume_retention)
    else:
        _repair(
            session,
            yes=yes,
            dry_run=dry_run,
            accept_loss=accept_loss,
            new_metadata=new_metadata,
            journals=journals,
            confirms_users=confirm_users,
        )


def _repair(
    session: Session,
    *,
    yes: bool,
    dry_run: bool,
    accept_loss: bool,
    new_metadata: bool,
    journals: int | None,
    confirms_users: bool,
) -> None:
    from woodpecker.app.client import allowing_lost_metadata
    from woodpecker.tools.repair.store import apply_repair, plan_repair

    with allowing_lost_metadata():
        # A read-only client could not open a store whose SQLite file is missing.
        plan = session.with_client(
            lambda client: plan_repair(
                client.environment,
                accept_loss=accept_loss,
                new_metadata=new_metadata,
                journals=journals,
                confirms_users=confirms_users,
            ),
            reads=bool(session.config["read_only"]),
        )
    findings, is_applied, shown = plan.findings, False, set[str]()
    _show(session, "Plan", findings, shown)
    if findings.changes and not dry_run and (yes or _is_confirmed(session)):
        with allowing_lost_metadata():
            findings = session.with_client(lambda client: apply_repair(client.environment, plan))
        is_applied = True
        _show(session, "Done", findings, shown)
    if session.is_json:
        print_json({"applied": is_applied, **asdict(findings)})
    elif findings.holds:
        print(
            "On hold:",
            *(f"{hold.text}\n      {hold.command}" for hold in findings.holds),
            sep="\n  - ",
            flush=True,
        )
    if findings.problems:
        raise Corrupt(f"the store is not fully repaired: {findings.problems[0]}")
    if findings.changes and not is_applied:
        raise Corrupt("nothing was changed; `woodpecker repair --yes` carries out this plan")


def _resume(session: Session, patterns: list[str]) -> None:
    from woodpecker.tools.repair.finding import check_all
    from woodpecker.tools.repair.log_holds import resume_retention

    async def work(client: Client) -> list[str]:
        # Old metadata lacks logs and pauses, and may have a retention that must not apply.
        await check_all(client.environment)
        return await resume_retention(client.environment, patterns)

    names = session.with_client(work)
    lines = [f"the retention of log {name!r} applies again" for name in names]
    session.report({"resumed": names}, "\n".join(lines) or "no retention was paused")


def _is_confirmed(session: Session) -> bool:
    return can_ask() and not session.is_json and typer.confirm("Carry out this plan?", err=True)


def _show(session: Session, title: str, findings: Findings, shown: set[str]) -> None:
    """Print the findings. What the repair cannot know or do is printed only once."""
    if session.is_json:
        return
    if not (findings.changes or findings.problems):
        print("The metadata matches the data, so there is nothing to repair.")
    for heading, lines in (
        (title, findings.changes),
        ("The repair cannot know", [line for line in findings.unknown if line not in shown]),
        ("Warnings", findings.warnings),
        ("Problems", [line for line in findings.problems if line not in shown]),
    ):
        if lines:
            print(f"{heading}:", *lines, sep="\n  - ", flush=True)
    shown.update(findings.unknown, findings.problems)
