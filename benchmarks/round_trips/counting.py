"""Counts the sequential requests to the store that a Kafka request or a native call waits for.

Every request to the store takes the same virtual time, and nothing else takes any. So the count is
the time of a call divided by that of a request, without the remainder that short timers add.
"""

import asyncio
import dataclasses

from benchmarks.round_trips import kafka_requests, native_calls
from tests.unit.kafka.distant_kit import TRIP_MS, a_distant_service, pipelined, set_trip_ms, timed

MANY = 32


def errors_in(value):
    """Return all error codes in a response."""
    if isinstance(value, list | tuple):
        return {error for one in value for error in errors_in(one)}
    if not dataclasses.is_dataclass(value):
        return set()
    fields = {one.name: getattr(value, one.name) for one in dataclasses.fields(value)}
    own = {code for name, code in fields.items() if name.endswith("error_code") and code}
    return own | errors_in(list(fields.values()))


async def _slow_down(service):
    """Let what the scene has begun end, so that only the call is counted."""
    await asyncio.sleep(0.5)
    set_trip_ms(service, TRIP_MS)


async def count_request(name, size, calls):
    """Return the count of ``calls`` pipelined requests that name ``size`` things."""
    async with a_distant_service() as service:
        set_trip_ms(service, 0)
        stage = kafka_requests.Stage(service, size)
        await stage.open()
        parts = [list(range(first, size, calls)) for first in range(calls)]
        requests = await kafka_requests.SCENES[name](stage, parts)
        await _slow_down(service)
        responses, trips = await timed(pipelined(stage.wire, requests))
        assert errors_in(responses) <= kafka_requests.ERRORS.get(name, set()), responses
        return int(trips)


async def count_call(name, size, calls):
    """Return the count of ``calls`` concurrent calls on a channel with ``size`` partitions."""
    async with a_distant_service() as service:
        set_trip_ms(service, 0)
        channel = await service.native.create_channel("t", partitions=size)
        await service.connect().ask(kafka_requests.produce(None, range(size)))
        native = native_calls.Native(service.native, channel, size, calls)
        async with native.stack:
            call = await native_calls.SCENES[name](native)
            await _slow_down(service)
            _, trips = await timed(asyncio.gather(*map(call, native.calls)))
            set_trip_ms(service, 0)
        return int(trips)
