"""Whom this process reaches, and whom others do. The rule is in ``core/reachability.py``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.codec.records import COORDINATOR, NODES
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests import Reach, Reached

ANSWER_MS = 2_000
WITNESSES = 100  # more are not asked
# Whoever refuses for another reason is there.
NOT_THERE = (
    ErrorCode.UNAVAILABLE,
    ErrorCode.UNKNOWN,
)


class ReachabilityProbe:
    """See the module. Any number of tasks.

    Args:
        here: the address of this process. leads: whether it is the coordinator.
    """

    def __init__(
        self,
        records: StreamRecords,
        dialer: Dialer,
        here: str,
        leads: Callable[[], bool] = lambda: False,
    ) -> None:
        self._records = records
        self._dialer = dialer
        self._here = here
        self._leads = leads

    async def reach(self, address: str) -> Reached:
        """Whether somebody with our store answers there, and leads."""
        try:
            async with asyncio.timeout(ANSWER_MS / 1000):
                return await self._dialer.endpoint(address).call(Reach(), timeout_ms=ANSWER_MS)
        except Refused as error:
            return Reached(is_there=error.refusal.kind not in NOT_THERE)
        except TimeoutError:
            return Reached(is_there=False)

    async def others_reach(
        self, address: str, members: Iterable[str] | None = None
    ) -> Sequence[bool | None]:
        """What other members say; None: no word.

        Args:
            members: their addresses; None: those on record.
        """
        try:
            found = await self._on_record() if members is None else members
        except WoodpeckerError:
            return ()
        others = (other for other in found if other not in (address, self._here))
        asked = (self._ask(other, address) for other in islice(others, WITNESSES))
        return await asyncio.gather(*asked)

    async def answer(self, request: Reach) -> Reached:
        """Raises: Refused: INVALID: the address is no member's."""
        if request.address:
            try:
                leader = (await self._records.load(COORDINATOR)).record
                known = {*await self._on_record(), "" if leader is None else leader.address}
            except WoodpeckerError as error:
                raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=str(error))) from error
            if request.address not in known:
                text = f"{request.address} is not on record as the address of a member"
                raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        is_there = not request.address or (await self.reach(request.address)).is_there
        return Reached(is_there=is_there, leads=self._leads())

    async def _ask(self, member: str, address: str) -> bool | None:
        try:
            async with asyncio.timeout(1.5 * ANSWER_MS / 1000):  # it waits for an answer itself
                endpoint = self._dialer.endpoint(member)
                return (await endpoint.call(Reach(address=address))).is_there
        except (Refused, TimeoutError):
            return None

    async def _on_record(self) -> Sequence[str]:
        stored = (await self._records.all(NODES)).values()
        return [each.record.address for each in stored if each.record.is_up]
