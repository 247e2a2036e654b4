"""A mirror on a real server, as commands, the console and other clients see it."""

import asyncio
import json
import os
import subprocess
import sys

import pytest_asyncio
from tests.integration.access.access_kit import Secured
from tests.integration.released_kit import released_env
from tests.unit.kafka.acl_kit import acls
from tests.unit.streaming.mirror_kit import SOURCE, Copier, batch

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.kafka.wire import groups_api
from woodpecker.streaming.codec.kafka_records import TRANSACTIONAL
from woodpecker.streaming.core.access import users

NAME, FAR = "pay.mirror", 5_000_000_000
OFFSETS = [FAR + 1, FAR + 2, FAR + 11, FAR + 13, FAR + 20, FAR + 21]

RELEASED_READER = """
import asyncio, sys
import woodpecker as wp

async def main():
    async with wp.streaming.connect(f"grpc://{sys.argv[1]}", key=sys.argv[3]) as client:
        channel = await client.open_channel(sys.argv[2])
        queue = channel.subscribe("old", shared=True, start="earliest")
        for source in (channel.consume("earliest"), queue):
            async with source as messages:
                print([int((await anext(messages)).payload) for _ in range(6)])
        print((await channel.to_arrow().read_all())["offset"].to_pylist())

asyncio.run(main())
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service(tmp_path_factory):
    secured = Secured(tmp_path_factory.mktemp("mirrored"))
    try:
        await secured.start()
        async with secured.client() as client:
            copier = await Copier(client, NAME).create()
            batches = (
                batch(FAR, "xxx"),
                batch(FAR + 10, ".x.x."),
                batch(FAR + 20, "xx", TRANSACTIONAL),
            )
            state = await copier.append(0, FAR + 30, *batches, start=FAR + 1)
            assert state.refusal is None
        yield secured
    finally:
        secured.process.cleanup()


async def test_the_command_and_the_console_show_the_source(service):
    shown = (await service.cli("channel", "describe", NAME)).stdout
    assert f"read-only copy of the topic at {SOURCE.servers}" in str(shown)
    _, body = await service.http("read", f"/channels/{NAME}")
    assert body["channel"]["mirror_of"] == SOURCE.servers


async def test_the_command_and_the_console_say_when_settings_are_withheld(service):
    async with service.client() as client:
        await client.alter_channel(NAME, retention_age_s=7_654_321)
    async with wp.connect(service.store) as store:
        access, denial = access_of(store), acls("auditor", f"deny describe-configs topic {NAME}")
        await access.change(lambda rules: users.with_acls(rules, denial))
        await access.wait_until_known()
    for path in ("/channels", f"/channels/{NAME}"):
        assert "7654321" in str(await service.http("read", path))
        _, body = await service.http("auditor", path)
        assert "7654321" not in str(body)
    assert (body["settings"], body["channel"]["settings_withheld"]) == ([], True)
    login = {
        "WOODPECKER_STREAMING_ADDRESS": service.process.address,
        "WOODPECKER_KEY": service.keys["auditor"],
    }
    command = [sys.executable, "-m", "woodpecker", "channel", "describe", NAME]
    shown = await asyncio.to_thread(
        subprocess.check_output, command, env=os.environ | login, text=True
    )
    assert "withheld, because" in shown
    assert "no limit" not in shown
    assert SOURCE.servers in shown


async def test_the_console_cannot_send_to_a_mirror(service):
    path = f"/channels/{NAME}/messages"
    status, body = await service.http("write", path, "POST", body={"payload": "a test"})
    assert status == 400
    assert "read-only mirror" in str(body)


async def test_even_a_commit_of_the_same_offset_ends_the_copying_of_a_group(service):
    part = groups_api.CommittedPartition(partition_index=0, committed_offset=FAR + 2)
    committed = [groups_api.CommittedTopic(name=NAME, partitions=[part])]
    asked = [groups_api.OffsetFetchTopic(name=NAME, partition_indexes=[0])]
    async with service.client() as client, service.kafka("read") as broker:
        copier = Copier(client, NAME)
        await copier.commit("billing", FAR + 2)
        response = await broker.ask(groups_api.OffsetFetchRequest(group_id="billing", topics=asked))
        (found,) = response.topics[0].partitions
        assert (found.committed_offset, found.committed_leader_epoch) == (FAR + 2, -1)
        await broker.ask(groups_api.OffsetCommitRequest(group_id="billing", topics=committed))
        assert await copier.commit("billing", FAR + 11) == FAR + 2


async def test_a_released_client_reads_across_gaps(service, tmp_path):
    env = released_env()
    command = [
        sys.executable,
        "-c",
        RELEASED_READER,
        service.process.address,
        NAME,
        service.keys["read"],
    ]
    output = await asyncio.to_thread(subprocess.check_output, command, env=env, timeout=60)
    assert list(map(json.loads, output.splitlines())) == [OFFSETS] * 3
