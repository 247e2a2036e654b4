"""Kafka's unfinished transactions, as ``woodpecker transaction list`` shows them."""

from woodpecker.server.console.answers import Answer
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.brokers import brokers_of
from woodpecker.server.console.login import visiting_user

SHARED_MS = 2_000.0


class Transaction(Answer):
    """An unfinished transaction. ``state`` is Kafka's name, and a partition is ``TOPIC:NUMBER``."""

    transactional_id: str
    state: str
    age_ms: int
    timeout_ms: int
    partitions: list[str]


class Transactions(Answer):
    """The unfinished transactions, oldest first."""

    transactions: list[Transaction]


async def list_transactions(backend: Backend, _: Asked) -> Transactions:
    """List the open Kafka transactions whose ids the user may use"""
    key = f"transactions of {visiting_user()}"
    return await backend.shared(key, SHARED_MS, lambda: _look(backend))


async def _look(backend: Backend) -> Transactions:
    brokers = await brokers_of(backend)
    if brokers is None:
        return Transactions(transactions=[])
    from woodpecker.kafka.admin.transaction_admin import TransactionAdmin  # noqa: PLC0415  an extra

    async with TransactionAdmin(brokers.addresses, tls=brokers.tls, logins=brokers.logins) as admin:
        found = await admin.all()
    shown = [
        Transaction(
            transactional_id=transaction.transactional_id,
            state=transaction.state,
            age_ms=round(1000 * (transaction.seconds or 0)),
            timeout_ms=transaction.timeout_ms,
            partitions=list(transaction.partitions),
        )
        for transaction in found
    ]
    return Transactions(transactions=sorted(shown, key=lambda transaction: -transaction.age_ms))
