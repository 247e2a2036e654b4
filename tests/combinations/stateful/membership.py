"""The steps in which the cluster moves its logs by itself."""

import asyncio

from tests.combinations.stateful.administration import note_leader_change
from tests.combinations.stateful.reference import require_equal
from tests.combinations.stateful.sending import Send
from tests.combinations.stateful.step import Step, one_of

from woodpecker.streaming.requests import DescribeCluster

VERDICT_S = 45


async def _state(trial):
    return await trial.cluster.ask(DescribeCluster())


async def _leader(trial):
    handle = await trial.handle_of(trial.reference.partition(0))
    logs = (await _state(trial)).pchannels
    return next(one.node for one in logs if one.pchannel == handle.pchannel)


class Sicken(Step):
    """The leader of the first partition loses the store. Another member serves until the repair."""

    weight = 0

    ailment: str = one_of("refuses", "hangs")

    async def run(self, trial):
        if trial.setup.members == 1:
            return
        note_leader_change(trial)
        victim = await _leader(trial)
        with trial.cluster.ailing(victim, self.ailment):
            await asyncio.sleep(VERDICT_S)
            await Send().run(trial)
            sick = [one.node for one in (await _state(trial)).nodes if one.sick]
            require_equal(sick, [victim], "the list of sick members")
        while any(one.sick for one in (await _state(trial)).nodes):
            await asyncio.sleep(5)
        await trial.cluster.start()


class ScaleIn(Step):
    """The leader of the first partition stops and is forgotten. The cluster then grows again."""

    weight = 0

    async def run(self, trial):
        if trial.setup.members == 1:
            return
        note_leader_change(trial)
        leaving = await _leader(trial)
        await trial.cluster.stop(list(trial.cluster.town.addresses).index(leaving))
        while leaving in [one.node for one in (await _state(trial)).nodes]:
            await asyncio.sleep(5)
        await Send().run(trial)
        await trial.cluster.start()
