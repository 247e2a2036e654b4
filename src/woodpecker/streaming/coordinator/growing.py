"""The steps of a growth that keep keys in order. ``core/channels/growth.py`` has the rules."""

from collections.abc import Iterable, Sequence
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.coordinator.key_guards import guard_added
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.write.ticks import ALIGN_TICKS
from woodpecker.streaming.requests import AppendControl

ASKED_AT_ONCE = 256
PATIENCE_MS = 500.0


async def align_ticks(owners: Owners, logs: Iterable[str], *, force: bool = False) -> None:
    """Make the logs' ticks agree, before added partitions move keys between them [C882].

    Their clocks move forward to the highest. A leader that cannot do it is left out.

    Args:
        force: move them further than a crash could, because a replica is waiting [C1702].
    """

    async def ask(tick: int, log: str) -> int:
        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=log, term=term, kind=ALIGN_TICKS, vcid=0, tick=tick, force=force
            )

        try:
            return (await owners.call(log, make, patience_ms=PATIENCE_MS)).position.tick
        except Refused, WoodpeckerError:
            # Adding partitions must not fail because of this.
            return 0

    if len(names := sorted(set(logs))) > 1:
        ticks = await in_pool(partial(ask, 0), names, ASKED_AT_ONCE)
        answered = [name for name, tick in zip(names, ticks, strict=True) if tick]
        await in_pool(partial(ask, max(ticks)), answered, ASKED_AT_ONCE)


async def cut_all(owners: Owners, partitions: Sequence[VchannelRecord]) -> None:
    """Cut each partition for their number, unless it has that cut [C960]. Raises: Refused."""

    async def cut(partition: VchannelRecord) -> bool:
        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=partition.pchannel,
                term=term,
                kind="vc-grow",
                vcid=partition.vcid,
                partitions=len(partitions),
            )

        return (await owners.call(partition.pchannel, make)).is_guarded

    if any(await in_pool(cut, partitions, CHANGED_AT_ONCE)):
        await guard_added(owners, partitions)
