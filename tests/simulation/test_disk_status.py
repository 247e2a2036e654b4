"""What `status` says about a store's disk, from its first message until it is full."""

import asyncio
from dataclasses import asdict

from tests.simulation.small_disk import LEAST_DISK_BYTES, MB, Topic, run

from woodpecker.cli.cluster.status import _disk_line
from woodpecker.cli.common.output import bytes_text
from woodpecker.log.rules.ids import Kind
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.cluster.disks import disks_of
from woodpecker.streaming.requests import DescribeCluster


async def state_after(client, seconds):
    await asyncio.sleep(seconds)
    return await ask_coordinator(client.environment, DescribeCluster(), "look")


def test_new_messages_are_retained_and_only_removed_ones_await_deletion():
    async def work(_, client, __):
        async with (await client.create_channel("orders", partitions=3)).producer() as producer:
            await producer.send(b"paid")
        (disk,) = disks_of((await state_after(client, 25)).pchannels)
        assert (disk.copying_bytes, disk.deleting_bytes) == (4, 0)
        line, retained = _disk_line(asdict(disk)), bytes_text(disk.retained_bytes + 4)
        assert f"{retained} are retained, of which 4 B await copying" in line
        assert "deletion" not in line
        await client.delete_channel("orders")
        (disk,) = disks_of((await state_after(client, 25)).pchannels)
        assert "await deletion" in _disk_line(asdict(disk))

    run(Kind.FILE, 1, LEAST_DISK_BYTES, lambda machine: machine.until_killed([], work))


def test_a_disk_that_three_logs_fill_gives_one_finding():
    # At half this rate, the disk is often full before any producer has to be slowed.
    topics = [Topic(name, "size", 600 * MB, 30 * MB, partitions=3) for name in "abc"]

    async def work(_, client, __):
        async with asyncio.timeout(120):
            while True:
                state = await state_after(client, 0.5)
                assert len(needs := needs_of(state, [])) <= 1
                logs = [one.status for one in state.pchannels]
                if any(one.reason for one in logs) and any(one.slowed_count for one in logs):
                    break
        assert "no room in /disk" in needs[0].text
        assert "slowed" not in needs[0].text

    run(Kind.FILE, 3, LEAST_DISK_BYTES // 2, lambda machine: machine.until_killed(topics, work))
