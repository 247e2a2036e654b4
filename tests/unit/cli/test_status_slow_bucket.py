"""`status` makes few round trips to a bucket, and names what it leaves out. On virtual time."""

import asyncio
from contextlib import AsyncExitStack
from copy import deepcopy
from dataclasses import replace

import pytest
from tests.compatibility.golden.samples import NODE

from woodpecker.app import client as app_client
from woodpecker.app import dialing
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import URL, ModelBucket, run_model
from woodpecker.cli.cluster import journal_nodes, snapshot, status
from woodpecker.cli.common.session import Session
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.membership import NodeState
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember

pytestmark = pytest.mark.deep

LOGS = 12


@pytest.fixture
def report(monkeypatch):
    """Gives the report on a running member, and how many round trips it took, opening included."""

    def run(latency_ms, *, is_hurried=True, of_copy=False, with_journal=False):
        async def work(bucket):
            network, loop = MemoryNetwork(bucket.runtime), asyncio.get_running_loop()
            monkeypatch.setattr(dialing, "make_dialer", lambda *_: network.dialer())
            async with AsyncExitStack() as stack:
                store = await stack.enter_async_context(bucket.connect())
                settings = replace(DEFAULTS, pchannels=LOGS)
                member = SimulatedMember(store, network, "127.0.0.1:7300", settings)
                await stack.enter_async_context(member)
                await asyncio.sleep(10)
                bucket.distance = Distance(put_ms=latency_ms, get_ms=latency_ms, sigma=0)
                seen = copy_of(bucket) if of_copy else bucket
                monkeypatch.setattr(app_client, "object_store_for", lambda *_, **__: seen)
                session = Session({"store": URL})
                if with_journal:
                    await add_journal(session)
                began_s = loop.time()
                async with session.connect(reads=True) as client:
                    found = await status.report(session, client, is_hurried=is_hurried)
                return found, (loop.time() - began_s) * 1000 / latency_ms

        return run_model(work)

    return run


def copy_of(bucket):
    copy = ModelBucket(bucket.distance)
    copy._objects, copy._sorted_keys = deepcopy((bucket._objects, bucket._sorted_keys))
    return copy


async def add_journal(session):
    async with session.connect() as client:
        env = client.environment
        now_ms = env.runtime.now_us() // 1000
        record = replace(NODE, state=NodeState.ACTIVE, is_up=True, beat_at_ms=now_ms)
        await NodeRecords(env.catalog.store, env.runtime).put(record, expect=None)


def left_out(found):
    return [need["text"] for need in found["needs"] if "left out" in need["text"]]


def test_a_slow_bucket_costs_only_the_proof_of_the_store(report):
    found, trips = report(800)
    assert trips < 4.5
    ((member,), (notice,)) = found["members"], left_out(found)
    assert (member["leads"], member["pchannels"], found["modes"]) == (True, LOGS, ["object"])
    assert notice.endswith(f": {snapshot.SAME_STORE}.")


def test_the_members_are_shown_however_slow_the_bucket_is(report):
    found, trips = report(1_500)
    assert trips < 4.5
    assert found["members"][0]["leads"]
    assert snapshot.SAME_STORE in left_out(found)[0]


@pytest.mark.parametrize(("latency_ms", "is_hurried"), [(100, True), (800, False)])
def test_nothing_is_left_out_on_a_usual_bucket_or_for_doctor(report, latency_ms, is_hurried):
    found, trips = report(latency_ms, is_hurried=is_hurried)
    assert trips < 6.5
    assert found["members"][0]["leads"]
    assert not left_out(found)


def test_a_copy_shows_nothing_of_the_members_of_its_original(report):
    found, _ = report(100, of_copy=True)
    assert (found["members"], found["cost_per_month"], found["needs"]) == ([], None, [])


def test_a_journal_whose_proof_is_late_is_judged_by_its_heartbeat(report, monkeypatch):
    monkeypatch.setattr(journal_nodes, "reach", lambda *_: asyncio.sleep(2.4, (False, "")))
    found, trips = report(800, with_journal=True)
    assert trips < 4.5
    assert [one["answers"] for one in found["journals"]] == [True]
    assert snapshot.JOURNALS in left_out(found)[0]
