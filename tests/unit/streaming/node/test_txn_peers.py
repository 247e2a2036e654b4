"""A member finds the leader that a request about a transaction is for, whatever has moved."""

import asyncio
from types import SimpleNamespace

import pytest
from tests.unit.streaming.node.kit import Cluster

from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.streaming.codec.records import COUNTERS, PCHANNELS
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.records import Counters, Owner, PchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.txn.peers import FIRST_TIMEOUT_MS, LAST_TIMEOUT_MS, Peers
from woodpecker.testing.virtual import on_virtual_time


def refused(kind):
    return Refused(Refusal(kind=kind, message="no"))


class Members:
    """The leader answers with its name, after the refusals in ``script``. Others say MOVED."""

    def __init__(self, *, has_dialer=True):
        self.site = Cluster().site()
        self.records = StreamRecords(self.site.store, self.site.runtime)
        self.leader, self.script, self.calls = None, [], []
        dialer = self if has_dialer else None
        runtime, objects = self.site.runtime, MemoryObjectStore(MemoryBucket())
        homes = Homes(self.records, Stamps(self.records, objects, runtime))
        self.peers = Peers(runtime, self.records, homes, dialer, lambda _: self._answer("here"))

    async def _answer(self, name):
        if name != self.leader:
            raise refused(ErrorCode.MOVED)
        if self.script:
            raise refused(self.script.pop(0))
        return name

    def endpoint(self, address):
        def call(_, timeout_ms):
            self.calls.append((address, timeout_ms))
            return self._answer(address)

        return SimpleNamespace(call=call)

    async def assign(self, name):
        self.leader = name
        owner = name and Owner(node=name, incarnation="i", address=name, term=1)
        record = PchannelRecord(name="p0", log="stream.p0", log_id="l", owner=owner)
        await self.records.change(PCHANNELS.key("p0"), lambda _: record)
        self.site.on_metadata.requests.clear()

    async def ask(self):
        async with asyncio.timeout(30):
            return await self.peers.ask("p0", None)

    @property
    def reads(self):
        return len(self.site.on_metadata.requests)


@on_virtual_time
async def test_a_home_is_unavailable_until_the_number_of_homes_is_known_and_then_needs_no_store():
    members = Members()
    store = members.site.on_metadata

    async def is_unavailable():
        with pytest.raises(Refused) as raised:
            await members.peers.home_of("id")
        return raised.value.refusal.kind is ErrorCode.UNAVAILABLE

    assert await is_unavailable()
    await members.records.change(COUNTERS, lambda _: Counters())
    assert await is_unavailable()
    await members.records.change(COUNTERS, lambda _: Counters(homes=5))
    store.is_away = True
    assert await is_unavailable()
    for name, store.is_away in zip("abc", (False, True, True), strict=True):
        assert await members.peers.home_of(name) == f"p{home_of(name, 5)}"


@on_virtual_time
async def test_the_store_is_read_once_for_many_requests_and_again_only_after_a_failure():
    members = Members()
    await members.assign("n1")
    members.site.on_metadata.delay_ms = 10
    assert await asyncio.gather(*(members.ask() for _ in range(5))) == ["n1"] * 5
    await asyncio.sleep(10)
    assert (await members.ask(), members.reads) == ("n1", 1)
    await members.assign("n2")
    assert (await members.ask(), members.reads) == ("n2", 1)
    assert [address for address, _ in members.calls] == ["n1"] * 7 + ["n2"]


@pytest.mark.parametrize("has_record", [False, True])
@on_virtual_time
async def test_a_request_waits_until_its_log_has_a_leader(has_record):
    members = Members()
    if has_record:
        await members.assign(None)
    asking = asyncio.ensure_future(members.ask())
    await asyncio.sleep(5)
    assert (asking.done(), members.calls) == (False, [])
    await members.assign("n1")
    assert await asking == "n1"


@on_virtual_time
async def test_the_last_known_address_is_used_while_the_store_is_away():
    members = Members()
    await members.assign("n1")
    await members.ask()
    await asyncio.sleep(1)
    members.site.on_metadata.is_away, members.script = True, [ErrorCode.UNAVAILABLE] * 2
    assert await members.ask() == "n1"


@pytest.mark.parametrize("leader", ["here", "n1"])
@pytest.mark.parametrize("kind", [ErrorCode.STALE_PRODUCER, ErrorCode.INVALID])
@on_virtual_time
async def test_only_a_final_refusal_is_passed_on(leader, kind):
    members = Members()
    await members.assign(leader)
    members.script = [ErrorCode.LATER, ErrorCode.UNAVAILABLE, ErrorCode.UNKNOWN, kind]
    with pytest.raises(Refused) as raised:
        await members.ask()
    assert raised.value.refusal.kind is kind
    assert len(members.calls) == (0 if leader == "here" else 4)


@on_virtual_time
async def test_only_a_missing_answer_gives_the_next_attempt_more_time_up_to_a_limit():
    members = Members()
    await members.assign("n1")
    members.script = [ErrorCode.LATER, *[ErrorCode.UNKNOWN] * 6]
    await members.ask()
    timeouts = [timeout_ms for _, timeout_ms in members.calls]
    assert timeouts[:3] == [FIRST_TIMEOUT_MS, FIRST_TIMEOUT_MS, 2 * FIRST_TIMEOUT_MS]
    assert timeouts[-2:] == [LAST_TIMEOUT_MS] * 2


@on_virtual_time
async def test_a_node_without_a_dialer_waits_until_it_leads_the_log_itself():
    members = Members(has_dialer=False)
    await members.assign("n1")
    asyncio.get_running_loop().call_later(2, setattr, members, "leader", "here")
    assert (await members.ask(), members.reads) == ("here", 0)
