"""A leader of the previous release never gets a condition that it would ignore."""

import pytest
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import payloads, up
from tests.unit.streaming.test_conditions import outcomes

import woodpecker as wp


async def test_only_the_calls_with_conditions_fail_at_a_released_leader(tmp_path):
    server = up(tmp_path)
    server.argv[:0] = "env", f"PYTHONPATH={released_env()['PYTHONPATH']}"
    try:
        await server.start()
        async with wp.streaming.connect([server.address]) as client:
            channel = await client.create_channel("rows")
            async with channel.producer() as producer:
                since = await producer.send(b"1", key="a")
                _, refused, _ = await outcomes(
                    producer.send(b"2", key="a"),
                    producer.send(b"lost", key="a", unchanged_since=since),
                    producer.send(b"3", key="a"),
                )
                assert type(refused) is wp.InvalidRequest
                with pytest.raises(
                    wp.InvalidRequest, match="unchanged_since needs feature level 11"
                ):
                    await producer.delete("a", unchanged_since=since)
                await producer.send(b"4", key="a")
            assert await payloads(channel) == [b"1", b"2", b"3", b"4"]
    finally:
        server.cleanup()
