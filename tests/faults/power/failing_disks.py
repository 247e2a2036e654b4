"""Scenarios in which a disk fails while its processes keep running."""

import asyncio

from tests.faults.power.machine import SETTINGS, on_a_machine
from tests.faults.power.scenarios import host
from tests.kit.rig.cluster import Cluster
from tests.processes import COMMAND, running

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata.sqlite import SqliteMetadata


@on_a_machine(has_cluster=False)
async def unreadable_metadata(run, machine):
    """Fail the disk of a sound database, which must not be reported as damaged."""
    import pytest

    disk = machine.add_disk()
    # A client would retry each of these calls for half a minute.
    path = disk.path / "metadata.sqlite"
    store, other, late = (SqliteMetadata(path, SystemRuntime(), busy_ms=200) for _ in range(3))
    await store.put("meta/a", b"first", expect=None)
    # A change by another connection makes SQLite drop its cache and read the file again.
    await other.put("meta/b", b"second", expect=None)
    disk.fail()
    for call in (store.list("meta/"), store.put("meta/c", b"", expect=None), late.get("meta/a")):
        with pytest.raises(wp.Unavailable, match=r"(Input/output|I/O) error.*check the disk"):
            await call
    await asyncio.gather(*(one.close() for one in (store, other, late)))
    await machine.cut()
    store = SqliteMetadata(path, SystemRuntime())
    assert [record.value for record in await store.list("meta/")] == [b"first", b"second"]
    await store.close()


async def _why_not_ready(run, member):
    def reason():
        try:
            with open_directly(member.ready_url, timeout_s=run.patience_s):
                return ""
        except StatusError as error:
            return error.body.decode() if error.code == 503 else ""

    await run.until(reason, "the server says that it is not ready")
    # A restart would not help, so the liveness probe must not ask for one.
    assert await member.page("healthz")
    return reason()


async def _fail_under_a_server(run, machine, disk, store, *flags, is_idle=False):
    settings = SETTINGS | {"beat_ms": 200, "session_ttl_ms": 2_000}
    cluster = await machine.server(store, flags=flags, settings=settings).start()
    (server,) = cluster.members
    async with connect(server.address, timeout_s=run.patience_s) as client:
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            await producer.send(b"paid")
    assert await server.page("readyz") == "ready\n"
    disk.fail()
    run.struck("disk failed")
    if not is_idle:
        argv = [*COMMAND, "--store", store, "produce", "orders", "-m", "x"]
        run.stack.enter_context(running(argv))
    reason = await _why_not_ready(run, server)
    assert any(text in reason for text in ("Input/output error", "I/O error")), reason


@on_a_machine(has_cluster=False)
async def dead_store(run, machine):
    """Fail the disk of an idle server's store. The server must say that it is not ready."""
    disk = machine.add_disk()
    await _fail_under_a_server(run, machine, disk, disk.path / "store", is_idle=True)


@on_a_machine(has_cluster=False)
async def dead_buffer(run, machine):
    """Fail the disk of a server's buffer. After a write, it must say that it is not ready."""
    disk = machine.add_disk()
    buffer = f"file://{disk.path}/buffer"
    await _fail_under_a_server(run, machine, disk, run.directory / "store", "--buffer", buffer)


@on_a_machine(has_cluster=False)
async def dead_journal(run, machine):
    """Fail the disk of a journal. Its member must say so, and keep serving."""
    disk, cluster = machine.add_disk(), Cluster(run)
    member = cluster.add(journal=disk.path / "member")
    for number in (2, 3):
        cluster.add(host=host(number))
    await cluster.start()
    await cluster.command("log", "create", "events", "--mode", "quorum")
    disk.fail()
    run.struck("disk failed")
    await cluster.command("append", "events", "-e", "one")
    assert f"the journal in {disk.path}/member has failed" in await _why_not_ready(run, member)
    assert await cluster.command("read", "events") == "one\n"


@on_a_machine(has_cluster=False)
async def silent_predecessor(run, machine):
    """Reboot a member on a loopback address. It must say why it does not start at once."""
    disk = machine.add_disk()
    member = Cluster(run, disk.path / "store").add(journal=disk.path / "member")
    # It has to find out its former name itself.
    del member.argv[(at := member.argv.index("--name")) : at + 2]
    await member.start()
    await machine.cut()
    await member.start()
    output = member.log_file.read_text()
    assert output.count(f"to see if member-1 still runs at {member.address}") == 1, output
    assert "to see if the journal of member-1 still runs" in output, output
