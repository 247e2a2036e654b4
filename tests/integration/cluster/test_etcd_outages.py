"""Real members while etcd is down, full, or out of one member's reach."""

import asyncio
import socket
from contextlib import closing

import pytest
from confluent_kafka import TopicPartition
from tests.integration.etcd_kit import PATIENCE_S, a_site, receive

import woodpecker as wp
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata.etcd_url import open_etcd
from woodpecker.streaming.node.leader import LOOK_AT_OWNER_MS
from woodpecker.testing.servers.relay import Relay

pytestmark = pytest.mark.slow


async def until_trouble(site, kind, cause):
    """Wait for the series on which the alert of this kind of trouble fires."""

    def is_reported(member):
        with open_directly(f"http://{member.http}/metrics", timeout_s=PATIENCE_S) as page:
            lines = page.read().decode().splitlines()
        return any(f'stream_trouble{{kind="{kind}"' in one and cause in one for one in lines)

    async with asyncio.timeout(PATIENCE_S):
        while not await asyncio.to_thread(any, map(is_reported, site.nodes)):
            await asyncio.sleep(2)


async def test_a_group_reads_and_commits_while_etcd_is_down(tmp_path, seaweed):
    def commit(consumer, offset):
        offsets = [TopicPartition("orders", 0, offset)]
        assert not consumer.commit(offsets=offsets, asynchronous=False)[0].error

    def relay_messages(consumer):
        rows = site.send("orders", 6, 30)
        assert len(rows) == 6
        receive(consumer, rows)

    async with a_site(tmp_path, seaweed) as site:
        await site.start_members(3)
        await asyncio.to_thread(site.create, "orders")
        with closing(site.consumer()) as consumer:
            assignments = []
            consumer.subscribe(["orders"], on_assign=lambda _, given: assignments.append(given))
            await asyncio.to_thread(relay_messages, consumer)
            await asyncio.to_thread(commit, consumer, 1)
            site.etcd.members[0].kill()
            # A commit that changes nothing needs a new proof of ownership after this time.
            await asyncio.sleep(LOOK_AT_OWNER_MS / 1000 + 2)
            await asyncio.to_thread(commit, consumer, 1)
            await asyncio.to_thread(relay_messages, consumer)
            await asyncio.to_thread(commit, consumer, 4)
            await until_trouble(site, "store", "etcd")
            site.etcd.members[0].start()
            await asyncio.to_thread(site.etcd.members[0].wait_ready)
            await asyncio.to_thread(relay_messages, consumer)
            assert consumer.committed([TopicPartition("orders", 0)], PATIENCE_S)[0].offset == 4
            assert len(assignments) == 1


async def test_a_member_that_cannot_reach_etcd_is_named(tmp_path, seaweed):
    async with a_site(tmp_path, seaweed) as site:
        host, _, port = site.etcd.endpoints[0].rpartition(":")
        async with Relay((host, int(port)), listener=socket.create_server((host, 0))) as relay:
            url = f"etcd://{host}:{relay.port}/wal"
            await site.start_members(1)
            await site.start_members(1, url)
            relay.to_server.stall()
            await site.until_status_says(url)
            await until_trouble(site, "member", url)


async def test_a_full_etcd_is_reported_before_anything_needs_it(tmp_path, seaweed, monkeypatch):
    async def fill():
        for number in range(200):
            await other.put(f"meta/{number}", bytes(100_000), expect=None)

    monkeypatch.setenv("ETCD_QUOTA_BACKEND_BYTES", "2000000")
    async with a_site(tmp_path, seaweed) as site:
        await site.start_members(1)
        other = open_etcd(f"etcd://{site.etcd.endpoints[0]}/other", SystemRuntime(), {})
        with pytest.raises(wp.WoodpeckerError, match="etcd is full"):
            await fill()
        await other.close()
        await until_trouble(site, "store", "etcd is full")
        await site.until_status_says("etcd is full")
