"""Makes the ticks of some logs agree, before added partitions move keys between them [C882]."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.write.ticks import ALIGN_TICKS
from woodpecker.streaming.requests import AppendControl

ASKED_AT_ONCE = 256
PATIENCE_MS = 500.0


async def align_ticks(owners: Owners, logs: Iterable[str]) -> None:
    """Move the logs' tick clocks forward to the highest. A leader that cannot do it is left out."""

    async def ask(tick: int, log: str) -> int:
        def make(term: int) -> AppendControl:
            return AppendControl(pchannel=log, term=term, kind=ALIGN_TICKS, vcid=0, tick=tick)

        try:
            return (await owners.call(log, make, patience_ms=PATIENCE_MS)).position.tick
        except (Refused, WoodpeckerError):
            # Adding partitions must not fail because of this.
            return 0

    if len(names := sorted(set(logs))) > 1:
        ticks = await in_pool(partial(ask, 0), names, ASKED_AT_ONCE)
        answered = [name for name, tick in zip(names, ticks, strict=True) if tick]
        await in_pool(partial(ask, max(ticks)), answered, ASKED_AT_ONCE)
