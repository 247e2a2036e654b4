"""No Kafka request and no native call is blamed for a store that refuses the server."""

import asyncio
import itertools
from contextlib import contextmanager, suppress

import pytest
from benchmarks.round_trips import kafka_requests, native_calls
from benchmarks.round_trips.counting import errors_in
from obstore.exceptions import PermissionDeniedError
from tests.kit.faulty import WRITES
from tests.tiers import first_in_ci
from tests.unit.kafka.distant_kit import a_distant_service, pipelined, set_trip_ms

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.kafka.backend.refusals import RETRIABLE
from woodpecker.kafka.wire.errors import Error
from woodpecker.log.storage.cloud_errors import Login, map_write
from woodpecker.log.storage.url import parse_store_url
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.virtual import run

pytestmark = pytest.mark.integration

OUTAGE_S = 8
RETRIED = {
    *RETRIABLE,
    Error.NOT_COORDINATOR,
    Error.COORDINATOR_NOT_AVAILABLE,
    Error.COORDINATOR_LOAD_IN_PROGRESS,
}
DENIED = PermissionDeniedError("status code: 403 Forbidden: <Code>AccessDenied</Code>")
BUCKET = parse_store_url("s3://bucket/prefix")
POLICIES = {
    "everything": lambda _store, _op: True,
    "writes": lambda _store, op: op in WRITES,
    "objects": lambda store, _op: store == "on_objects",
}


@contextmanager
def refusing(site, policy):
    """Answer the requests that the policy forbids as S3 does."""

    def guarded(store, around):
        async def ask(op, key, request):
            if not POLICIES[policy](store, op):
                return await around(op, key, request)
            await asyncio.sleep(0.02)
            raise map_write(DENIED, key, BUCKET, Login(is_let_in=True, has_keys=True))

        return ask

    with pytest.MonkeyPatch.context() as patch:
        for store in ("on_objects", "on_metadata"):
            faults = getattr(site, store)
            patch.setattr(faults, "around", guarded(store, faults.around))
        yield


async def through_outage(service, policy, call):
    """Make a call while the store refuses, and repair the store if the call waits for that."""
    await asyncio.sleep(0.5)
    with refusing(service.site, policy):
        task = asyncio.ensure_future(call())
        await asyncio.wait([task], timeout=OUTAGE_S)
    return await asyncio.wait_for(task, 120)


@pytest.mark.parametrize("name", first_in_ci(20, kafka_requests.SCENES))
def test_a_kafka_request_succeeds_or_gets_an_error_that_clients_retry(name):
    async def errors(policy):
        async with a_distant_service() as service:
            set_trip_ms(service, 0)
            stage = kafka_requests.Stage(service, 1)
            await stage.open()
            requests = await kafka_requests.SCENES[name](stage, [[0]])
            return errors_in(
                await through_outage(service, policy, lambda: pipelined(stage.wire, requests))
            )

    for policy in POLICIES:
        assert not run(errors(policy)) - RETRIED, policy


@pytest.mark.parametrize("name", first_in_ci(15, native_calls.SCENES))
def test_a_native_call_succeeds_or_reports_an_outage(name):
    async def outcome(policy):
        async with a_distant_service() as service:
            set_trip_ms(service, 0)
            channel = await service.native.create_channel("t")
            await service.connect().ask(kafka_requests.produce(None, [0]))
            native = native_calls.Native(service.native, channel, 1, 1)
            call = await native_calls.SCENES[name](native)
            work = through_outage(service, policy, lambda: call(0))
            (result,) = await asyncio.gather(work, return_exceptions=True)
            with suppress(Unavailable, OutcomeUnknown):
                await native.stack.aclose()
            return result if isinstance(result, Exception) else None

    for policy in POLICIES:
        error = run(outcome(policy))
        assert isinstance(error, Unavailable | OutcomeUnknown | None), (policy, error)


@pytest.mark.parametrize("policy", POLICIES)
def test_a_long_refusal_is_quoted_uses_few_terms_and_ends_without_an_operator(policy):
    async def main():
        async with a_distant_service() as service:
            set_trip_ms(service, 0)
            stage = kafka_requests.Stage(service, 1)
            await stage.open()

            async def produce_for(seconds):
                for _ in range(seconds):
                    errors = errors_in(await stage.wire.ask(kafka_requests.produce(stage, [0])))
                    assert errors <= RETRIED
                    await asyncio.sleep(1)
                return errors

            with refusing(service.site, policy):
                assert await produce_for(60)
                state = await ask_coordinator(service.native.environment, DescribeCluster(), "look")
            assert "AccessDenied" in needs_of(state, [])[0].text
            assert max(one.term for one in state.pchannels) < 12
            assert not await produce_for(70)
            assert not (await stage.wire.create("later")).error_code

    run(main())


def test_a_change_that_is_refused_halfway_is_not_reported_as_undone(monkeypatch):
    async def attempt(allowed):
        writes = itertools.count()
        monkeypatch.setitem(
            POLICIES, "late", lambda _, op: op in WRITES and next(writes) >= allowed
        )
        async with a_distant_service() as service:
            set_trip_ms(service, 0)
            await service.native.create_channel("t")
            with refusing(service.site, "late"):
                deleting = service.native.delete_channel("t")
                (result,) = await asyncio.gather(deleting, return_exceptions=True)
            await asyncio.sleep(90)
            if isinstance(result, Unavailable):
                assert await service.native.list_channels()
            return type(result)

    assert {run(attempt(allowed)) for allowed in range(3)} == {Unavailable, OutcomeUnknown}
