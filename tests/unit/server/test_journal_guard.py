"""A journal without a configured secret is as closed as the service, and members need no setting."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from tests.unit.server.test_logstore_role import ask, settings

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access
from woodpecker.errors import InvalidRequest
from woodpecker.log.rpc.tcp import TcpTransport
from woodpecker.server.roles import journal_guard
from woodpecker.server.roles.logstore import Service
from woodpecker.streaming.codec.records import ACCESS
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.metadata.store import StreamRecords

PATIENCE_S = 30


@pytest.fixture
async def stack(monkeypatch):
    monkeypatch.setattr(journal_guard, "FOLLOW_MS", 10)
    async with AsyncExitStack() as found:
        yield found


@pytest.fixture
async def store(stack, tmp_path):
    return await stack.enter_async_context(wp.connect(tmp_path / "store", background=False))


async def start(stack, tmp_path, name="n1", **changes):
    service = Service(replace(settings(tmp_path, name), **changes))
    stack.push_async_callback(service.close)
    return await service.start()


async def admits(node, secret=""):
    transport = TcpTransport(SystemRuntime(), Access(secret=secret.encode()))
    try:
        await transport.connect(node.address, timeout_ms=PATIENCE_S * 1000)
    except InvalidRequest:
        return False
    finally:
        await transport.close()
    return True


async def until_refused(node, secret=""):
    async with asyncio.timeout(PATIENCE_S):
        while await admits(node, secret):
            await asyncio.sleep(0.01)


async def secret_of(store):
    async with asyncio.timeout(PATIENCE_S):
        while not (secrets := (await access_of(store).load()).secrets):
            await asyncio.sleep(0.01)
    return secrets[0]


async def put(store, key, record):
    env = store.environment
    await StreamRecords(env.catalog.store, env.runtime).change(key, lambda _: record)


async def test_a_first_user_and_a_new_secret_cut_strangers_off_but_no_writer(
    stack, store, tmp_path
):
    nodes = [await start(stack, tmp_path, name) for name in ("n1", "n2", "n3")]
    stranger = TcpTransport(SystemRuntime())
    stack.push_async_callback(stranger.close)
    link = await stranger.connect(nodes[0].address, timeout_ms=PATIENCE_S * 1000)
    log = await store.create_log("ledger", mode="quorum")
    async with log.open_writer() as writer:
        await writer.append(b"open")
        assert "ledger" in (await ask(nodes[0], "/status"))[1]
        await access_of(store).add_key("shop", with_key=True)
        await asyncio.gather(*map(until_refused, nodes))
        await writer.append(b"closed")
        assert not link.is_open
        for page in ("/status", "/metrics"):
            text = (await ask(nodes[0], page))[1]
            assert ("ledger" in text, "(hidden-" in text) == (False, True)
        old = await secret_of(store)
        async with wp.connect(f"wp://{nodes[0].address}", secret=old) as client:
            assert list(await client.list_logs()) == ["ledger"]
        await access_of(store).change(
            lambda one: users.with_newest_secret(users.with_secret(one, "new"))
        )
        await asyncio.gather(*(until_refused(node, old) for node in nodes))
        await writer.append(b"renewed")
    assert [entry.payload async for entry in log.read()] == [b"open", b"closed", b"renewed"]


async def test_a_journal_stays_closed_when_the_users_are_lost(stack, store, tmp_path):
    await access_of(store).add_key("shop", with_key=True)
    node = await start(stack, tmp_path)
    old = await secret_of(store)
    await put(store, ACCESS, Rules(secrets=("restored",)))
    await until_refused(node, old)
    assert (await admits(node), await admits(node, "restored")) == (False, True)


async def test_the_journal_of_a_member_with_an_issuer_is_closed(stack, store, tmp_path):
    node = await start(stack, tmp_path, needs_logins=True)
    assert (await admits(node), await admits(node, await secret_of(store))) == (False, True)


async def test_the_flag_does_not_open_the_journal_of_a_service_with_users(stack, store, tmp_path):
    await access_of(store).add_key("shop", with_key=True)
    flagged = await start(stack, tmp_path, allows_anonymous=True)
    assert not await admits(flagged)
