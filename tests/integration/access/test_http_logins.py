"""What the HTTP port shows with and without a login, and after one has ended."""

import asyncio
from base64 import b64encode

import pytest
import pytest_asyncio
from tests.integration.access.access_kit import GRANTS, TIMEOUT_S, TOPIC, Secured
from tests.integration.console.console_kit import ask

import woodpecker as wp
from woodpecker.server.console.messages import KEPT_BYTES

pytestmark = pytest.mark.asyncio(loop_scope="module")

MESSAGES = f"/api/v1/channels/{TOPIC}/messages"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service(tmp_path_factory):
    secured = Secured(tmp_path_factory.mktemp("secured"))
    settings = "WOODPECKER_TEST_SETTINGS=metrics_interval_ms=100"
    secured.process.argv = ["env", settings, *secured.process.argv]
    try:
        await secured.start({name: GRANTS[name] for name in ("read", "operate")})
        yield secured
    finally:
        secured.process.cleanup()


async def with_token(service, token, path, method="GET"):
    headers = {"Authorization": f"Bearer {token}"}
    return (await ask(service.process, path, method=method, headers=headers))[:2]


async def test_a_logout_ends_its_token_and_its_live_tails_but_no_other_login(service):
    token, other = [(await service.http("read", "/login", "POST"))[1]["token"] for _ in range(2)]
    assert await with_token(service, token, "/api/v1/login", "POST") == (200, {"token": token})
    host, port = service.process.http.split(":")
    reader, writer = await asyncio.open_connection(host, port)
    head = f"Host: {host}\r\nAuthorization: Bearer {token}\r\n\r\n"
    writer.write(f"GET /api/v1/channels/{TOPIC}/tail HTTP/1.1\r\n{head}".encode())
    async with asyncio.timeout(TIMEOUT_S):
        assert b" 200 " in await reader.readline()
        assert await with_token(service, token, "/api/v1/logout", "POST") == (200, {})
        assert b'event: end\ndata: {"code":"login"' in await reader.read()
    writer.close()
    assert [(await with_token(service, one, MESSAGES))[0] for one in (token, other)] == [401, 200]


async def test_metrics_name_topics_only_to_those_who_may_operate(service):
    async def metrics(credential):
        headers = {"Authorization": f"Basic {b64encode(credential.encode()).decode()}"}
        return (await ask(service.process, "/metrics", headers=headers))[:2]

    async with asyncio.timeout(TIMEOUT_S):
        while f'topic="{TOPIC}"' not in (await metrics(service.keys["operate"]))[1]:
            await asyncio.sleep(0.05)
    assert TOPIC in (await metrics(f":{service.secret}"))[1]
    for wrong in (service.keys["read"], "operate:wrong", ":wrong"):
        assert (await metrics(wrong))[0] == 401
    pages = [
        await service.process.page("/metrics"),
        (await with_token(service, "a", "/metrics"))[1],
    ]
    for page in pages:
        assert (TOPIC in page, 'topic="(hidden-' in page) == (False, True)


async def test_a_page_of_large_entries_ends_at_a_bound_and_can_be_continued(service):
    size_bytes = 1 << 20
    count = KEPT_BYTES // size_bytes
    async with (
        wp.connect(service.store) as store,
        (await store.create_log("large")).open_writer() as writer,
    ):
        await writer.append_many([b"a" * size_bytes] * (count + 1))
    path = f"/logs/large/entries?limit=1000&payload_bytes={size_bytes}&from="
    _, first = await service.http("operate", f"{path}0")
    _, rest = await service.http("operate", f"{path}{first['next']}")
    assert [(len(one["entries"]), one["is_end"]) for one in (first, rest)] == [
        (count, False),
        (1, True),
    ]
