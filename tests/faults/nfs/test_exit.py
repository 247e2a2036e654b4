"""Processes end although their threads hang in the mount."""

import pytest
from tests.faults.nfs.network import Share, wait_until

pytestmark = pytest.mark.slow


def test_a_command_fails_and_a_server_stops_while_the_mount_hangs():
    machine = Share().machine()
    server = machine.up()
    machine.wait_until_ready()
    machine.succeed("channel", "create", "events")

    machine.hang_mount()
    server.terminate()
    code, output = machine.command("log", "list")
    assert code != 0 and "has not answered" in output
    wait_until(lambda: server.poll() is not None, "the server has stopped", limit_s=90)
