"""Stores in a directory, on whatever file system holds the temporary files."""

from tests.compatibility.portable.test_names import NAMES, check_logs, write_logs

import woodpecker as wp
from woodpecker.streaming import Standalone


async def test_logs_whose_names_differ_in_case_stay_apart(tmp_path):
    async with wp.connect(tmp_path) as client:
        await write_logs(client)
        await client.delete_log(NAMES[0])
    async with wp.connect(tmp_path) as client:
        await check_logs(client, NAMES[1:])


async def test_channels_whose_names_differ_in_case_stay_apart_across_a_restart(tmp_path):
    for times in (1, 2):
        async with (
            wp.connect(tmp_path) as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            for name in NAMES[:3]:
                channel = await client.create_channel(name, exist_ok=True)
                async with channel.producer() as producer:
                    await producer.send(name.encode())
                found = [message.payload async for message in channel.consume(end="tail")]
                assert found == [name.encode()] * times


def test_the_doctor_accepts_the_directory(command):
    assert b"synced writes" in command("--store", "store", "doctor")
