"""/api/v1 of a running service: what it answers agrees with docs/openapi.json, and strangers get nothing."""

import asyncio
import http.client
import json
import os
import signal
import threading
from base64 import b64encode
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from jsonschema import Draft202012Validator
from openapi_spec_validator import validate
from tests.integration.console.console_kit import HOSTILE, api, ask, fill
from tests.integration.streaming_kit import run, up
from tests.unit.cli.kit import Cli
from tests.unit.streaming.mirror_kit import Copier

from woodpecker.app.streaming import connect
from woodpecker.base.security.credentials import Access
from woodpecker.server.console.routes import ROOT, ROUTES, document
from woodpecker.server.findings import open_ports
from woodpecker.streaming.client.messages import Message

OPENAPI = Path(__file__).resolve().parents[3] / "docs" / "openapi.json"


@pytest.fixture(scope="module")
def service(tmp_path_factory):
    found = up(tmp_path_factory.mktemp("console"))

    async def begin() -> None:
        await found.start()
        await fill(found)

    try:
        asyncio.run(begin())
        yield found
    finally:
        found.cleanup()


def test_the_document_in_the_repository_is_that_of_the_product():
    """After a change: make openapi"""
    text = msgspec.json.format(msgspec.json.encode(document()), indent=2).decode() + "\n"
    assert OPENAPI.read_text() == text
    validate(json.loads(text))


def _check(path: str, found: object, method: str = "get") -> None:
    """Raises: ValidationError: it is not what the document says of that route; unknown members count."""
    spec = json.loads(OPENAPI.read_text())
    route = next(r for r in ROUTES if r.match(path) is not None)
    answer = spec["paths"][ROOT + route.path][method]["responses"]["200"]
    schemas = {
        name: {**schema, "additionalProperties": schema.get("additionalProperties", False)}
        for name, schema in spec["components"]["schemas"].items()
    }
    (content,) = answer["content"].values()
    schema = {**content["schema"], "components": {"schemas": schemas}}
    Draft202012Validator(schema).validate(found)


async def test_every_route_answers_as_documented(service):
    paths = [
        "/overview", "/members", "/groups", "/channels", "/channels/orders", "/channels/orders/messages",
        "/channels/hostile/messages", "/channels/orders/subscriptions", "/logs",
        "/channels/orders/replicas", "/channels/orders/redrives",
        "/logs/stream.p0", "/logs/stream.p0/entries", "/transactions", "/history",
        "/channels/orders/partitions", "/users", "/session",
    ]  # fmt: skip
    for path in paths:
        _check(path, await api(service, path))
    status, examined, _ = await ask(service, "/api/v1/doctor", method="POST")
    assert (status, examined["usable"]) == (200, True)
    _check("/doctor", examined, "post")
    missing = {r.path for r in ROUTES if r.method == "GET" and not r.is_stream} - {
        r.path for path in paths for r in ROUTES if r.match(path) is not None
    }
    assert not missing
    assert await api(service, "/openapi.json") == json.loads(OPENAPI.read_text())


async def test_messages_from_a_place_with_a_key_and_the_newest(service):
    newest = await api(service, "/channels/orders/messages?limit=10")
    assert [json.loads(m["payload"])["order"] for m in newest["messages"]] == [*range(40, 50)]
    before = await api(service, f"/channels/orders/messages?limit=100&before={newest['older']}")
    assert [json.loads(m["payload"])["order"] for m in before["messages"]] == [*range(40)]
    assert before["older"] == ""
    first = await api(service, "/channels/orders/messages?from=earliest&limit=3")
    assert [json.loads(m["payload"])["order"] for m in first["messages"]] == [0, 1, 2]
    more = await api(service, f"/channels/orders/messages?from={first['next']}&limit=1")
    assert json.loads(more["messages"][0]["payload"])["order"] == 3
    keyed = await api(service, "/channels/orders/messages?from=1h&key=k4&payload_bytes=4")
    assert [(m["key"], m["payload"]) for m in keyed["messages"]] == [("k4", '{"or')] * 10
    assert keyed["is_end"]


