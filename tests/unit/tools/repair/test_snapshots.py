"""A replica whose list of snapshots is old gets back the newest one that it can start from."""

import pytest
from tests.unit.log import test_replica as of_logs
from tests.unit.streaming.replicas import kit as of_channels
from tests.unit.tools.repair.kit import a_store

from woodpecker.log.formats import keys
from woodpecker.log.replicas import snapshots
from woodpecker.log.rules.snapshots import CURSOR_PREFIX
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.repair.store import plan_repair

pytestmark = pytest.mark.deep


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch, no_threads):
    monkeypatch.setattr(snapshots, "PART_BYTES", 17)
    monkeypatch.setattr("woodpecker.tools.repair.replicas.PART_BYTES", 17)


async def lose_cursors(store, *parts):
    def is_lost(record):
        return record.key.startswith(keys.CURSORS) and any(one in record.key for one in parts)

    await store.put_back([one for one in await store.snapshot() if not is_lost(one)])


@on_virtual_time
async def test_each_replica_of_a_log_is_judged_on_its_own():
    async with a_store() as store:
        log = await store.client.create_log("a")
        for names in (["behind"], ["intact", "lost"]):
            await of_logs.write(log, 10)
            for name in names:
                async with of_logs.Numbers().of(log, name=name) as replica:
                    await replica.snapshot()
        await lose_cursors(store, "behind", "lost")
        assert not (await store.plan()).changes
        await log.trim(20, force=True)
        findings = await store.repair()
        assert findings.changes == ["replica 'lost' of log 'a' gets back its snapshot at seq 20"]
        assert "replica 'behind'" in findings.unknown[-1]
        assert (await log.cursor(CURSOR_PREFIX + "lost")).position == 20
        async with (state := of_logs.Numbers()).of(log, name="lost"):
            assert (state.seen, state.loads) == (list(range(20)), 1)


@pytest.mark.parametrize(("damaged", "chosen"), [((), "s 3, 2"), ((3,), " 2"), ((2, 3), None)])
@on_virtual_time
async def test_a_replica_of_a_channel_gets_its_newest_intact_snapshot(damaged, chosen):
    async with a_store() as store, of_channels.served(store.client) as db:
        await of_channels.with_snapshots(db, "abc")
        assert not (await store.try_repair()).changes
        await lose_cursors(store, "woodpecker.replicas.")
        for number in damaged:
            await of_channels.damage(db, number)
        lists = await store.records.list(keys.CURSORS)
        planned = (await plan_repair(store.env)).findings
        assert await store.records.list(keys.CURSORS) == lists
        findings = await store.try_repair()
        assert findings.changes == planned.changes
        if chosen is None:
            (change,) = findings.changes
            assert change.endswith("gets back its record")
            assert "no usable snapshot" in findings.unknown[-1]
        else:
            (change,) = findings.changes
            assert change.endswith(f"gets back its snapshot{chosen}")
            assert await of_channels.recovered(db) == "a0 a1 b0 b1 c0 c1"
