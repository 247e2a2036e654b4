"""Finds where Kafka's groups stand in a channel. Their offsets may be in any of the first logs."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from heapq import nsmallest

from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.base.runtime.waves import in_pool
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.removal import HolderKind, MessageHold
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.catalog import NodeCatalog
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.txn.peers import Peers
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests.groups import GroupOffsets, ListSlowestGroups

NAMED_GROUPS = 10  # in each partition
LOGS_AT_ONCE = 16
OFFSETS_A_TURN = 5_000
ASKING_S = 5.0


async def list_slowest_groups(leader: PchannelLeader, request: ListSlowestGroups) -> GroupOffsets:
    """Answer with the slowest of this log's groups in each partition of a channel [C1421]."""
    slowest: dict[int, list[tuple[int, str]]] = {vcid: [] for vcid in request.vcids}
    work = 0
    for name, group in list(leader.sequencer.fold.groups.items()):
        known = {vcid: found.offset for vcid, found in group.offsets if vcid in slowest}
        for vcid in slowest if known else ():
            slowest[vcid] = nsmallest(NAMED_GROUPS, [*slowest[vcid], (known.get(vcid, 0), name)])
        work += 1 + len(group.offsets) + NAMED_GROUPS * len(slowest) * bool(known)
        if work >= OFFSETS_A_TURN:
            work = 0
            await leader.runtime.sleep_ms(0)
    # A commit that is lost, or a group that only a successor knows, must not let a trim pass.
    await leader.settled()
    await leader.prove()
    rows = [(name, vcid, offset) for vcid, found in slowest.items() for offset, name in found]
    groups, vcids, offsets = map(list, zip(*rows, strict=True)) if rows else ([], [], [])
    return GroupOffsets(groups=groups, vcids=vcids, offsets=offsets)


class GroupHolds:
    """Asks the leaders of all logs that store groups. The partitions of a channel share a question.

    Args:
        leader_of: returns the leader of a pchannel on this node, or raises Refused (MOVED).
    """

    def __init__(
        self,
        catalog: NodeCatalog,
        records: StreamRecords,
        stamps: Stamps,
        dialer: Dialer | None,
        leader_of: Callable[[str], PchannelLeader],
    ) -> None:
        self._catalog = catalog
        self._homes = Homes(records, stamps)
        self._leader_of = leader_of
        self._peers = Peers(catalog.runtime, records, self._homes, dialer, self._answer_here)
        self._shared_ask = SharedQuestions(catalog.runtime, self._ask)

    async def of(self, vcid: int, name: str) -> Sequence[MessageHold]:
        """Return the holds of the slowest groups in a partition, by offset.

        Raises: Refused (LATER), and the errors of the store.
        """
        try:
            async with asyncio.timeout(ASKING_S):
                topic = await self._catalog.topic_of(vcid, name) or name
                found = (await self._shared_ask(topic)).get(vcid, ())
        except (TimeoutError, Refused) as error:
            text = (
                f"Kafka's groups may need messages of {name!r}, but a log that stores them cannot "
                f"be asked ({str(error) or 'its leader does not answer'}): try again when all "
                "members are up and run this version, or use `woodpecker channel trim --force`"
            )
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text)) from error
        return nsmallest(NAMED_GROUPS, found, key=lambda hold: (hold.offset, hold.name))

    async def _ask(self, topic: str) -> Mapping[int, Sequence[MessageHold]]:
        if not (homes := await self._homes.chosen()):
            return {}
        first = await self._catalog.find(topic, lambda _: False)
        if first is None:
            return {}
        names = [partition_name(topic, number) for number in range(1, first.partitions)]
        others = [await self._catalog.find(name, lambda _: True) for name in names]
        vcids = [first.vcid, *(other.vcid for other in others if other is not None)]

        async def ask(number: int) -> GroupOffsets:
            request = ListSlowestGroups(pchannel=f"p{number}", vcids=vcids)
            return await self._peers.ask(request.pchannel, request)

        holds: dict[int, list[MessageHold]] = {}
        for found in await in_pool(ask, range(homes), LOGS_AT_ONCE):
            for name, vcid, offset in zip(found.groups, found.vcids, found.offsets, strict=True):
                holds.setdefault(vcid, []).append(
                    MessageHold(HolderKind.GROUP, name, offset=offset)
                )
        return holds

    async def _answer_here(self, request: ListSlowestGroups) -> GroupOffsets:
        return await list_slowest_groups(self._leader_of(request.pchannel), request)
