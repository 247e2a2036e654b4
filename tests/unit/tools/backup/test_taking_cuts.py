"""A backup accepts a cut only if nothing speaks against it [C223] [C226].

The tests write the service's records and the coordinator's answers themselves, so that they can
give each answer at the moment at which it matters. ``test_cut.py`` has a real coordinator.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest
from tests.kit.faulty import Fault
from tests.unit.tools.backup.place_kit import site

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.cut import CutRecord, CutState
from woodpecker.streaming.core.features import LEVEL, SUBSCRIPTIONS_IN_LOG
from woodpecker.streaming.core.records import CoordinatorRecord, Features, PchannelRecord, Policy
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.metadata.cuts import wait_for_cut
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup import cutting
from woodpecker.tools.backup.cutting import Cut, NoCut, find_cut
from woodpecker.tools.backup.ends import plan_alone
from woodpecker.tools.backup.records import read_values

pytestmark = pytest.mark.usefixtures("no_threads")

COORDINATOR = CoordinatorRecord(epoch=4, holder="1" * 32, address="here", features_max=LEVEL)
ENDS = {"p0": 2, "p1": 3}
IDLE = CutRecord(state=CutState.IDLE)


def records_of(here):
    return StreamRecords(here.store.environment.catalog.store, here.runtime)


async def put(here, key, record):
    await records_of(here).change(key, lambda _: record)


async def add_pchannel(here, name):
    log = await here.append(f"stream.{name}", 2)
    record = PchannelRecord(name=name, log=log.name, log_id=log.log_id)
    await put(here, codec.PCHANNELS.key(name), record)
    return log


@asynccontextmanager
async def with_records(count=2, *, level=SUBSCRIPTIONS_IN_LOG, coordinator=COORDINATOR):
    """Yield a store with the records of a service, and its logs, which have two entries each."""
    async with site() as here:
        await put(here, codec.FEATURES, Features(level=level))
        if coordinator:
            await put(here, codec.COORDINATOR, coordinator)
        yield here, [await add_pchannel(here, f"p{number}") for number in range(count)]


async def first_round(here, logs):
    """Read the records and the tails, and return a function that looks for the cut."""
    env = here.store.environment
    before = await read_values(records_of(here), {})
    first = {log.name: await plan_alone(env, log) for log in logs}
    return lambda **changes: find_cut(replace(env, **changes), before, first)


async def busy_first_round(here, logs):
    find = await first_round(here, logs)
    await here.append("stream.p1", 1)
    return find


@asynccontextmanager
async def answering(here, made=(), done=(), meanwhile=None):
    """Answer one request with these fields. ``meanwhile`` runs right after the cut."""

    async def next_step(state):
        while (found := (await records.load(codec.CUT)).record) is None or found.state is not state:
            await asyncio.sleep(0.5)
        return found

    async def answer():
        wanted = await next_step(CutState.WANTED)
        if meanwhile:
            await meanwhile(here)
        fields = {"state": CutState.MADE, "epoch": COORDINATOR.epoch, "ends": ENDS, **dict(made)}
        await put(here, codec.CUT, replace(wanted, **fields))
        read = await next_step(CutState.READ)
        await put(here, codec.CUT, replace(read, state=CutState.DONE, **dict(done)))

    records, task = records_of(here), asyncio.create_task(answer())
    try:
        yield
    finally:
        await cancel_and_wait(task)


async def request_in(here):
    return (await records_of(here).load(codec.CUT)).record


async def refusal_of(finding):
    with pytest.raises(NoCut) as raised:
        await finding
    return str(raised.value), raised.value.is_final


async def append(here, logs):
    await here.append(logs[-1].name, 1)


async def move_a_cursor(_, logs):
    await (await logs[-1].cursor("reader")).commit(1)


async def change_a_record(here, _):
    await put(here, codec.POLICY, Policy(balance=False))


async def renew_the_coordinator(here, _):
    await put(here, codec.COORDINATOR, replace(COORDINATOR, beat=1))


@pytest.mark.parametrize(
    ("change", "count", "level", "is_cut"),
    [
        (append, 1, SUBSCRIPTIONS_IN_LOG, True),
        (append, 2, SUBSCRIPTIONS_IN_LOG, False),
        (change_a_record, 1, SUBSCRIPTIONS_IN_LOG, False),
        (renew_the_coordinator, 2, SUBSCRIPTIONS_IN_LOG - 1, True),
        (move_a_cursor, 2, SUBSCRIPTIONS_IN_LOG - 1, False),
        (move_a_cursor, 2, SUBSCRIPTIONS_IN_LOG, True),
    ],
)
@on_virtual_time
async def test_two_rounds_that_agree_are_a_cut_without_any_request(change, count, level, is_cut):
    async with with_records(count, level=level) as (here, logs):
        find = await first_round(here, logs)
        await change(here, logs)
        if is_cut:
            values = await read_values(records_of(here), {})
            assert await find(read_only=True) == Cut({log.name: 2 for log in logs}, values)
        else:
            reason, is_final = await refusal_of(find(read_only=True))
            assert "may not write" in reason and is_final


@on_virtual_time
async def test_a_tail_that_is_not_certain_makes_no_cut(monkeypatch):
    async def uncertain(*_):
        return 2, False

    monkeypatch.setattr(cutting, "find_acknowledged_tail", uncertain)
    async with with_records(1) as (here, logs):
        reason, is_final = await refusal_of((await first_round(here, logs))())
        assert "lost its leader" in reason and is_final


@pytest.mark.parametrize(
    ("service", "words", "is_final"),
    [
        ({"coordinator": None}, "no coordinator", False),
        ({"coordinator": replace(COORDINATOR, holder="")}, "no coordinator", False),
        ({"level": SUBSCRIPTIONS_IN_LOG - 1}, "level is too low", True),
    ],
)
@on_virtual_time
async def test_a_service_that_cannot_make_a_cut_is_not_asked(service, words, is_final):
    async with with_records(**service) as (here, logs):
        found = await refusal_of((await busy_first_round(here, logs))())
        assert (words in found[0], found[1], await request_in(here)) == (True, is_final, None)


@on_virtual_time
async def test_a_cut_has_the_coordinators_ends_and_the_records_of_that_moment():
    async def change(here):
        await change_a_record(here, None)
        await put(here, codec.PCHANNELS.key("p0"), PchannelRecord(name="p0", log="x", log_id=""))
        await add_pchannel(here, "p2")

    async with with_records() as (here, logs):
        find, values = await busy_first_round(here, logs), await read_values(records_of(here), {})
        earlier = {"stream/policy": None, "stream/p/p2": None, "stream/p/p0": values["stream/p/p0"]}
        async with answering(here, done={"earlier": earlier}, meanwhile=change):
            assert await find() == Cut({"stream.p0": 2, "stream.p1": 3}, values)
        assert await request_in(here) == IDLE


def putting(key, record):
    return {"meanwhile": lambda here: put(here, key, record)}


ADDING = {"meanwhile": partial(add_pchannel, name="p2")}


@pytest.mark.parametrize(
    ("answers", "words", "is_final"),
    [
        ({"made": {"state": CutState.WANTED, "epoch": 0, "ends": {}}}, "did not answer", False),
        ({"made": {"problem": "too slow"}}, "too slow", False),
        ({"done": {"problem": "too late"}}, "too late", False),
        (putting(codec.COORDINATOR, replace(COORDINATOR, epoch=5)), "has changed", False),
        (putting(codec.FEATURES, Features(level=LEVEL)), "were being changed", False),
        (putting(codec.LAYOUT, LayoutRecord()), "were being changed", False),
        (ADDING, "were being added", False),
        (ADDING | {"made": {"ends": ENDS | {"p2": 2}}}, "were being added", False),
    ],
)
@on_virtual_time
async def test_a_cut_that_may_be_wrong_is_refused_and_its_record_freed(answers, words, is_final):
    async with with_records() as (here, logs), answering(here, **answers):
        found = await refusal_of((await busy_first_round(here, logs))())
        assert (words in found[0], found[1], await request_in(here)) == (True, is_final, IDLE)


@pytest.mark.parametrize("step", ["made", "done"])
@on_virtual_time
async def test_the_answer_to_another_backup_is_neither_used_nor_removed(step):
    async with with_records() as (here, logs), answering(here, **{step: {"token": "other"}}):
        found = await refusal_of((await busy_first_round(here, logs))())
        assert found == ("another backup was running", False)
        assert (await request_in(here)).token == "other"


@on_virtual_time
async def test_a_backup_waits_for_its_turn():
    async with with_records() as (here, logs):
        await put(here, codec.CUT, other := CutRecord(state=CutState.MADE, token="other"))
        finding = asyncio.create_task((await busy_first_round(here, logs))())
        seen = await wait_for_cut(records_of(here), here.runtime, other.__ne__, 5_000)
        assert seen.record == other
        await put(here, codec.CUT, IDLE)
        async with answering(here):
            assert (await finding).ends == {"stream.p0": 2, "stream.p1": 3}


@on_virtual_time
async def test_a_store_that_takes_no_writes_makes_no_cut():
    async with with_records() as (here, logs):
        find = await busy_first_round(here, logs)
        here.source.faults.script("create", Fault.UNAVAILABLE, key=codec.CUT.path, times=10_000)
        reason, is_final = await refusal_of(find())
        assert "cannot write" in reason and is_final
