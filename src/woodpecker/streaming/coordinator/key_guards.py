"""Leads the partitions of a channel through the steps of ``core/write/key_guards.py`` [C1239].

It stores nothing, and any step may be repeated, so the leader that needs the agreement just asks again.
"""

from collections.abc import Sequence
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.requests.keys import GuardPartition, GuardStep


async def agree(owners: Owners, partitions: Sequence[VchannelRecord]) -> None:
    """Make all partitions agree that every key is in its own. Raises: Refused."""
    for step in (GuardStep.CHECK, GuardStep.GUARD_AND_CHECK, GuardStep.AGREE):
        await _order_all(owners, partitions, step)


async def guard_added(owners: Owners, partitions: Sequence[VchannelRecord]) -> None:
    """Give added partitions the channel's guard, before any client knows them. Raises: Refused."""
    await _order_all(owners, partitions, GuardStep.GUARD)


async def _order_all(owners: Owners, partitions: Sequence[VchannelRecord], step: GuardStep) -> None:
    order = partial(_order, owners, partitions, step)
    await in_pool(order, range(len(partitions)), CHANGED_AT_ONCE)


async def _order(
    owners: Owners, partitions: Sequence[VchannelRecord], step: GuardStep, number: int
) -> None:
    own = partitions[number]
    request = GuardPartition(
        pchannel=own.pchannel, vcid=own.vcid, step=step, topic=partitions[0].name, number=number,
        partitions=len(partitions),
    )  # fmt: skip
    await owners.call(own.pchannel, lambda _term: request)
