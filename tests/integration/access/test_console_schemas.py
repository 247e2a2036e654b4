"""The console has one login at the schema registry, and must not lend it to its users."""

import json
from urllib.parse import quote

import pytest
import pytest_asyncio
from tests.integration.access.access_kit import GRANTS, Secured
from tests.unit.tables.schemas.kit import record, serving

import woodpecker as wp

pytestmark = pytest.mark.asyncio(loop_scope="module")

OWN = ("shop-value", "shop-key", "shop-com.example.Order", ":.east:shop-value")
FOREIGN = ("salaries-value", "shop-staff-value", "com.example.Salary", ":.shop:salaries-key")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service(tmp_path_factory):
    """Provide a service whose channel ``shop`` ends with one message for each subject."""
    secured = Secured(tmp_path_factory.mktemp("secured"))
    with serving() as registry:
        secured.process.argv += ["--schema-registry", registry.url]
        try:
            await secured.start({name: GRANTS[name] for name in ("shop", "auditor")})
            async with (
                secured.client() as client,
                (await client.open_channel("shop")).producer() as producer,
            ):
                for subject in OWN + FOREIGN:
                    schema = record("Row", **{"price" if subject in OWN else "salary": "long"})
                    added = registry.add({"schema": json.dumps(schema)}, quote(subject))
                    framed = added["id"].to_bytes(5) + b"\x0e"
                    await producer.send(wp.Message(framed, key=framed))
            yield secured
        finally:
            secured.process.cleanup()


async def page(service, user, path):
    status, found = await service.http(user, f"/channels/{path}")
    assert status == 200
    return [one for one in found["messages"] if one.get("schema_id")]


@pytest.mark.parametrize("channel", ["shop", "shop:0"])
async def test_a_message_reveals_no_schema_of_another_channel(service, channel):
    # This also fills the caches with the foreign schemas.
    everything = await page(service, "auditor", f"{channel}/messages")
    assert [one["decoded_payload"] for one in everything[len(OWN) :]] == ['{"salary":7}'] * 4
    shown = await page(service, "shop", f"{channel}/messages")
    assert "salar" not in json.dumps(shown)
    own, foreign = shown[: len(OWN)], shown[len(OWN) :]
    assert [(one["decoded_key"], one["decoded_payload"]) for one in own] == [
        ('{"price":7}', '{"price":7}')
    ] * 4
    assert ["permission to read '*'" in one["decode_error"] for one in foreign] == [True] * 4


@pytest.mark.parametrize("query", ["text=salary", "key=" + quote('{"salary":7}')])
async def test_a_search_reveals_none_either(service, query):
    assert len(await page(service, "auditor", f"shop/messages?{query}")) == len(FOREIGN)
    assert await page(service, "shop", f"shop/messages?{query}") == []
