"""A bug in any background loop is logged at once, and the loop runs again or its process ends."""

import asyncio
import re

import pytest
from tests.unit.kafka.distant_kit import GroupMember
from tests.unit.kafka.service_kit import batch, service_on

import woodpecker as wp
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.security.credentials import Access
from woodpecker.kafka.server import Listener
from woodpecker.server.roles.streaming_process import StreamingProcess
from woodpecker.server.roles.streaming_settings import KafkaSettings, ProcessSettings
from woodpecker.streaming.member import Roles
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Planted(Exception):
    pass


class Loops:
    """Knows the background tasks of all scopes, and what has been logged."""

    def __init__(self, monkeypatch, caplog):
        self._tasks, self._caplog, self._reported = [], caplog, []
        background = Scope.background

        def noted(scope, work, name):
            self._tasks.append(task := background(scope, work, name))
            return task

        monkeypatch.setattr(Scope, "background", noted)

    def listen(self):
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: self._reported.append(context.get("exception"))
        )

    def running(self):
        """Return a task for each kind of loop. Names of one kind differ only in their numbers."""
        alive = (task for task in self._tasks if not task.done())
        return {re.sub(r"[0-9a-f]{32}|\d+", "N", task.get_name()): task for task in alive}

    async def plant(self, kind):
        """Raise an error where a loop waits, and require that it is logged without any pause."""
        error, waiter = Planted(kind), self.running()[kind]
        while isinstance(waiter, asyncio.Task):
            while waiter._fut_waiter is None or waiter._fut_waiter.done():
                await asyncio.sleep(0)
            waiter = waiter._fut_waiter
        waiter.set_exception(error)
        for _ in range(50):
            await asyncio.sleep(0)
        logged = [record.exc_info[1] for record in self._caplog.records if record.exc_info]
        assert error in [*self._reported, *logged], f"{kind}: nothing was logged"
        assert all(isinstance(other, Planted) for other in self._reported), self._reported


@pytest.fixture
def loops(monkeypatch, caplog):
    return Loops(monkeypatch, caplog)


@pytest.mark.deep
@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_every_loop_of_a_member_and_its_clients_runs_again(loops):
    loops.listen()
    async with wp.connect("memory://", runtime=VirtualRuntime(1)) as store, service_on(store) as it:
        await it.connect().create("t")
        await it.connect().produce("t", batch(b"first"))
        await (member := GroupMember(it)).wire.ask(member.join_request())
        rows = await it.native.create_channel("rows")
        async with (
            rows.producer() as producer,
            rows.subscribe("work", shared=True) as jobs,
            rows.subscribe("cursor") as cursor,
        ):
            await producer.send(b"first")
            await asyncio.sleep(30)
            earlier = set(loops.running().values())
            await asyncio.sleep(7.3)
            kinds = [kind for kind, task in loops.running().items() if task in earlier]
            assert len(kinds) > 50
            for kind in kinds:
                await loops.plant(kind)
                await asyncio.sleep(20)
                await it.connect().produce("t", batch(b"more"))
                missing = set(kinds) - set(loops.running())
                assert not missing, f"after an error in {kind}"
            await producer.send(b"last")
            for reader in jobs, cursor:
                assert [(await anext(reader)).payload for _ in "12"] == [b"first", b"last"]


async def test_every_loop_of_a_server_process_runs_again_or_ends_it(loops, tmp_path, monkeypatch):
    scopes, new_scope = [], StreamingProcess.new_scope
    monkeypatch.setattr(
        StreamingProcess, "new_scope", lambda self: scopes.append(new_scope(self)) or scopes[-1]
    )
    loops.listen()
    process = StreamingProcess(
        ProcessSettings(
            roles=Roles(coordinator=True, node="one"),
            listen="127.0.0.1:0",
            advertise=None,
            http=("127.0.0.1", 0),
            store=str(tmp_path / "store"),
            metadata=None,
            buffer=None,
            stream=None,
            access=Access(),
            kafka=KafkaSettings(listeners=(Listener(host="127.0.0.1", port=0),), access=Access()),
        )
    )
    try:
        await process.start()
        while process.waits_for:
            await asyncio.sleep(0.01)
        tasks = [task for scope in scopes for task in scope]
        assert len(tasks) > 3
        for task in tasks:
            await loops.plant(task.get_name())
            assert not task.done() or process.waits_for == "failed"
        with pytest.raises(wp.Unavailable, match="internal error: Planted"):
            await process.run(asyncio.Event())
    finally:
        await process.close()