async def test_each_partition_has_its_messages_and_its_subscriptions(service):
    async with connect([service.address]) as client:
        channel = await client.create_channel("parted", exist_ok=True, partitions=3)
        async with channel.producer() as producer:
            for number in range(30):
                await producer.send(Message(b"%d" % number, key=f"{number}"))
        async with channel.subscribe("mail") as subscription:
            await subscription.ack(await anext(subscription))
    parts = [await api(service, f"/channels/parted/messages?partition={n}") for n in range(3)]
    found = [message["payload"] for part in parts for message in part["messages"]]
    assert sorted(found, key=int) == [str(number) for number in range(30)]
    assert all(part["messages"] for part in parts)
    lags = (await api(service, "/channels/parted/subscriptions"))["subscriptions"]
    assert [each["partition"] for each in lags] == [0, 1, 2]
    assert sum(each["lag"]["messages"] for each in lags) == 29
    assert f"[{os.getpid()}]@" in lags[0]["holder"]
    last = parts[2]["messages"][0]
    path = f"/channels/parted/messages?key={last['key']}"
    page = await api(service, path)
    while not page["messages"] and not page["is_end"]:
        page = await api(service, f"{path}&from={page['next']}")
    assert page["messages"] == [last]
    rows = (await api(service, "/channels/parted/partitions?first=1"))["partitions"]
    assert [(row["partition"], row["leader"]) for row in rows] == [
        (1, "standalone"),
        (2, "standalone"),
    ]
    assert all(row["stored_bytes"] > 0 for row in rows)


async def test_the_history_is_recorded_without_visitors(service):
    async with asyncio.timeout(60):
        while not (samples := (await api(service, "/history"))["samples"]):
            await asyncio.sleep(0.2)
    assert samples[0]["at_ms"] > 0


async def test_a_read_only_console_sends_nothing(service):
    path = "/api/v1/channels/orders/messages"
    status, found, _ = await ask(service, path, method="POST", body={"payload": "x"})
    assert (status, found["error"]["code"]) == (409, "conflict")
    for body in (None, {}, {"payload": 1}, {"payload": "\ud800"}, {"payload": "", "partition": -1}):
        assert (await ask(service, path, method="POST", body=body))[0] == 400, body


async def test_lag_counts_what_is_not_acknowledged(service):
    (found,) = (await api(service, "/channels/orders/subscriptions"))["subscriptions"]
    assert (found["name"], found["lag"]["messages"], found["lag"]["is_exact"]) == ("mail", 40, True)


async def test_bytes_and_hostile_text_arrive_as_they_are(service):
    found = (await api(service, "/channels/hostile/messages"))["messages"]
    assert [m["payload"] for m in found[:-1]] == list(HOSTILE)
    assert found[-1]["payload_base64"] == "//4AYmluYXJ5"


@pytest.mark.parametrize(
    ("path", "status", "code"),
    [
        ("/channels/nope", 404, "not_found"),
        ("/logs/nope", 404, "not_found"),
        ("/nope", 404, "not_found"),
        ("/channels?limit=0", 400, "invalid_request"),
        ("/channels?colour=red", 400, "invalid_request"),
        ("/channels/orders/messages?from=soon", 400, "invalid_request"),
        ("/channels/%2e%2e%2fetc/messages", 400, "invalid_request"),
    ],
)
async def test_what_cannot_be_answered_says_why(service, path, status, code):
    found_status, found, _ = await ask(service, f"/api/v1{path}")
    assert (found_status, found["error"]["code"]) == (status, code), found
    assert found["error"]["message"]


async def test_a_console_that_only_reads_tells_the_command_and_changes_nothing(service):
    path = "/api/v1/channels/orders/subscriptions/mail/reset?to=latest"
    status, found, _ = await ask(service, path, method="POST")
    assert (status, found["may_change"], found["is_done"]) == (200, False, False)
    number = found["confirm"]
    assert (
        found["command"] == f"woodpecker subscription reset orders mail latest --if-number {number}"
    )
    assert found["effect"].startswith("This will redeliver 0 messages and skip 40.")
    _check("/channels/orders/subscriptions/mail/reset", found, "post")
    status, found, _ = await ask(service, f"{path}&confirm={number}", method="POST")
    assert (status, found["error"]["code"]) == (409, "conflict")
    (still,) = (await api(service, "/channels/orders/subscriptions"))["subscriptions"]
    assert still["lag"]["messages"] == 40


