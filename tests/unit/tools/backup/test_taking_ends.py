"""The rules by which a backup without a cut ends its logs [C220] [C221]."""

import asyncio
import itertools
import random

import pytest
from tests.unit.kafka.txn_kit import a_cluster, a_producer
from tests.unit.tools.backup.test_whole_transactions import commit

import woodpecker as wp
from woodpecker.streaming.core.backup.ends import (
    Stage,
    Step,
    extended,
    may_have_committed,
    stage_of,
)
from woodpecker.streaming.core.batch_meta import Records, TxnRecords
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.participants import ClosedTxn
from woodpecker.streaming.core.tables.transactional_ids import TransactionalId
from woodpecker.streaming.core.txn.records import (
    GroupMarker,
    Marker,
    TxnAdd,
    TxnComplete,
    TxnDecision,
    TxnOffsets,
)
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup import ends as choosing

OURS = {"producer": 7, "number": 100}
BATCH = {"count": 1, "size_bytes": 1, "newest_ms": 1}


def row(**fields):
    # The id has got another producer since it opened its transaction.
    return TransactionalId(8, 0, 60_000, "log", number=100, opened_by=(7, 3), **fields)


@pytest.mark.parametrize(
    ("body", "stage"),
    [
        (TxnRecords(**BATCH, **OURS, transactional_id="commits"), Stage.WRITE),
        (TxnOffsets(**OURS, group="g", transactional_id="commits", epoch=3, offsets=()), Stage.WRITE),
        (TxnDecision(transactional_id="commits", is_commit=True), Stage.DECISION),
        (Marker(**OURS, is_commit=True), Stage.MARKER),
        (GroupMarker(**OURS, group="g", is_commit=True), Stage.MARKER),
        (TxnComplete(transactional_id="commits"), Stage.COMPLETION),
        (TxnDecision(transactional_id="aborts", is_commit=False), None),
        (Marker(**OURS, is_commit=False), None),
        (GroupMarker(**OURS, group="g", is_commit=False), None),
        (TxnComplete(transactional_id="aborts"), None),
        (TxnAdd(transactional_id="commits", participants=()), None),
        (Records(**BATCH, producer=7), None),
    ],
)  # fmt: skip
def test_each_record_of_a_commit_names_the_same_transaction(body, stage):
    rows = {"commits": row(is_commit=True), "aborts": row(is_commit=False)}
    assert stage_of(body, rows) == (None if stage is None else ((7, 100), stage))


def test_the_ends_are_the_lowest_at_which_no_stage_lacks_an_earlier_one():
    def is_whole(ends):
        inside = [one for one in steps if one.end <= ends[one.log]]
        return not any(
            one.transaction == other.transaction and other.stage < one.stage
            for one in inside
            for other in steps
            if other not in inside
        )

    chance = random.Random(1)
    for _ in range(100):
        steps = [
            Step(chance.choice("ab"), chance.randint(1, 4), (producer, 0), chance.choice([*Stage]))
            for producer in (1, 1, 1, 2, 2, 2)
        ]
        a, b = chance.randint(0, 3), chance.randint(0, 3)
        later = ({"a": x, "b": y} for x, y in itertools.product(range(a, 5), range(b, 5)))
        assert extended({"a": a, "b": b}, steps) == next(filter(is_whole, later)), steps


@pytest.mark.parametrize(
    ("id_tick", "marker_tick", "expected"), [(49, 49, False), (50, 49, True), (49, 50, True)]
)
def test_a_log_may_have_committed_if_a_coordinator_or_a_marker_has_written_since(
    id_tick, marker_tick, expected
):
    fold = Fold()
    for number, ticks in enumerate([(1, 1), (id_tick, marker_tick)]):
        fold.transactional_ids[f"id{number}"] = row(tick=ticks[0])
        fold.closed_txns[1, number] = ClosedTxn(100, ticks[1])
    assert may_have_committed(fold, since_tick=50) == expected


@pytest.mark.deep
@on_virtual_time
async def test_the_ends_follow_a_log_that_is_ahead_over_several_rounds(monkeypatch):
    async def plans_now():
        await asyncio.sleep(1)
        return [await choosing.plan_alone(env, log) for log in logs]

    async def choose(count, *rounds):
        """Each round says after how many commits each tail is read. The last one is repeated."""

        async def tail(_, name, __):
            number = [log.name for log in logs].index(name)
            return moments[next(readings[number], rounds[-1][number])][number].end

        readings = [iter(column) for column in zip(*rounds, strict=True)]
        monkeypatch.setattr(choosing, "acknowledged_tail", tail)
        plans = await choosing.plan_together(env, logs[:count], moments[0][:count])
        return [one.end for one in plans.values()]

    def decided(commits, marked=None):
        """The coordinator's log comes first and ends with a decision. The others end with a marker."""
        return [one.end - (n not in (0, marked)) for n, one in enumerate(moments[commits])]

    async with a_cluster() as cluster:
        store, producer = cluster.head.site.client, await a_producer(cluster)
        env, logs = store.environment, [await store.open_log(f"stream.p{n}") for n in range(4)]
        moments = [await plans_now()]
        for number in (1, 2, 3):
            await commit(producer, number)
            moments.append(await plans_now())
        assert await choose(2, (1, 0), (3, 3)) == decided(1)[:2]
        assert await choose(4, (2, 0, 0, 0), (2, 1, 1, 1), (3, 3, 3, 3)) == decided(2)
        assert await choose(4, (0, 0, 2, 0), (1, 1, 2, 1), (3, 3, 3, 3)) == decided(2, marked=2)
        monkeypatch.setattr(choosing, "MOST_ROUNDS", 1)
        with pytest.raises(wp.Unavailable, match="no point at which"):
            await choose(4, (2, 0, 0, 0), (3, 3, 3, 3))
