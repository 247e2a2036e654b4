"""``woodpecker transaction list|describe|abort``, which manage Kafka's transactions."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.base.text import one_line
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.kafka_session import Brokers, with_kafka_admin
from woodpecker.cli.common.output import print_facts, print_json, print_table
from woodpecker.cli.common.session import Session

if TYPE_CHECKING:
    from woodpecker.kafka.admin.transaction_admin import TransactionAdmin, TransactionFacts


ID_MAX_BYTES = 32_767  # the longest string that Kafka's protocol can carry


def _checked(transactional_id: str) -> str:
    try:
        size = len(transactional_id.encode())
    except UnicodeEncodeError:
        size = 0
    if not 0 < size <= ID_MAX_BYTES:
        raise typer.BadParameter("give an id as `woodpecker transaction list` shows it")
    return transactional_id


Id = Annotated[
    str, typer.Argument(metavar="ID", help="The producer's transactional.id.", callback=_checked)
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Inspect and abort the transactions of Kafka producers.")
    group.command("list")(list_transactions)
    group.command("describe")(describe)
    group.command("abort")(abort)
    app.add_typer(group, name="transaction")


def list_transactions(
    ctx: typer.Context,
    with_finished: Annotated[
        bool, typer.Option("--all", help="Also list the ids whose last transaction has finished.")
    ] = False,
    kafka: Brokers = None,
) -> None:
    """List the unfinished transactions, which hold back read_committed consumers."""
    session: Session = ctx.obj
    found = _with_admin(session, kafka, lambda admin: admin.all(with_finished=with_finished))
    if session.is_json:
        print_json(found)
        return
    rows = [
        (
            transaction.transactional_id,
            transaction.state,
            _age(transaction),
            len(transaction.partitions),
        )
        for transaction in found
    ]
    print_table(("id", "state", "age", "partitions"), rows)


def describe(ctx: typer.Context, transactional_id: Id, kafka: Brokers = None) -> None:
    """Show the producer and the latest transaction of a transactional id."""
    session: Session = ctx.obj
    found = _with_admin(session, kafka, lambda admin: admin.describe(transactional_id))
    if session.is_json:
        print_json(found)
        return
    print_facts(
        {
            "id": one_line(transactional_id),
            "state": found.state,
            "producer": f"{found.producer_id}, epoch {found.epoch}",
            "age": _age(found),
            "timeout": f"{found.timeout_ms / 1000:g} s",
            "partitions": "\n".join(found.partitions) or "none",
        }
    )


def abort(ctx: typer.Context, transactional_id: Id, kafka: Brokers = None) -> None:
    """Abort an open transaction and fence its producer."""
    session: Session = ctx.obj
    session.writable()
    is_fenced = _with_admin(session, kafka, lambda admin: admin.abort(transactional_id))
    shown = one_line(transactional_id)
    text = (
        f"fenced the producer of {shown} and aborted its open transaction"
        if is_fenced
        else f"{shown} has no open transaction, so nothing was changed"
    )
    session.report({"transactional_id": transactional_id, "fenced": is_fenced}, text)


def _with_admin[T](
    session: Session, kafka: str | None, work: Callable[[TransactionAdmin], Awaitable[T]]
) -> T:
    from woodpecker.kafka.admin.transaction_admin import TransactionAdmin

    return with_kafka_admin(session, kafka, TransactionAdmin, work)


def _age(found: TransactionFacts) -> str:
    return "" if found.seconds is None else f"{found.seconds:.1f} s"
