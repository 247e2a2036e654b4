"""No change of a record is reported as "not written" while it may have been written."""

import pytest

import woodpecker as wp
from woodpecker.log.formats.records import Cursor
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.cursors import Cursors
from woodpecker.log.metadata.memory import MemoryMetadata, MemoryRecords
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.metadata.node_session import NodeSession
from woodpecker.log.rules.commands import CreateLog
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.membership import Load, NodeRecord
from woodpecker.streaming.codec.records import POLICY
from woodpecker.streaming.core.records import Policy
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

LOG_ID = "0" * 31 + "1"


class Flaky(MemoryMetadata):
    """Loses the reply to one write; from then on ``failing`` operations raise ``error``."""

    def __init__(self, runtime, *, lands=True, failing=(), error=wp.Unavailable):
        super().__init__(runtime, MemoryRecords(), name="m")
        self.lands, self.failing, self.error = lands, failing, error
        self.is_armed, self.writes = True, 0

    async def put(self, key, value, *, expect):
        if self.is_armed:
            self.is_armed = False
            if self.lands:
                await super().put(key, value, expect=expect)
                self.writes += 1
            raise wp.OutcomeUnknown("the reply was lost")
        if "put" in self.failing:
            raise self.error("the store is unreachable")
        version = await super().put(key, value, expect=expect)
        self.writes += 1
        return version

    async def get(self, key):
        if "get" in self.failing and not self.is_armed:
            raise self.error("the store is unreachable")
        return await super().get(key)


async def manifest(store, runtime):
    command = CreateLog(name="a", log_id=LOG_ID, now_ms=0, options=Options(), attributes={})
    await Catalog(store, runtime).change("a", command)


async def cursor(store, runtime):
    await Cursors(store, runtime).change(LOG_ID, "reader", lambda _: Cursor(position=3))


async def drain(store, runtime):
    record = NodeRecord(node="n1", boot=1, token="t", incarnation="i", address="127.0.0.1:1")
    failing, store.failing, store.is_armed = store.failing, (), False
    await NodeRecords(store, runtime).put(record, expect=None)
    store.failing, store.is_armed, store.writes = failing, True, 0
    await NodeRecords(store, runtime).drain("n1")


async def registration(store, runtime):
    session = NodeSession(
        store, runtime, "n1", report=Load, on_state=[].append, on_lost=pytest.fail
    )
    await session.register(boot=1, incarnation="i", past=(), address="127.0.0.1:1")


async def service_record(store, runtime):
    await StreamRecords(store, runtime).change(POLICY, lambda _: Policy(expected_nodes=3))


every_change = pytest.mark.parametrize(
    "change", [manifest, cursor, drain, registration, service_record]
)


@every_change
@pytest.mark.parametrize("error", [wp.Unavailable, wp.Overloaded, wp.InvalidRequest])
@pytest.mark.parametrize(("lands", "failing"), [(True, ("get", "put")), (False, ("put",))])
@on_virtual_time
async def test_a_failure_after_a_lost_reply_is_an_unknown_outcome(change, error, lands, failing):
    runtime = VirtualRuntime()
    with pytest.raises(wp.OutcomeUnknown):
        await change(Flaky(runtime, lands=lands, failing=failing, error=error), runtime)


@every_change
@pytest.mark.parametrize("lands", [True, False])
@on_virtual_time
async def test_a_change_whose_reply_was_lost_is_written_once(change, lands):
    runtime = VirtualRuntime()
    store = Flaky(runtime, lands=lands)
    await change(store, runtime)
    assert store.writes == 1


@on_virtual_time
async def test_an_outage_without_a_lost_reply_is_reported_as_unavailable():
    runtime = VirtualRuntime()
    store = Flaky(runtime, failing=("put",))
    store.is_armed = False
    with pytest.raises(wp.Unavailable):
        await cursor(store, runtime)


@on_virtual_time
async def test_a_cursor_that_went_back_before_an_outage_is_not_reported_as_unchanged(monkeypatch):
    async with wp.connect("memory://", runtime=VirtualRuntime()) as client:
        log = await client.create_log("a")
        async with await log.open_writer() as writer:
            await writer.append_many([b"x"] * 5)
        reader = await log.cursor("reader", start=4)
        store = client.environment.catalog.store
        put = store.put

        async def fail(key):
            raise wp.Unavailable("the store is unreachable")

        async def put_then_fail(key, value, *, expect):
            patch.setattr(store, "get", fail)
            return await put(key, value, expect=expect)

        with monkeypatch.context() as patch:
            patch.setattr(store, "put", put_then_fail)
            with pytest.raises(wp.OutcomeUnknown):
                await reader.commit(1)
        assert (await log.cursor("reader")).position == 1
