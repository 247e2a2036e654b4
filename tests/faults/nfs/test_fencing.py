"""Writers on different machines fence each other, and lose nothing that was acknowledged."""

import itertools
import subprocess
import sys
import threading
from contextlib import suppress

import pytest
from tests.faults.nfs.network import EXPORTED_STORE, Share, connect, entries, wait_until
from tests.integration.released_kit import released_env
from tests.processes import running
from tests.tiers import size

import woodpecker as wp


class Duellist:
    """Writes until it is fenced, and takes the log back once its rival has written a little."""

    def __init__(self, name):
        self.log = connect().create_log("orders", exist_ok=True, segment_max_blocks=10)
        self.payloads = (f"{name} {number}".encode() for number in itertools.count())
        self.acknowledged, self.refused, self.defeats = [], [], 0
        self.stop = threading.Event()

    def fight(self):
        while not self.stop.is_set():
            with suppress(wp.Fenced), self.log.open_writer() as writer:
                while not self.stop.is_set():
                    self._append(writer, next(self.payloads))
            goal = self.log.tail() + 1 + self.defeats * 5 % 13
            while self.log.tail() < goal and not self.stop.wait(0.05):
                pass

    def _append(self, writer, payload):
        try:
            self.acknowledged.append((writer.append(payload), payload))
        except wp.Fenced as error:
            self.defeats += 1
            if error.outcome == "not_written":
                self.refused.append(payload)
            raise


@pytest.mark.slow
@pytest.mark.parametrize("version", ["4.1", "3"])
def test_two_writers_take_a_log_from_each_other(version):
    share = Share()
    options = ["lookupcache=positive"] if version == "3" else []
    *machines, reader = (share.machine(*options, version=version) for _ in range(3))
    rivals = [machine.call(Duellist, machine.name) for machine in machines]
    fights = [machine.begin(one.fight) for machine, one in zip(machines, rivals, strict=True)]

    def is_over():
        has_failed = any(fight.done() for fight in fights)
        return has_failed or all(one.defeats >= size(10, full=100) for one in rivals)

    wait_until(is_over, "each writer was fenced often enough", limit_s=400)
    for one, fight in zip(rivals, fights, strict=True):
        one.stop.set()
        fight.result()

    found = reader.call(entries, reader.connect().open_log("orders"))
    assert len(set(found.values())) == len(found)
    for one in rivals:
        print(f"{len(one.acknowledged)} acknowledged, fenced {one.defeats} times")
        assert one.acknowledged
        assert set(one.acknowledged) <= found.items()
        assert set(one.refused).isdisjoint(found.values())


def test_a_client_fences_a_writer_on_the_machine_that_exports_the_store():
    # With this option, no cached name can be the cause of a failure.
    machine = Share().machine("lookupcache=positive")
    client = machine.connect(background=False)
    with wp.blocking.connect(EXPORTED_STORE, background=False) as local:
        log = local.create_log("orders")
        first = log.open_writer()
        acknowledged = {first.append(b"server"): b"server" for _ in range(5)}
        second = client.open_log("orders").open_writer()
        acknowledged[second.append(b"client")] = b"client"

        with pytest.raises(wp.Fenced):
            first.append(b"too late")
        assert entries(log) == acknowledged
    assert machine.call(entries, client.open_log("orders")) == acknowledged


RELEASED_WRITER = """
import sys, woodpecker.blocking
with woodpecker.blocking.connect(sys.argv[1]) as client:
    writer = client.create_log("orders").open_writer()
    print(writer.append(b"old"), flush=True)
    input()
"""


@pytest.mark.slow
def test_an_open_file_of_an_older_release_is_taken_over_only_where_it_can_be_fenced():
    machine = Share().machine("lookupcache=positive")
    client = machine.connect(background=False)
    argv = [sys.executable, "-c", RELEASED_WRITER, EXPORTED_STORE]
    with running(argv, env=released_env("e1953cc0"), stdin=subprocess.PIPE) as released:
        assert released.stdout.readline() == b"0\n"
        log = client.open_log("orders")
        with pytest.raises(wp.Unavailable):
            log.open_writer()

    with wp.blocking.connect(EXPORTED_STORE, background=False) as local:
        local.open_log("orders").open_writer().append(b"server")
        log.open_writer().append(b"client")
    assert list(machine.call(entries, log).values()) == [b"old", b"server", b"client"]
