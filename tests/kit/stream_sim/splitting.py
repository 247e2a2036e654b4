"""Splits the logs of a simulated service, and strikes their leaders while they do it."""

import asyncio
import random
from contextlib import suppress

from tests.kit.sim.nemesis import Nemesis
from tests.kit.stream_sim.town import SlotDialer, Town

from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.splits.layout import LayoutRecord, ancestry
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests.splits import Portion, Rebalance, SplitLog
from woodpecker.testing.sim.weather import Fault

MOST_CHILDREN = 3
# A split and the parent's next takeover make about this many requests to the stores.
SPLIT_REQUESTS = 60
STRIKES = (Fault.KILLED_AT_REQUEST, Fault.STOPPED_AT_REQUEST, Fault.STOPPED_LONG)


async def layout_of(town: Town) -> LayoutRecord:
    """Read the layout without faults."""
    return await load_layout(StreamRecords(town.records, town.runtime))


def pchannels_of(town: Town, layout: LayoutRecord) -> list[str]:
    """Return the logs with which the service began, followed by their descendants."""
    first = [f"p{number}" for number in range(town.plan.settings.new_pchannels)]
    return first + [one.cession.child for one in layout.splits]


def count_splits(town: Town, layout: LayoutRecord) -> None:
    """Add the outcomes of a run's splits to its coverage."""
    town.coverage["split cancelled"] += len(layout.cancelled)
    for split in layout.splits:
        town.coverage["log split off"] += 1
        town.coverage["log split off a child"] += bool(ancestry(layout, split.cession.parent))


class Splitter:
    """Mostly orders splits as a coordinator would, since a real plan for so few channels is short."""

    def __init__(self, town: Town, nemesis: Nemesis) -> None:
        self._town = town
        self._nemesis = nemesis
        self._rng = random.Random(f"{town.seed} splits")
        self._dialer = SlotDialer(town, "world")

    async def run(self) -> None:
        """Order splits until there are enough children, or until the task is cancelled."""
        town, rng = self._town, self._rng
        while len((await layout_of(town)).splits) < MOST_CHILDREN:
            await asyncio.sleep(rng.uniform(0.5, 4))
            with suppress(Refused):
                if rng.random() < 0.2:
                    await self._dialer.endpoint(rng.choice(town.addresses)).call(Rebalance())
                    town.coverage["operator: rebalance"] += 1
                else:
                    await self._split()

    async def _split(self) -> None:
        town, rng = self._town, self._rng
        leaders = [(at, one) for at, one in town.leaders() if len(one.sequencer.fold.vchannels) > 1]
        if not leaders:
            return
        machine, leader = rng.choice(leaders)
        slots = sorted(map(slot_of, leader.sequencer.fold.vchannels))
        moving = rng.sample(slots, rng.randrange(len(slots) // 2, len(slots)))
        children = min(len(moving), rng.choice((1, 1, 2)))
        portions = [
            Portion(node=f"n{rng.randrange(town.plan.members)}", slots=sorted(moving[at::children]))
            for at in range(children)
        ]
        order = SplitLog(pchannel=leader.name, term=leader.term, portions=portions)
        town.say("world", f"{machine} gets {order}")
        if town.plan.strikes and rng.random() < 0.4:
            self._nemesis.ambush(machine, rng.randrange(SPLIT_REQUESTS), rng.choice(STRIKES))
        await self._dialer.endpoint(machine.name).call(order, timeout_ms=2_000)
        heir = town.machines[town.newest[portions[0].node]]
        is_stopped = town.plan.stops_heirs or (town.plan.strikes and rng.random() < 0.4)
        if is_stopped and heir is not machine:
            # The parent then frees space while the child still needs all that it has inherited.
            self._nemesis.ambush(heir, rng.randrange(SPLIT_REQUESTS // 4), Fault.STOPPED_LONG)
