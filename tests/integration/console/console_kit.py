"""A running service for tests of the console, with channels that hold what hands and machines write."""

import asyncio
import json
import urllib.error
import urllib.request
from typing import Any

from tests.integration.streaming_kit import Serving

from woodpecker.app.streaming import connect
from woodpecker.streaming.client.messages import Message

MARKUP = '<img src=x onerror="document.title=\'owned\'"><script>document.title="owned"</script>'
HOSTILE = (
    MARKUP,
    "javascript:alert(1)",
    "{{constructor.constructor('return document')()}}",
    "\u202egnp.exe\u202c \u2066hidden\u2069",
    "\x1b[31mred\x1b[0m \x00 \x07",
    "a\r\n\r\ndata: forged\n\nevent: end",
)


async def fill(service: Serving) -> None:
    """Orders with keys and a subscription that is behind; a channel of hostile payloads, keys and properties."""
    async with connect([service.address]) as client:
        orders = await client.create_channel("orders", attributes={"team": MARKUP})
        async with orders.producer() as producer:
            for number in range(50):
                body = json.dumps({"order": number, "state": "paid"}).encode()
                await producer.send(Message(body, key=f"k{number % 5}", type="order"))
        async with orders.subscribe("mail") as subscription:
            for _ in range(10):
                await subscription.ack(await anext(subscription))
        hostile = await client.create_channel("hostile")
        async with hostile.producer() as producer:
            for text in HOSTILE:
                message = Message(text.encode(), key=text, type=text[:50], properties={text: text})
                await producer.send(message)
            await producer.send(b"\xff\xfe\x00binary")


async def ask(
    service: Serving,
    path: str,
    *,
    method: str = "GET",
    headers: dict[str, str] | None = None,
    body: object = None,
) -> tuple[int, Any, dict[str, str]]:
    """Status, JSON (or text) and headers of a path."""
    url = f"http://{service.http}{path}"

    def get() -> tuple[int, Any, dict[str, str]]:
        request = urllib.request.Request(url, method=method, headers=headers or {})
        if body is not None:
            request.data = json.dumps(body).encode()
            request.add_header("Content-Type", "application/json")
        try:
            with urllib.request.urlopen(request, timeout=40) as reply:
                return reply.status, reply.read(), dict(reply.headers)
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read(), dict(error.headers)

    status, data, found = await asyncio.to_thread(get)
    is_json = found.get("Content-Type") == "application/json"
    return status, json.loads(data) if is_json else data.decode(), found


async def api(service: Serving, path: str) -> Any:
    """The answer of a route, which must succeed."""
    status, found, _ = await ask(service, f"/api/v1{path}")
    assert status == 200, found
    return found
