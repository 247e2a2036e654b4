"""The share fills up, stops answering, or loses power."""

import itertools
import os
import threading

import pytest
from tests.faults.nfs.network import Share, entries, shell, wait_until

import woodpecker as wp

pytestmark = pytest.mark.slow


def fill_the_share():
    shell("sync; for size in 1M 4k; do ! dd if=/dev/zero of=$(mktemp -p /export) bs=$size; done")
    assert free_kib() == 0


def free_kib():
    return int(shell("sync; df -k --output=avail /export").split()[-1])


@pytest.mark.parametrize(
    "command", ["log trim orders --before 190 --yes", "log delete orders --yes"]
)
def test_a_command_frees_space_on_a_full_share(command):
    machine = Share(size="96M").machine()
    client = machine.connect()
    writer = client.create_log("orders", segment_max_bytes=2 << 20).open_writer()
    for _ in range(200):
        writer.append(os.urandom(100_000))
    client.close()
    fill_the_share()

    machine.succeed(*command.split())
    assert free_kib() > 15_000


def test_calls_end_with_an_error_while_the_mount_hangs_and_work_again_afterwards():
    machine = Share().machine()
    client = machine.connect()
    client.create_log("other")
    log = client.create_log("orders")
    writer, cursor = log.open_writer(), log.cursor("mailer")
    writer.append(b"before")

    machine.hang_mount()
    calls = {
        "append": machine.begin(writer.append, b"unknown"),
        "read": machine.begin(entries, log),
        "commit": machine.begin(cursor.commit, 1),
        "open": machine.begin(client.open_log, "other"),
        "create": machine.begin(client.create_log, "new"),
        "list": machine.begin(client.list_logs),
    }
    for name, call in calls.items():
        wait_until(call.done, f"the call '{name}' ends", limit_s=150)
        with pytest.raises(wp.OutcomeUnknown if name == "append" else wp.WoodpeckerError) as raised:
            call.result()
        print(f"{name}: {raised.value!r}")
        assert isinstance(raised.value, wp.Unavailable | wp.OutcomeUnknown)

    machine.resume_mount()
    log.open_writer().append(b"after")
    log.cursor("mailer").commit(2)
    found = list(machine.call(entries, log).values())
    assert found in ([b"before", b"after"], [b"before", b"unknown", b"after"])


def test_a_server_is_not_ready_while_its_mount_hangs_but_has_metrics():
    machine = Share().machine()
    machine.up()
    machine.wait_until_ready()
    machine.succeed("channel", "create", "events")
    machine.succeed("produce", "events", stdin="before\n")

    def is_unready():
        readiness = machine.status_of("readyz")
        assert machine.status_of("metrics") == machine.status_of("healthz") == 200
        return readiness == 503

    machine.hang_mount()
    wait_until(is_unready, "the server is not ready")

    machine.resume_mount()
    machine.wait_until_ready()
    machine.succeed("produce", "events", stdin="after\n")
    assert machine.succeed("consume", "events").split()[:2] == ["before", "after"]


class SteadyWriter:
    def __init__(self, log):
        self.log, self.acknowledged, self.stop = log, [], threading.Event()

    def write(self):
        writer = None
        for number in itertools.takewhile(lambda _: not self.stop.is_set(), itertools.count()):
            try:
                writer = writer or self.log.open_writer()
                self.acknowledged.append((writer.append(b"%d" % number), b"%d" % number))
            except wp.Unavailable, wp.OutcomeUnknown:
                writer = None


def test_a_writer_loses_nothing_when_the_server_loses_power():
    share = Share()
    machine = share.machine()
    load = machine.call(SteadyWriter, machine.connect().create_log("orders"))
    writing = machine.begin(load.write)
    wait_until(lambda: len(load.acknowledged) > 100, "the writer has begun")
    share.cut_power()
    goal = len(load.acknowledged) + 100
    wait_until(lambda: writing.done() or len(load.acknowledged) > goal, "the writer has resumed")
    load.stop.set()
    writing.result()

    other = share.machine()
    log = other.connect().open_log("orders")
    log.open_writer().close()
    assert set(load.acknowledged) <= other.call(entries, log).items()


def test_verify_reports_the_gap_that_an_async_export_leaves_after_a_power_cut():
    share = Share("async")
    machine = share.machine()
    writer = machine.connect(background=False).create_log("orders").open_writer()
    writer.append(b"kept")
    # The file system must not happen to commit its journal before the cut.
    shell("mount -o remount,commit=600 /export; sync")
    for _ in range(40):
        writer.append(b"dropped")
    share.cut_power(outage_s=0)
    machine.call(shell, "touch /mnt/nfs/awake")
    for _ in range(10):
        writer.append(b"beyond the gap")

    code, output = share.machine().command("log", "verify", "orders")
    print(output)
    assert code != 0 and "beyond a gap" in output
