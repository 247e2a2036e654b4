"""``woodpecker doctor``, which tests a store and reports what to expect of it."""

import typer

from woodpecker.cli.common.exits import UNUSABLE
from woodpecker.cli.common.output import print_json
from woodpecker.cli.common.session import Session, run

MARKS = {True: "ok  ", False: "FAIL", None: "    "}


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("doctor")(doctor)


def doctor(ctx: typer.Context) -> None:
    """Check that a store works, measure its latency and recommend a mode.

    If the store has a service, this shows its mode and the findings of `status`, which do not
    change the exit code. The command does not create a store.

    If WOODPECKER_STREAMING_ADDRESS is set, it also tests the service at that address, and tests a
    store only if you name one.
    """
    from woodpecker.cli.cluster.examine import advise, examine, url_of
    from woodpecker.cli.cluster.status import need_lines

    session: Session = ctx.obj
    found = run(examine(session))
    advice, needs = advise(session, found), found.service.get("needs", [])
    store = url_of(session) if session.has_store else None
    if session.is_json:
        print_json(
            {
                "store": store,
                "usable": found.is_usable,
                "checks": found.checks,
                "figures": found.figures,
                "advice": advice,
                "needs": needs,
            }
        )
    else:
        print(store or session.config["streaming.address"])
        for check in found.checks:
            print(f"  {MARKS[check.ok]}  {check.name:<18}  {check.detail}")
        print(advice, *need_lines(needs), sep="\n")
    if not found.is_usable:
        raise typer.Exit(UNUSABLE)
