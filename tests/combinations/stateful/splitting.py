"""The steps that split logs. ``with_splits`` puts them among the steps of a seed."""

import asyncio

from tests.combinations.stateful.administration import RETRIED, Restart, note_leader_change
from tests.combinations.stateful.reference import require
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import FILLER
from tests.kit.stream_sim.town import SlotDialer

from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests import CreateChannel
from woodpecker.streaming.requests import splits as split_requests


def _leader_of(trial, vcid):
    leaders = trial.cluster.town.leaders()
    (found,) = (one for one in leaders if vcid in one[1].sequencer.fold.vchannels)
    return found


async def split_order(trial, vcid, moves):
    """Return the machine that leads a partition's log, and the order to split that log."""
    leader = _leader_of(trial, vcid)[1]
    # A log needs two partitions to have something to divide.
    if len(leader.sequencer.fold.vchannels) < 2:
        mode = trial.setup.mode
        await trial.cluster.ask(
            CreateChannel(
                name=f"{FILLER}{leader.name}-{leader.term}",
                request="",
                exist_ok=True,
                pchannel=leader.name,
                attributes=(("kafka.woodpecker.mode", mode),) if mode else (),
            )
        )
    machine, leader = _leader_of(trial, vcid)
    others = [one for one in leader.sequencer.fold.vchannels if one != vcid]
    moving = {
        "the partition": [vcid],
        "all but one": [vcid, *others[1:]],
        "the others": others,
    }[moves]
    slots = sorted(set(map(slot_of, moving)))
    portion = split_requests.Portion(node=trial.cluster.town.addresses[-1], slots=slots)
    order = split_requests.SplitLog(pchannel=leader.name, term=leader.term, portions=[portion])
    note_leader_change(trial)
    trial.was_interrupted = True
    return machine, order


async def send_order(trial, machine, order):
    await SlotDialer(trial.cluster.town, "operator").endpoint(machine.name).call(order)


class Split(Step):
    """Splits the log of a partition, which either moves to the child or stays alone in the parent."""

    weight = 0

    partition: int = one_of(0, -1)
    moves: str = one_of("the partition", "the partition", "all but one", "the others")
    during: str = one_of("", "", "", *RETRIED)
    crash_after_ms: int = one_of(*[0] * 20, *range(10, 130, 10))

    async def run(self, trial):
        cluster = trial.cluster
        handle = await trial.handle_of(trial.reference.partition(self.partition))
        machine, order = await split_order(trial, handle.vcid, self.moves)
        moving = [
            one
            for one in _leader_of(trial, handle.vcid)[1].sequencer.fold.vchannels
            if slot_of(one) in order.portions[0].slots
        ]
        calls = [asyncio.create_task(RETRIED[self.during].run(trial))] if self.during else []
        calls.append(asyncio.create_task(self._order(trial, machine, order)))
        if self.crash_after_ms:
            await asyncio.sleep(self.crash_after_ms / 1000)
            await Restart().run(trial)
        await asyncio.gather(*calls)
        await cluster.start()
        has_moved = _leader_of(trial, moving[0])[1].name != order.pchannel
        require(has_moved or self.crash_after_ms, "a split fails without a crash", order)
        trial.coverage["splits decided" if has_moved else "splits undone"] += 1

    async def _order(self, trial, machine, order):
        try:
            await send_order(trial, machine, order)
        except Refused:
            if not self.crash_after_ms:
                raise


class Rebalance(Step):
    weight = 0

    async def run(self, trial):
        note_leader_change(trial)
        await trial.cluster.ask(split_requests.Rebalance())
        await trial.cluster.start()


def with_splits(kinds, rng):
    """Return the kinds of steps with a few splits among them."""
    found = list(kinds)
    for kind in (Split, *rng.sample((Split, Split, Rebalance), rng.choice((0, 1, 2)))):
        found.insert(rng.randrange(3, len(found) + 1), kind)
    return found
