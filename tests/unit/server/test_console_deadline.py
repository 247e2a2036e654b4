"""What the console answers if the member's event loop does not finish a request in time."""

import asyncio
import json
from unittest.mock import Mock

import pytest

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.server.console import site
from woodpecker.server.http import Request


@pytest.mark.parametrize(
    ("method", "path", "query", "code"),
    [
        ("GET", "/channels/t/messages", "", "unavailable"),
        ("POST", "/channels/t/messages", "", "outcome_unknown"),
        ("POST", "/members/a/drain", "", "unavailable"),
        ("POST", "/members/a/drain", "confirm=a", "outcome_unknown"),
    ],
)
async def test_only_a_change_that_takes_too_long_has_an_unknown_outcome(
    monkeypatch, method, path, query, code
):
    monkeypatch.setattr(site, "ANSWER_S", 0.01)
    monkeypatch.setattr(site.Visit, "work", lambda _: asyncio.Event().wait())
    view = Mock(has_service=False, hosts=frozenset(), schema_registry=None)
    console = site.Console(view, SystemRuntime())
    request = Request(
        method=method,
        path=site.ROOT + path,
        query=query,
        headers={"host": "localhost", "content-type": "application/json"},
        body=b'{"payload": "x"}',
    )
    page = await asyncio.to_thread(console.answer, request)
    await console.close()
    assert (page.status, json.loads(page.body)["error"]["code"]) == (503, code)