async def test_pages_of_strangers_are_refused(service):
    for headers in (
        {"Host": "evil.example"},  # a name that was pointed at 127.0.0.1
        {"Host": "127.0.0.1.evil.example"},
        {"Origin": "http://evil.example"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors"},
    ):
        status, found, _ = await ask(service, "/api/v1/channels", headers=headers)
        assert (status, found["error"]["code"]) == (403, "denied"), headers
    own = {"Origin": f"http://{service.http}", "Sec-Fetch-Site": "same-origin"}
    assert (await ask(service, "/api/v1/channels", headers=own))[0] == 200
    assert (await ask(service, "/status", headers={"Host": "node.example"}))[0] == 200  # as ever


def _events(service, path, count, on_open=lambda: None):
    """The first events of a stream, and the connection that is then closed."""
    connection = http.client.HTTPConnection(service.http, timeout=20)
    connection.request("GET", f"/api/v1{path}")
    reply = connection.getresponse()
    assert reply.headers["Content-Type"] == "text/event-stream"
    on_open()
    found = []
    try:
        while len(found) < count:
            line = reply.readline()
            assert line, "it has ended"
            if line.startswith(b"event: "):
                found.append((line[7:].strip().decode(), json.loads(reply.readline()[6:])))
    finally:
        connection.close()
    return found


async def test_the_live_tail_is_bounded_and_counts_what_it_leaves_out(service):
    sent = 0
    async with connect([service.address]) as client:
        channel = await client.create_channel("busy")
        events = asyncio.ensure_future(
            asyncio.to_thread(_events, service, "/channels/busy/tail?payload_bytes=8", 3)
        )
        async with channel.producer() as producer:
            while not events.done():
                await producer.send_many([b"%d" % (sent + n) for n in range(1000)])
                sent += 1000
    for name, found in await events:
        assert name == "messages"
        _check("/channels/busy/tail", found)
        assert len(found["messages"]) <= 200
        assert found["left_out"] == found["count"] - len(found["messages"])
    assert sum(found["count"] for _, found in await events) <= sent


async def test_the_live_tail_of_a_deleted_channel_ends_with_the_reason(service):
    async with connect([service.address]) as client:
        await client.create_channel("short")
        opened = threading.Event()
        events = asyncio.ensure_future(
            asyncio.to_thread(_events, service, "/channels/short/tail", 1, opened.set)
        )
        assert await asyncio.to_thread(opened.wait, 60)
        await client.delete_channel("short")
    ((name, found),) = await events
    assert (name, found["code"]) == ("end", "not_found")


async def test_a_server_that_stops_closes_its_live_tails(tmp_path):
    service = up(tmp_path)
    try:
        await service.start()
        async with connect([service.address]) as client:
            await client.create_channel("orders")
        with closing(http.client.HTTPConnection(service.http, timeout=60)) as connection:
            connection.request("GET", "/api/v1/channels/orders/tail")
            with connection.getresponse() as reply:
                assert reply.status == 200
                assert await service.end(signal.SIGTERM) == 0
        assert "Traceback" not in service.log
    finally:
        service.cleanup()


@pytest.mark.slow
async def test_users_see_what_they_may_read_and_nobody_else_sees_anything(tmp_path):
    service, store = up(tmp_path), tmp_path / "store"
    try:
        await service.start()
        async with connect([service.address]) as client:
            await client.create_channels(["team.orders", "other"])
        credential = await asyncio.to_thread(run, store, "user", "add", "team", "--read", "team.*")
        async with asyncio.timeout(20):
            while (await ask(service, "/api/v1/channels"))[0] != 401:
                await asyncio.sleep(0.1)
        basic = {"Authorization": "Basic " + b64encode(credential.strip().encode()).decode()}
        _, login, _ = await ask(service, "/api/v1/login", method="POST", headers=basic)
        token = {"Authorization": f"Bearer {login['token']}"}
        wrong = {"Authorization": "Basic " + b64encode(b"team:wpk_wrong").decode()}
        for path, status in (
            ("/channels/team.orders", 200),
            ("/channels/team.orders/messages", 200),
            ("/channels/other", 404),
            ("/channels/other/tail", 404),
            ("/overview", 403),
            ("/logs", 403),
            ("/logs/stream.p0/entries", 403),
        ):
            for shown, expected in ((basic, status), (token, status), (wrong, 401), ({}, 401)):
                found = await ask(service, f"/api/v1{path}", headers=shown)
                assert found[0] == expected, (path, shown, found)
        _, listed, _ = await ask(service, "/api/v1/channels", headers=token)
        assert [channel["name"] for channel in listed["channels"]] == ["team.orders"]
        await asyncio.to_thread(run, store, "user", "remove", "team")
        async with asyncio.timeout(20):
            while (await ask(service, "/api/v1/channels", headers=token))[0] != 401:
                await asyncio.sleep(0.1)
    finally:
        service.cleanup()


@pytest.mark.slow
async def test_findings_name_users_only_to_those_who_may_list_them(tmp_path):
    service, cli = up(tmp_path), Cli(str(tmp_path / "store"))

    def add_operators():
        cli.ok("log", "create", "events")
        keys = [cli("user", "add", name, "--operate").stdout.strip() for name in ("ann", "bob")]
        for acl in ("bob describe cluster --deny", "ghost read topic orders"):
            assert cli("acl", "add", *acl.split()).exit_code == 0
        return [{"Authorization": "Basic " + b64encode(key.encode()).decode()} for key in keys]

    ann, bob = await asyncio.to_thread(add_operators)
    try:
        await service.start()
        needs = (await asyncio.to_thread(cli.json, "status"))["needs"]
        (need,) = [one for one in needs if "ghost" in one["text"]]
        assert need in (await ask(service, "/api/v1/overview", headers=ann))[1]["needs"]
        assert (await ask(service, "/api/v1/users", headers=bob))[0] == 403
        for path, method in (("/overview", "GET"), ("/doctor", "POST")):
            status, found, _ = await ask(service, ROOT + path, method=method, headers=bob)
            assert status == 200 and "ghost" not in str(found)
    finally:
        service.cleanup()


async def test_a_port_without_a_login_is_reported_unless_it_is_on_loopback(service, monkeypatch):
    assert await open_ports._open_at(Access(), [service.address]) == ""
    monkeypatch.setattr(open_ports, "is_loopback", lambda _: False)
    assert await open_ports._open_at(Access(), [service.address]) == service.address


async def test_a_channel_shows_its_policy(service):
    async with connect([service.address]) as client:
        await client.create_channel("state", compact=True, retention_bytes=1000)
        try:
            found = (await api(service, "/channels/state"))["channel"]
        finally:
            await client.delete_channel("state")
    assert (found["compact"], found["retention_bytes"]) == (True, 1000)


async def test_a_channel_shows_the_settings_that_are_not_enforced(service):
    settings = {"kafka.retention.bytes": "1000", "kafka.segment.ms": "1"}
    async with connect([service.address]) as client:
        await client.create_channel("sized", attributes=settings)
        try:
            found = await api(service, "/channels/sized")
        finally:
            await client.delete_channel("sized")
    assert list(found["not_enforced"]) == ["retention.bytes"]


async def test_a_mirror_that_nobody_copies_needs_attention(tmp_path):
    service, complete_ms = up(tmp_path), 1_700_000_000_000
    try:
        await service.start()
        async with connect([service.address]) as client:
            copier = await Copier(client, "orders").create()
            await copier.append(0, 0, complete_ms=complete_ms)
        found = await api(service, "/channels/orders")
        _check("/channels/orders", found)
        assert (found["mirror"]["state"], found["mirror"]["complete_at_ms"]) == (
            "late",
            complete_ms,
        )
        (need,) = (await api(service, "/overview"))["needs"]
        assert (need["level"], need["command"]) == ("problem", "woodpecker mirror status orders")
    finally:
        service.cleanup()
