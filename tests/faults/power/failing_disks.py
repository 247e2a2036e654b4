"""Scenarios in which a disk fails while its processes keep running."""

from __future__ import annotations

import asyncio

import pytest
from tests.faults.power.disk import wait_for
from tests.faults.power.machine import page
from tests.processes import COMMAND

import woodpecker as wp
from woodpecker.metadata.sqlite import SqliteMetadata
from woodpecker.runtime.runtime import SystemRuntime

HTTP = ("--http", "127.0.0.1:7400")


def unreadable_metadata(machine, _cuts):
    """A sound database on a failing disk is not reported as damaged."""
    asyncio.run(_unreadable_metadata(machine, machine.add_disk()))


async def _unreadable_metadata(machine, disk):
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
    machine.cut()
    store = SqliteMetadata(path, SystemRuntime())
    assert [record.value for record in await store.list("meta/")] == [b"first", b"second"]
    await store.close()


def _fail_under_a_server(machine, disk, store, *flags, is_idle=False):
    machine.settings |= {"beat_ms": 200, "session_ttl_ms": 2_000}
    machine.wait_until_ready(machine.start_server(store, *HTTP, *flags))
    with (
        wp.blocking.streaming.connect("127.0.0.1:7300") as client,
        client.create_channel("orders").producer() as producer,
    ):
        producer.send(b"paid")
    assert page("/readyz") == (200, "ready\n")
    disk.fail()
    if not is_idle:
        machine.start(*COMMAND, "--store", store, "produce", "orders", "-m", "x")
    wait_for(lambda: page("/readyz")[0] == 503, "the server to say that it is not ready")
    reason = page("/readyz")[1]
    assert any(text in reason for text in ("Input/output error", "I/O error")), reason
    # A restart would not help, so the liveness probe must not ask for one.
    assert page("/healthz")[0] == 200


def dead_store(machine, _cuts):
    """A single server is not ready while the disk of its store fails, even if nobody writes."""
    disk = machine.add_disk()
    _fail_under_a_server(machine, disk, disk.path / "store", is_idle=True)


def dead_buffer(machine, _cuts):
    """The same holds if the store still works, but the disk of ``--buffer`` fails a write."""
    disk = machine.add_disk()
    buffer = f"file://{disk.path}/buffer"
    _fail_under_a_server(machine, disk, machine.directory / "store", "--buffer", buffer)


def dead_journal(machine, _cuts):
    """A member keeps serving without its journal, as docs/reference/failures.md says."""
    disk, store = machine.add_disk(), machine.directory / "store"
    places = (disk.path, machine.directory / "second", machine.directory / "third")
    for number, place in enumerate(places, 1):
        flags = ("--dir", place / "member", "--advertise", f"127.0.0.{number}")
        machine.wait_until_ready(machine.start_server(store, *flags, *HTTP * (number == 1)))
    machine.command(store, "log", "create", "events", "--mode", "quorum")
    disk.fail()
    machine.command(store, "append", "events", "-e", "one")
    wait_for(lambda: page("/readyz")[0] == 503, "the member to say that it is not ready")
    assert f"the journal in {disk.path}/member has failed" in page("/readyz")[1]
    assert page("/healthz")[0] == 200
    assert machine.command(store, "read", "events") == "one\n"


def silent_predecessor(machine, _cuts):
    """After a reboot, a member on a loopback address says why it does not start at once."""
    disk = machine.add_disk()
    flags = (disk.path / "store", "--dir", disk.path / "member", "--advertise", "127.0.0.1")
    machine.wait_until_ready(machine.start_server(*flags))
    machine.cut()
    member = machine.start_server(*flags)
    machine.wait_until_ready(member)
    assert member.output.count("to see if member-1 still runs at 127.0.0.1:7300") == 1
    assert "to see if the journal of member-1 still runs" in member.output, member.output


SCENARIOS = (unreadable_metadata, dead_store, dead_buffer, dead_journal, silent_predecessor)
