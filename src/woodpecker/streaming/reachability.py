"""Checks whether members are reachable. The rule that uses this is in ``core/cluster/reachability.py``.

Each probe names the feature level of its sender. A coordinator on standby probes the active one every
second, so that one can tell which standbys are alive and too old, without any request to the store.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.streaming.codec.records import COORDINATOR, NODES
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests import Reach, Reached

ANSWER_MS = 2_000
LISTEN_MS = 3_000  # a standby probes about three times in this period
GIVE_UP_MS = 20_000  # an address that stays silent is probably that of a process that has ended
WITNESSES = 100  # the most members that are asked
# A process that refuses with any other code has responded, so it is reachable.
NOT_THERE = (
    ErrorCode.UNAVAILABLE,
    ErrorCode.UNKNOWN,
)


class ReachabilityProbe:
    """Probes an address, asks other members to probe it, and answers their probes.

    Any number of tasks may use it at once.

    Args:
        here: the address of this process.
        leads: returns whether this process is the active coordinator.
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
        self._probe = Reach(sender=here, features_max=LEVEL)
        self._listeners: list[asyncio.Queue[Reach]] = []

    async def reach(self, address: str) -> Reached:
        """Return whether a process of our store responds at ``address``, and whether it leads."""
        try:
            async with asyncio.timeout(ANSWER_MS / 1000):
                return await self._dialer.endpoint(address).call(self._probe, timeout_ms=ANSWER_MS)
        except Refused as error:
            return Reached(is_there=error.refusal.kind not in NOT_THERE)
        except TimeoutError:
            return Reached(is_there=False)

    async def others_reach(
        self, address: str, members: Iterable[str] | None = None
    ) -> Sequence[bool | None]:
        """Ask the other members whether they reach ``address``. None stands for no response.

        Args:
            members: the addresses to ask. The default is all registered nodes that are up.
        """
        try:
            found = await self._on_record() if members is None else members
        except WoodpeckerError:
            return ()
        others = (other for other in found if other not in (address, self._here))
        asked = (self._ask(other, address) for other in islice(others, WITNESSES))
        return await asyncio.gather(*asked)

    async def older_standbys(self, leader: str) -> Sequence[str]:
        """Ask the active coordinator which of its standbys have a lower level than this process.

        Returns: Their addresses.
        Raises: Refused, Unavailable: it does not respond, or does not lead.
        """
        timeout_ms = LISTEN_MS + 2 * ANSWER_MS
        request = replace(self._probe, listen=True)
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                reached = await self._dialer.endpoint(leader).call(request, timeout_ms=timeout_ms)
        except TimeoutError:
            raise Unavailable("it does not respond") from None
        if not reached.leads:
            raise Unavailable("it no longer leads")
        return reached.older

    async def answer(self, request: Reach) -> Reached:
        """Serve a ``Reach`` request, probing the address in it if there is one.

        Raises: Refused: INVALID if the address is not that of a member, or UNAVAILABLE if the
            records cannot be read.
        """
        for listener in self._listeners:
            listener.put_nowait(request)
        if request.listen:
            older = await self._listen_for_older(request.features_max)
            return Reached(is_there=True, leads=self._leads(), older=older)
        if request.address:
            try:
                is_known = await self._is_on_record(request.address)
            except WoodpeckerError as error:
                raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=str(error))) from error
            if not is_known:
                text = f"{request.address} is not on record as the address of a member"
                raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        is_there = not request.address or (await self.reach(request.address)).is_there
        return Reached(is_there=is_there, leads=self._leads())

    async def _listen_for_older(self, level: int) -> Sequence[str]:
        older: set[str] = set()
        probes: asyncio.Queue[Reach] = asyncio.Queue()
        self._listeners.append(probes)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(LISTEN_MS / 1000):
                    while True:
                        probe = await probes.get()
                        if probe.features_max < level:
                            older.add(probe.sender)
        finally:
            self._listeners.remove(probes)
        return tuple(sorted(older))

    async def _ask(self, member: str, address: str) -> bool | None:
        try:
            # Allow extra time, because the member waits for a response of its own.
            async with asyncio.timeout(1.5 * ANSWER_MS / 1000):
                endpoint = self._dialer.endpoint(member)
                return (await endpoint.call(replace(self._probe, address=address))).is_there
        except Refused, TimeoutError:
            return None

    async def _is_on_record(self, address: str) -> bool:
        # Every standby asks every member about a silent coordinator, so that must list no nodes.
        leader = (await self._records.load(COORDINATOR)).record
        return (
            leader is not None and leader.address == address
        ) or address in await self._on_record()

    async def _on_record(self) -> Sequence[str]:
        stored = (await self._records.all(NODES)).values()
        return [node.record.address for node in stored if node.record.is_up]


class LinkProbe:
    """Probes the addresses at which requests of this process have got no response.

    Args:
        probe: must not ask for proofs of the store, or a broken store would look like broken links.
        unanswered: since when each address has owed a response. The dialer adds to it.

    Attributes:
        unreached: the addresses whose last probe failed, and since when that has been so.
    """

    def __init__(
        self, runtime: Runtime, probe: ReachabilityProbe, unanswered: dict[str, float]
    ) -> None:
        self._runtime = runtime
        self._probe = probe
        self._unanswered = unanswered
        self.unreached: dict[str, float] = {}

    @property
    def has_doubts(self) -> bool:
        """Whether there may be something to probe."""
        return bool(self._unanswered or self.unreached)

    async def run(self, wanted: Collection[str]) -> None:
        """Probe each doubtful address once. Give up on old ones, unless they are ``wanted``."""
        now_ms, unanswered = self._runtime.monotonic_ms(), self._unanswered
        due = [address for address, since in unanswered.items() if now_ms - since >= ANSWER_MS]
        replies = await asyncio.gather(*map(self._probe.reach, due))
        for address, reply in zip(due, replies, strict=True):
            if reply.is_there or now_ms - unanswered.get(address, now_ms) >= GIVE_UP_MS:
                unanswered.pop(address, None)
            elif address in wanted and address in unanswered:
                unanswered[address] = now_ms - ANSWER_MS
        self.unreached = {
            peer: self.unreached.get(peer, now_ms) for peer in due if peer in unanswered
        }
