"""``cluster upgrade`` needs only the store, and says when it could not check the standbys."""

import asyncio

from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.streaming.codec.records import COORDINATOR, FEATURES
from woodpecker.streaming.core.cluster.election import elected
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.store import StreamRecords


def test_a_dead_coordinator_causes_a_warning_and_does_not_block_the_upgrade(tmp_path):
    cli, address = Cli(f"file://{tmp_path}/store"), f"127.0.0.1:{free_port()}"

    async def leave_records():
        async with wp.connect(cli.store) as client:
            records = StreamRecords(client.environment.catalog.store, client.environment.runtime)
            await records.put(FEATURES, Features(level=LEVEL - 1), expect=None)
            await records.put(COORDINATOR, elected(None, "dead", address), expect=None)

    asyncio.run(leave_records())
    done = cli("cluster", "upgrade")
    assert (done.exit_code, done.stdout) == (0, f"the store is at feature level {LEVEL}\n")
    assert f"standby were not checked, because the coordinator at {address}" in done.stderr
    assert cli.ok("cluster", "upgrade") == done.stdout_bytes, "nobody is asked a second time"


def test_an_upgrade_fails_while_notes_are_refused(tmp_path):
    cli = Cli(f"file://{tmp_path}/store")
    cli.ok("log", "create", "a")
    (obstacle := tmp_path / "store/objects/stamps").touch()
    done = cli("cluster", "upgrade")
    assert done.exit_code and f"level {LEVEL}" in done.stdout and "command again" in done.stderr
    obstacle.unlink()
    cli.ok("cluster", "upgrade")
