"""Whole members in one process: a new one joins only if those that are ready accept it."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from tests.kit.servers.certificates import make_certificates
from tests.tiers import first_in_ci

from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import own_certificate_problem
from woodpecker.errors import InvalidRequest
from woodpecker.server.roles import rollout
from woodpecker.server.roles.member import MemberProcess, MemberSettings
from woodpecker.server.roles.streaming_settings import ProcessSettings
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.member import Roles
from woodpecker.streaming.settings import DEFAULTS

HOST = "127.0.0.1"
PLAIN = Access(secret=b"right")


def with_tls(directory, **options):
    files = make_certificates(directory, **options)
    certificate, key = files.server_certificate_file, files.server_key_file
    return replace(PLAIN, tls_ca=files.ca_file, tls_cert=certificate, tls_key=key)


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.01)


@pytest.fixture
async def start(tmp_path, monkeypatch):
    """Starts members. The HTTP port of the one named "old" stands in for the Service."""
    service = free_port()
    monkeypatch.setattr(rollout, "PAUSE_MS", 10)

    def start(name, access, store="store", host=HOST, settle_ms=600_000):
        port = free_port()
        serving = ProcessSettings(
            roles=Roles(coordinator=True, node=name),
            listen=f"{HOST}:{port}",
            advertise=f"{host}:{port}",
            http=(HOST, service) if name == "old" else None,
            http_tls=access.has_tls,
            store=str(tmp_path / store),
            metadata=None,
            buffer=None,
            stream=replace(DEFAULTS, pchannels=1, expected_nodes=1),
            access=access,
        )
        monkeypatch.setenv("ROLLOUT_READY_MEMBERS", f"{HOST}:{service}")
        monkeypatch.setenv("ROLLOUT_SETTLE_MS", str(settle_ms))
        process = MemberProcess(
            MemberSettings(serving=serving, name=name, directory=None, journal={}, journal_port=1)
        )
        stack.push_async_callback(process.close)
        process.starting = asyncio.create_task(process.start())
        stack.push_async_callback(cancel_and_wait, process.starting)
        return process

    async with AsyncExitStack() as stack:
        yield start


MISTAKES = {
    "no store": "has another store",
    "another store": "has another store",
    "secret": "missing or wrong: give the shared secret",
    "TLS on": "does not use TLS",
    "TLS off": "speaks TLS",
    "authority": "its certificate is not valid",
    "issuer": "own certificate",
    "name": "not valid for '127.0.0.9'",
}


@pytest.mark.parametrize("mistake", first_in_ci(2, list(MISTAKES)))
async def test_a_member_with_a_mistake_stays_out_and_says_why(mistake, start, tmp_path, caplog):
    ours, other = with_tls(tmp_path / "ours"), with_tls(tmp_path / "other", authority="other")
    if mistake == "another store":
        stranger = start("stranger", ours, store="wrong")
        await until(lambda: not stranger.waits_for)
    old = start("old", PLAIN if mistake == "TLS on" else ours)
    await until(lambda: not old.waits_for)
    # With users, members also know each other by a secret in the store, which hides a wrong one.
    await old._streaming.member.access.change(lambda rules: replace(rules, secrets=("stored",)))
    access = {
        "secret": replace(ours, secret=b"wrong"),
        "TLS off": PLAIN,
        "authority": other,
        "issuer": replace(other, tls_ca=ours.tls_ca),
    }.get(mistake, ours)
    store = "wrong" if "store" in mistake else "store"
    new = start("new", access, store, "127.0.0.9" if mistake == "name" else HOST)

    await until(lambda: "new does not join" in caplog.text or "node" in new.status())
    assert "node" not in new.status()
    assert MISTAKES[mistake] in caplog.text
    assert (new.waits_for, old.waits_for) == ("starting", "")
    assert any(tmp_path.glob("wrong/**/woodpecker.json")) == (mistake == "another store")


@pytest.mark.slow
async def test_a_member_that_was_kept_out_is_ready_once_the_others_stop(start, tmp_path, caplog):
    old = start("old", PLAIN)
    await until(lambda: not old.waits_for)
    new = start("new", with_tls(tmp_path / "tls"))
    await until(lambda: "restart all members at once" in caplog.text)
    await old.close()
    await until(lambda: not new.waits_for)
    assert new.status()["leader"]


@pytest.mark.slow
async def test_a_member_that_joins_ready_ones_runs_at_once_and_is_ready_later(start, tmp_path):
    access = with_tls(tmp_path / "tls")
    old = start("old", access)
    await until(lambda: not old.waits_for)
    (tmp_path / "secret").write_text("next")
    (tmp_path / "secret.old").write_bytes(access.secret)
    rotating = replace(access, secret=b"next", secret_file=tmp_path / "secret")
    slow, quick = start("slow", access), start("quick", rotating, settle_ms=1)
    await until(lambda: not quick.waits_for and slow.waits_for == rollout.SETTLING)
    assert old._streaming.settings.stream.settle_ms == 600_000


async def test_a_member_that_does_not_know_the_feature_level_refuses_to_start(start):
    """Otherwise a rollback replaces one member after another, until none can lead a log."""
    old = start("old", PLAIN)
    await until(lambda: not old.waits_for)
    await old._streaming.member._records.change(FEATURES, lambda _: Features(level=LEVEL + 1))
    with pytest.raises(InvalidRequest, match=f"feature level {LEVEL + 1}"):
        await start("new", PLAIN).starting


def test_an_expired_certificate_is_an_error(tmp_path):
    with pytest.raises(InvalidRequest, match="has expired"):
        own_certificate_problem(with_tls(tmp_path, days=-1), f"{HOST}:7300")
