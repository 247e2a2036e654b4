"""The steps that put back earlier metadata and repair the store. The reference stays as it is."""

import asyncio

from tests.combinations.stateful.administration import note_leader_change
from tests.combinations.stateful.reference import require
from tests.combinations.stateful.step import Step, one_of

from woodpecker.log.formats import keys
from woodpecker.tools.repair.store import apply_repair, plan_repair


def snapshot_of(town):
    return dict(town.records._records.by_key)


def put_back(town, snapshot):
    """Replace the metadata. The simulator's journals never restart, so their records stay."""
    records = town.records._records
    for key in [key for key in records.keys if not key.startswith(keys.NODES)]:
        records.drop(key)
    records.by_key = snapshot | records.by_key
    records.keys[:] = sorted(records.by_key)
    # The witness must not take the restore itself for a step back.
    town.witness._last.clear()
    town.witness._pending.clear()


async def repair(cluster, **options):
    """Do what `woodpecker repair --yes` does, and return its findings."""
    async with cluster.store() as store:
        plan = await plan_repair(store.environment, **options)
        findings = await apply_repair(store.environment, plan)
    require(not findings.problems, "a repair leaves problems", findings.problems)
    return findings


class SaveMetadata(Step):
    weight = 0

    async def run(self, trial):
        trial.cluster.snapshot = snapshot_of(trial.cluster.town)


class PutBackMetadata(Step):
    """All members are killed, and may start on the old metadata before it is repaired."""

    weight = 0

    starts: bool = one_of(False, True)

    async def run(self, trial):
        cluster = trial.cluster
        if cluster.snapshot is None:
            return
        note_leader_change(trial)
        await cluster.kill()
        put_back(cluster.town, cluster.snapshot)
        if self.starts:
            cluster.launch()
            await asyncio.sleep(10)
        trial.coverage["repairs"] += bool((await repair(cluster)).changes)
        await cluster.start()
