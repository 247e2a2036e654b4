"""``woodpecker cluster rebalance``, which spreads the existing partitions over all processes."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.cli.common.tables import table_lines

if TYPE_CHECKING:
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests.splits import RebalancePlan, RebalanceStep

ABOUT_SPLITS = (
    "A split is permanent, and pauses the log's producers for a few seconds.",
    "See 'Rebalancing' in `woodpecker docs balance` for the limits.",
)
AT_THE_BOUND = (
    "Splits stop at two shared logs for each process. "
    "With --more-logs, further splits would make the load more even."
)


def add_to(cluster: typer.Typer) -> None:
    """Register the command in the group ``cluster``."""
    cluster.command("rebalance")(rebalance)


def rebalance(
    ctx: typer.Context,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show the plan and what it adds to the bill.")
    ] = False,
    more_logs: Annotated[
        bool,
        typer.Option(
            "--more-logs",
            help="Allow more than two shared logs for each process. They keep their speed and "
            "their cost if the cluster shrinks.",
        ),
    ] = False,
) -> None:
    """Spread the load of the existing partitions evenly over all processes.

    By default, the cluster does this by itself once its load is clearly uneven. It moves and splits
    logs, and copies no messages. A split is permanent. It is safe to interrupt or repeat this command.
    """
    from woodpecker.streaming.requests.splits import Rebalance

    session: Session = ctx.obj
    if not dry_run:
        session.writable()

    def show(plan: RebalancePlan) -> None:
        if not session.is_json:
            print(*plan_lines(plan), "", sep="\n", flush=True)

    async def work(admin: AdminClient) -> RebalancePlan:
        if not dry_run:
            return await admin.rebalance(show, more_logs=more_logs)
        request = Rebalance(dry_run=True, more_logs=more_logs)
        plan = await admin.ask(request, "plan how to rebalance the cluster")
        show(plan)
        return plan

    plan = with_admin(session, work)
    if not plan.steps and plan.needs_more_logs:
        result = "Nothing was changed."
    elif not plan.steps:
        result = "There is nothing to do: no move or split would make the load clearly more even."
    elif dry_run:
        result = "Nothing was changed. Run the command without --dry-run to carry out this plan."
    else:
        result = "The cluster is rebalanced."
    session.report(asdict(plan) | {"dry_run": dry_run}, result)


def plan_lines(plan: RebalancePlan) -> list[str]:
    """Describe a plan and its consequences."""
    head = ["process", "partitions", "afterwards", "MB/s", "afterwards"]
    rows = [
        [
            process.node,
            process.before,
            process.after,
            *map(_mb_s, (process.before_bytes_s, process.after_bytes_s)),
        ]
        for process in plan.processes
    ]
    if any(process.before_request_us for process in plan.processes):
        head += ["cores for requests", "afterwards"]
        for row, process in zip(rows, plan.processes, strict=True):
            row += [
                f"{us / 1e6:.2f}" for us in (process.before_request_us, process.after_request_us)
            ]
    lines = list(table_lines(head, rows, None))
    if plan.hot_partitions:
        lines += ["", *map(str, plan.hot_partitions)]
    if plan.steps:
        lines += ["", *map(_step_line, plan.steps)]
    if any(step.slots for step in plan.steps):
        lines += ["", _cost_line(plan.added_per_month), *ABOUT_SPLITS]
    if plan.needs_more_logs:
        lines += ["", AT_THE_BOUND]
    return lines


def _mb_s(bytes_s: int) -> str:
    return f"{bytes_s / 1e6:,.1f}"


def _step_line(step: RebalanceStep) -> str:
    return f"{'Split' if step.slots else 'Move'} {step}."


def _cost_line(dollars: float | None) -> str:
    if dollars is None:
        return "Requests to this store are free, so the new logs add nothing to the bill."
    return (
        f"At the present rate and S3's prices, the new logs add about ${dollars:,.0f} a month "
        "for writing messages. That grows with the load, unless --max-cost-per-month limits it."
    )
