"""A query as of any past time returns the rows of that time, or finds no snapshot."""

import json
import random
import time
from pathlib import Path

import pytest
from tests.seeds import seeds

DAY_MS = 86_400_000


class Past:
    """Lets days pass for a table, and remembers which rows it had from when on."""

    def __init__(self, shop):
        self.shop, self.states = shop, []

    def note(self):
        self.states.append((self.shop.table.history()[-1].timestamp_ms, self.shop.numbers()))

    async def commit(self):
        await self.shop.send_numbers(1)
        await self.shop.copy()
        self.note()
        return self.shop.table.current_snapshot().snapshot_id

    def return_to(self, snapshot):
        self.shop.table.manage_snapshots().set_current_snapshot(snapshot).commit()
        self.note()

    def let_pass(self, days):
        path = Path(self.shop.table.metadata_location.removeprefix("file://"))
        metadata = json.loads(path.read_text())
        for one in (*metadata["snapshots"], *metadata["snapshot-log"]):
            one["timestamp-ms"] -= days * DAY_MS
        path.write_text(json.dumps(metadata))
        self.states = [(at_ms - days * DAY_MS, rows) for at_ms, rows in self.states]

    def check(self):
        """Query the first and the last moment of each state. Return which states were found."""
        table, found = self.shop.table, []
        ends = [*(at_ms - 1 for at_ms, _ in self.states[1:]), int(time.time() * 1000)]
        for (first_ms, rows), last_ms in zip(self.states, ends, strict=True):
            then = table.snapshot_as_of_timestamp(first_ms)
            assert then == table.snapshot_as_of_timestamp(last_ms)
            assert then is None or numbers_in(table, then.snapshot_id) == rows
            found.append(then is not None)
        return found


def numbers_in(table, snapshot):
    return sorted(table.scan(snapshot_id=snapshot).to_arrow()["n"].to_pylist())


@pytest.mark.parametrize("create", ["create_tag", "create_branch"])
async def test_a_named_snapshot_does_not_stand_in_for_later_ones(shop, create):
    past = Past(shop)
    named = await past.commit()
    getattr(shop.table.manage_snapshots(), create)(named, "year_end").commit()
    for _ in range(4):
        past.let_pass(3)
        await past.commit()
    assert past.check() == [False, False, True, True, True]
    assert numbers_in(shop.table, shop.table.refs()["year_end"].snapshot_id) == [0]


@pytest.mark.parametrize("is_rolled_back", [False, True])
async def test_a_sink_without_new_messages_repairs_an_earlier_expiry(shop, is_rolled_back):
    past = Past(shop)
    first, tagged, expired = [await past.commit() for _ in range(3)]
    shop.table.manage_snapshots().create_tag(tagged, "year_end").commit()
    if is_rolled_back:
        past.return_to(first)
    await past.commit()
    # Release e1953cc0 sent the same update to the catalog.
    shop.table.maintenance.expire_snapshots().by_id(expired).commit()
    assert (await shop.copy()).commits == 0
    assert past.check() == [False] * 3 + [True] * (1 + is_rolled_back)
    assert numbers_in(shop.table, tagged) == [0, 1]
    repaired = shop.table.metadata_location
    await shop.copy()
    assert shop.table.metadata_location == repaired


async def test_a_reader_outlasts_a_commit_after_a_long_pause(shop):
    past = Past(shop)
    await past.commit()
    past.let_pass(7)
    opened = shop.table
    await past.commit()
    assert len(opened.scan().to_arrow()) == 1 and past.check() == [True, True]


async def test_a_rollback_after_a_long_pause_keeps_the_past(shop):
    past = Past(shop)
    first, _ = await past.commit(), await past.commit()
    past.let_pass(7)
    past.return_to(first)
    for _ in range(2):
        await past.commit()
    assert past.check() == [True] * 5


@pytest.mark.parametrize("seed", seeds(1, slow=1))
async def test_every_past_time_of_a_random_history(shop, seed):
    past, chance = Past(shop), random.Random(seed)
    made = [await past.commit()]
    for step in range(10):
        past.let_pass(chance.choice([0, 1, 3, 7]))
        table = shop.table
        one = chance.choice([one for one in made if table.snapshot_by_id(one)])
        action = chance.choice(["create_tag", "create_branch", "return", None, None])
        if action == "return" and one != made[-1]:
            past.return_to(one)
        elif action in ("create_tag", "create_branch"):
            getattr(table.manage_snapshots(), action)(one, f"name{step}").commit()
        made.append(await past.commit())
        assert past.check()[-2:] == [True, True]
    shop.assert_complete()
