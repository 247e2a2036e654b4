"""A refused batch's response names the records that are at fault (KIP-467)."""

from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka.api.produce import RECORD_ERRORS_MAX_COUNT
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.testing.virtual import on_virtual_time

HOUR_MS = 3_600_000


@on_virtual_time
async def test_records_without_keys_or_with_bad_timestamps_are_named():
    async with a_service() as service:
        client, now_ms = service.connect(), service.runtime.now_us() // 1000
        settings = {"cleanup.policy": "compact", "message.timestamp.before.max.ms": str(HOUR_MS)}
        await client.create("t", settings)

        async def blamed(*pairs):
            records = [Record(at, time_ms, key, b"v") for at, (time_ms, key) in enumerate(pairs)]
            answer = await client.produce("t", pack(records, base_offset=0))
            return answer.error_code, [one.batch_index for one in answer.record_errors]

        good, keyless = (now_ms, b"k"), (now_ms, None)
        old, future = (now_ms - 2 * HOUR_MS, b"k"), (now_ms + 2 * HOUR_MS, b"k")
        assert await blamed(keyless, *[good] * 5_000, keyless) == (Error.INVALID_RECORD, [0, 5_001])
        assert await blamed(good, old, future) == (Error.INVALID_TIMESTAMP, [1, 2])
        assert await blamed(good, future, good) == (Error.INVALID_TIMESTAMP, [1])
        _, many = await blamed(*[keyless] * (RECORD_ERRORS_MAX_COUNT + 1))
        assert len(many) == RECORD_ERRORS_MAX_COUNT
        assert await service.values("t") == []
