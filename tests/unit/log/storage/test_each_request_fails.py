"""Each bucket request of a short life fails in turn. No data is lost, and little time."""

import asyncio
from contextlib import suppress

import pytest
from tests.tiers import in_ci
from tests.unit.log.storage.bucket_lives import archive_soon, life_of_a_log, life_of_a_service
from tests.unit.log.storage.virtual_bucket import VirtualBucket, now_s, sdk_error, silence

from woodpecker.log.storage.cloud_errors import SDK_ERRORS
from woodpecker.testing.virtual import run

MOST_COST_S = 10
# After these, the request still takes effect: at once, around the next try, or long after it.
APPLIED_AFTER_S = {"lost response": 0, "late": 2.03, "very late": 3}
FAULTS = [500, 503, 429, "silence", *APPLIED_AFTER_S]


async def fail(request, fault):
    def apply():
        with suppress(*SDK_ERRORS):
            request.apply()

    if isinstance(fault, int):
        raise sdk_error(fault)
    if fault in APPLIED_AFTER_S:
        asyncio.get_running_loop().call_later(APPLIED_AFTER_S[fault], apply)
    await silence()


async def live(life, fault=None, number=None):
    """Return the requests of a life in which request ``number`` fails, and its duration."""
    served = []

    async def serve(request):
        served.append(request)
        if len(served) - 1 == number:
            await fail(request, fault)
        return request.apply()

    with pytest.MonkeyPatch.context() as monkeypatch:
        archive_soon(monkeypatch)
        bucket = VirtualBucket(monkeypatch)
        bucket.serve = serve
        await life(bucket)
    return served, now_s()


# CI has the fault that hides an outcome.
@pytest.mark.deep
@pytest.mark.timeout(300)
@pytest.mark.parametrize("fault", in_ci(["lost response"], FAULTS))
@pytest.mark.parametrize("life", [life_of_a_log, life_of_a_service])
def test_one_failed_request_loses_no_data_and_costs_under_ten_seconds(life, fault):
    requests, usual_s = run(live(life))
    # HEAD requests come from sealing, which the short life of a service does not reach.
    methods = {"PUT", "GET", "LIST", "DELETE"} | ({"HEAD"} if life is life_of_a_log else set())
    assert {request.method for request in requests} >= methods
    costs_s = {}
    for number, request in enumerate(requests):
        if fault in APPLIED_AFTER_S and request.method not in ("PUT", "DELETE"):
            continue
        # Both lives begin with the same forty writes of a race.
        if life is life_of_a_service and request.key.startswith("probe/race-"):
            continue
        where = f"request {number}: {request.method} {request.key}"
        try:
            served, took_s = run(live(life, fault, number))
        except Exception as error:
            error.add_note(where)
            raise
        assert served[number].key == request.key, "the runs must be alike up to the fault"
        costs_s[where] = took_s - usual_s
    assert {where: cost for where, cost in costs_s.items() if cost >= MOST_COST_S} == {}
