"""Administers transactions over Kafka's protocol, so it works with any Kafka broker."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.kafka.admin.cluster import Address, Admin, error_name
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import FindCoordinatorRequest
from woodpecker.kafka.wire.records_api import InitProducerIdRequest
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.kafka.wire.transaction_admin_api import (
    LIST_TRANSACTIONS,
    ONGOING,
    UNFINISHED,
    DescribedTransaction,
    DescribeTransactionsRequest,
    ListTransactionsRequest,
)

TRANSACTION_KEY = 1  # the key type of FindCoordinator
IDS_A_REQUEST = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionFacts:
    """Describes a transactional id and its newest transaction.

    Attributes:
        state: Kafka's name, such as ``Ongoing`` or ``CompleteCommit``.
        seconds: The age of the transaction, or None if it is finished.
        partitions: Those that an unfinished transaction writes to, as ``TOPIC:NUMBER``.
    """

    transactional_id: str
    state: str
    producer_id: int
    epoch: int
    timeout_ms: int
    seconds: float | None
    partitions: Sequence[str]


class TransactionAdmin(Admin):
    """Lists, describes and aborts transactions. Every method can raise Unavailable."""

    async def all(self, *, with_finished: bool = False) -> Sequence[TransactionFacts]:
        """Describe the ids that have an unfinished transaction, or all of them, ordered by id."""
        request = ListTransactionsRequest(state_filters=() if with_finished else UNFINISHED)
        found = {}
        brokers = [address for address in self._brokers if await self._has_transactions(address)]
        for broker, listed in (await self._list(brokers, request, 0)).items():
            _check(listed.error_code, "all transactions")
            ids = [transaction.transactional_id for transaction in listed.transaction_states]
            for at in range(0, len(ids), IDS_A_REQUEST):
                for transaction in await self._describe(broker, ids[at : at + IDS_A_REQUEST]):
                    # An id may have been forgotten, or its transaction ended, since it was listed.
                    if transaction.error_code != Error.TRANSACTIONAL_ID_NOT_FOUND:
                        _check(transaction.error_code, transaction.transactional_id)
                        if with_finished or transaction.transaction_state in UNFINISHED:
                            found[transaction.transactional_id] = self._facts(transaction)
        return [found[name] for name in sorted(found)]

    async def describe(self, transactional_id: str) -> TransactionFacts:
        """Describe one id. Raises: NotFound; InvalidRequest without the permission."""
        (found,) = await self._describe(await self._home(transactional_id), [transactional_id])
        _check(found.error_code, transactional_id)
        return self._facts(found)

    async def abort(self, transactional_id: str) -> bool:
        """Abort the id's open transaction and fence its producer. Return False if none is open.

        A transaction that commits just before the request arrives stays committed.

        Raises: as ``describe``.
        """
        found = await self.describe(transactional_id)
        if found.state != ONGOING:
            return False
        request = InitProducerIdRequest(
            transactional_id=transactional_id, transaction_timeout_ms=found.timeout_ms
        )
        answer = await self._ask(await self._home(transactional_id), request)
        # This error means that the outcome is decided, and that its markers are being written.
        if answer.error_code != Error.CONCURRENT_TRANSACTIONS:
            _check(answer.error_code, transactional_id)
        return True

    async def _has_transactions(self, broker: Address) -> bool:
        offered = await self._ask(broker, ApiVersionsRequest())
        return any(offer.api_key == LIST_TRANSACTIONS for offer in offered.api_keys)

    async def _home(self, transactional_id: str) -> Address:
        if not await self._has_transactions(self._brokers[0]):
            raise NotFound(
                "this cluster has no transactions yet: they need `woodpecker cluster upgrade`"
            )
        request = FindCoordinatorRequest(key=transactional_id, key_type=TRANSACTION_KEY)
        answer = await self._ask(self._brokers[0], request)
        _check(answer.error_code, transactional_id)
        return answer.host, answer.port

    async def _describe(self, home: Address, ids: Sequence[str]) -> list[DescribedTransaction]:
        answer = await self._ask(home, DescribeTransactionsRequest(transactional_ids=ids))
        return list(answer.transaction_states)

    def _facts(self, found: DescribedTransaction) -> TransactionFacts:
        age_ms = max(self._runtime.now_us() // 1000 - found.transaction_start_time_ms, 0)
        partitions = sorted(
            (topic.topic, index) for topic in found.topics for index in topic.partitions
        )
        return TransactionFacts(
            transactional_id=found.transactional_id,
            state=found.transaction_state,
            producer_id=found.producer_id,
            epoch=found.producer_epoch,
            timeout_ms=found.transaction_timeout_ms,
            seconds=age_ms / 1000 if found.transaction_state in UNFINISHED else None,
            partitions=[f"{topic}:{index}" for topic, index in partitions],
        )


def _check(code: int, what: str) -> None:
    """Raise NotFound, InvalidRequest or Unavailable for a Kafka error code."""
    if code == Error.TRANSACTIONAL_ID_NOT_FOUND:
        raise NotFound(
            f"there is no transactional id {what!r}: see `woodpecker transaction list --all`"
        )
    if code == Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED:
        raise InvalidRequest(
            f"this user may not use the transactional id {what!r}: see `woodpecker user grant`"
        )
    if code == Error.INVALID_REQUEST:
        raise InvalidRequest(f"{what!r} is not a valid transactional id")
    if code != Error.NONE:
        raise Unavailable(f"{what!r}: the broker answered {error_name(code)}; try again")
