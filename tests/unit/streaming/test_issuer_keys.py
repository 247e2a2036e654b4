"""The settings of issuers, the ways in which their keys arrive, and how those survive a restart."""

import asyncio
import functools
import json
import select
import socket
import ssl
import threading
from base64 import b64encode
from contextlib import contextmanager, suppress
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from joserfc import jwk
from tests.kit.servers.certificates import make_certificates
from tests.unit.streaming.oauth_kit import PODS, SETTINGS, Issuer, encoded, refusal

from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.metadata.memory import MemoryMetadata, MemoryRecords
from woodpecker.streaming.auth import jose
from woodpecker.streaming.auth.issuer import DISCOVERY, fetch_keys
from woodpecker.streaming.auth.issuer_settings import configured
from woodpecker.streaming.core.access.tokens import (
    KEYS_MAX_AGE_MS,
    REFRESH_MS,
    KeptKeys,
    keys_to_keep,
)
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.metadata.issuers import IssuerRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.servers.process import free_port
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

KEYS = [{"kty": "EC"}]
SAFE = {"issuer": "https://a.invalid", "audience": "a"}
HOUR_S = KEYS_MAX_AGE_MS / 1000


def settings_with(**given):
    return configured({f"oauth_{name}": value for name, value in given.items()}.get)[0]


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"audience": "a"}, "needs oauth_issuer"),
        ({"user_claim": "azp"}, "needs oauth_issuer"),
        ({"groups_claim": "roles", "issuers": json.dumps({"a": SAFE})}, "needs oauth_issuer"),
        (SAFE | {"audience": " ,"}, "needs oauth_audience"),
        (SAFE | {"issuer": "http://a.invalid"}, "https://"),
        (SAFE | {"issuer": "http://127.0.0.1@a.invalid"}, "https://"),
        (SAFE | {"issuer": "https://a.invalid:x"}, "https://"),
        (SAFE | {"issuer": "file:///keys"}, "https://"),
        (SAFE | {"jwks_url": "file:///absent/keys"}, "oauth_jwks_url must be a readable"),
        (SAFE | {"jwks_url": "file://keys"}, "whole path"),
        (SAFE | {"jwks_url": f"file://{__file__}"}, "Key Set"),
        (SAFE | {"jwks_url": "file:///keys", "jwks_token_file": "t"}, "has no use"),
        (SAFE | {"issuer": "http://[::1]:1", "ca": __file__}, "needs https://"),
        (SAFE | {"issuer": "http://[::1]:1", "proxy": "[::1]:2"}, "needs https://"),
        (SAFE | {"ca": __file__}, "oauth_ca"),
        (SAFE | {"jwks_token_file": __file__}, "one token"),
        (SAFE | {"groups_claim": "a,,b"}, "empty name"),
        *((SAFE | {"proxy": url}, "oauth_proxy") for url in ("socks5://a", "a:b", "a b", "a/b")),
        *(({"issuers": text}, "a table for each") for text in ("a,b", "[]", '{"a": 1}')),
        ({"issuers": '{"a": {}, "a": {}}'}, "'a' twice"),
        ({"issuers": '{"a": {}}'}, "needs oauth_issuers.a.issuer"),
        ({"issuers": json.dumps({"a/b": SAFE})}, "lowercase"),
        ({"issuers": json.dumps({"a": SAFE | {"group_claim": "x"}})}, "groups_claim"),
        ({"issuers": json.dumps({"a": SAFE | {"ca": ["x"]}})}, "oauth_issuers.a.ca must be text"),
        (SAFE | {"issuers": json.dumps({"a": SAFE})}, "configured twice"),
    ],
)
def test_unsafe_and_useless_settings_are_refused(given, reason):
    with pytest.raises(InvalidRequest, match=reason):
        settings_with(**given)


# --- the requests ---


class Quiet(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Pages(Quiet):
    def do_GET(self):
        body = self.server.pages.get(self.path)
        self.send_response(self.server.refusal(self.headers) or (302 if body is None else 200))
        self.send_header("Location", "/keys")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


class Proxy(Quiet):
    """Leads every tunnel to the issuer, unless it is told to refuse."""

    def do_CONNECT(self):
        self.server.asked.append(self.headers)
        self.send_response(self.server.status)
        self.end_headers()
        if self.server.status != 200:
            return
        near = self.connection
        with socket.create_connection(self.server.target) as far, suppress(OSError):
            while data := (source := select.select([far, near], [], [])[0][0]).recv(65536):
                (near if source is far else far).sendall(data)


@contextmanager
def serving(server):
    with server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def site(tmp_path, monkeypatch):
    """An issuer with TLS, and a proxy that nothing names yet."""
    for name in ("https_proxy", "no_proxy", "HTTPS_PROXY", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    files, tls = make_certificates(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.server_certificate_file, files.server_key_file)
    server, proxy = HTTPServer(("127.0.0.1", 0), Pages), HTTPServer(("127.0.0.1", 0), Proxy)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    url, server.refusal = f"https://127.0.0.1:{server.server_port}", lambda _: None
    server.pages = {"/keys": {"keys": KEYS}, DISCOVERY: {"issuer": url, "jwks_uri": f"{url}/keys"}}
    proxy.asked, proxy.status, proxy.target = [], 200, server.server_address
    proxy.address = f"127.0.0.1:{proxy.server_port}"
    make = functools.partial(settings_with, issuer=url, audience="a", ca=files.ca_file)
    with serving(server), serving(proxy):
        yield SimpleNamespace(url=url, server=server, proxy=proxy, make=make)


def test_keys_come_only_from_a_trusted_issuer(site):
    url, pages, make = site.url, site.server.pages, site.make
    plain = url.replace("https", "http")
    pages["/other"], pages["/moved" + DISCOVERY] = [], pages[DISCOVERY]
    pages["/plain" + DISCOVERY] = {"issuer": f"{url}/plain", "jwks_uri": f"{plain}/keys"}
    pages["/file" + DISCOVERY] = {"issuer": f"{url}/file", "jwks_uri": "file:///keys"}
    assert fetch_keys(make()) == KEYS
    assert fetch_keys(make(issuer="any name", jwks_url=f"{url}/keys")) == KEYS
    for reason, changes in (
        ("not trusted", {"ca": None}),
        ("names the issuer", {"issuer": f"{url}/moved"}),
        ("no https:// URL", {"issuer": f"{url}/plain"}),
        ("no https:// URL", {"issuer": f"{url}/file"}),
        ("status 302", {"jwks_url": f"{url}/redirected"}),
        ("with a key set", {"jwks_url": f"{url}/other"}),
    ):
        with pytest.raises(WoodpeckerError, match=reason):
            fetch_keys(make(**changes))


def test_an_issuer_like_kubernetes_gets_its_media_type_and_the_current_token(site, tmp_path):
    def like_kubernetes(headers):
        if headers["Authorization"] != "Bearer second":
            return 403
        return None if "application/jwk-set+json" in headers["Accept"] else 406

    site.server.refusal, file = like_kubernetes, tmp_path / "token"
    file.write_text("first")
    settings = site.make(jwks_token_file=file)
    with pytest.raises(Unavailable, match=r"403.*oauth_jwks_token_file"):
        fetch_keys(settings)
    file.write_text("second\r\n", encoding="utf-16")
    assert fetch_keys(settings) == KEYS


def test_keys_can_be_in_a_file_which_is_read_again(tmp_path):
    file = tmp_path / "the keys.json"
    file.write_text('{"keys": []}')
    settings = settings_with(issuer="kubernetes", audience="a", jwks_url=file.as_uri())
    file.write_text(json.dumps({"keys": KEYS}), encoding="utf-8-sig")
    assert fetch_keys(settings) == fetch_keys(replace(settings, jwks_url=f"file:{file}")) == KEYS


def test_an_issuer_behind_a_proxy_is_reached(site, monkeypatch, tmp_path):
    (tmp_path / "token").write_text("private")
    hidden = functools.partial(
        site.make,
        jwks_url=f"https://127.0.0.1:{free_port()}/keys",
        jwks_token_file=tmp_path / "token",
    )
    assert fetch_keys(hidden(proxy=f"http://ann:p%40ss@{site.proxy.address}")) == KEYS
    assert site.proxy.asked[0]["Proxy-Authorization"] == f"Basic {b64encode(b'ann:p@ss').decode()}"
    assert "private" not in str(site.proxy.asked[0])
    monkeypatch.setenv("HTTPS_PROXY", site.proxy.address)
    assert fetch_keys(hidden()) == KEYS
    with pytest.raises(Unavailable, match="unreachable"):
        fetch_keys(hidden(proxy="off"))
    monkeypatch.setenv("NO_PROXY", "other.invalid,127.0.0.1")
    with pytest.raises(Unavailable, match="unreachable"):
        fetch_keys(hidden())
    assert len(site.proxy.asked) == 2


def test_a_proxy_that_is_meant_for_the_bucket_locks_nobody_out(site, monkeypatch):
    site.proxy.status, url = 403, f"http://ann:secret@{site.proxy.address}"
    for proxy in (url, f"socks5://{site.proxy.address}"):
        monkeypatch.setenv("HTTPS_PROXY", proxy)
        assert fetch_keys(site.make()) == KEYS
    assert len(site.proxy.asked) == 1
    with pytest.raises(Unavailable, match=f"^(?!.*secret).*the proxy {site.proxy.address}.*403"):
        fetch_keys(site.make(proxy=url))


# --- the keys ---


def test_only_strong_public_signing_keys_are_used():
    good = jwk.ECKey.generate_key("P-256").as_dict(private=False)
    weak = {"kty": "RSA", "e": "AQAB", "n": encoded(b"\xff" * 128) + "=" * 200}
    others = [{"kty": "oct", "k": "c2VjcmV0"}, weak, {}, {"kty": "EC"}, good | {"x": 7}]
    keys, dropped = jose.signing_keys([*others, good | {"use": "enc"}, good])
    assert (len(keys), len(dropped)) == (1, len(others))


@on_virtual_time
async def test_a_padded_key_works_and_a_dropped_one_is_logged_once(caplog):
    issuer = Issuer(VirtualRuntime())
    issuer.keys = [jwk.RSAKey.generate_key(2048, auto_kid=True)]
    (key,) = await issuer.fetch()
    published = [key | {"n": key["n"] + "=="}, {"kty": "oct", "kid": "symmetric"}]
    issuer.fetch = lambda: asyncio.sleep(0, published)
    async with issuer.authorizer() as authorizer:
        assert await authorizer.oauth(issuer.token(header={"alg": "RS256"}))
        await asyncio.sleep(HOUR_S)
    assert caplog.text.count("'symmetric'") == 1


@on_virtual_time
async def test_a_key_that_is_replaced_under_its_id_works_at_once():
    issuer = Issuer(VirtualRuntime())
    async with issuer.authorizer() as authorizer:
        old = issuer.token()
        principal = await authorizer.oauth(old)
        issuer.keys = [jwk.ECKey.generate_key("P-256", {"kid": issuer.keys[0].kid})]
        assert await authorizer.oauth(issuer.token())
        assert not authorizer.is_current(principal)
        assert "signature is wrong" in await refusal(authorizer, old)


def a_store():
    runtime, memory = VirtualRuntime(), MemoryRecords()
    records = StreamRecords(MemoryMetadata(runtime, memory), runtime)
    return Issuer(runtime), IssuerRecords(records, runtime), memory


@on_virtual_time
async def test_keys_survive_a_restart_for_the_rest_of_their_hour():
    issuer, records, _ = a_store()
    token = issuer.token(3 * HOUR_S)
    async with issuer.authorizer(records=records):
        await asyncio.sleep(1)
    issuer.is_down = True
    await asyncio.sleep(HOUR_S - 60)
    async with issuer.authorizer(records=records) as authorizer:
        assert await authorizer.oauth(token)
        await asyncio.sleep(60)
        await refusal(authorizer, token, ErrorCode.UNAVAILABLE)
    async with issuer.authorizer(records=records) as authorizer:
        await refusal(authorizer, token, ErrorCode.UNAVAILABLE)


@on_virtual_time
async def test_a_restart_brings_back_no_withdrawn_key_and_none_from_another_source():
    issuer, records, _ = a_store()
    old = issuer.token()
    async with issuer.authorizer(records=records) as authorizer:
        await authorizer.oauth(old)
        issuer.keys.clear()
        issuer.rotate()
        await authorizer.oauth(new := issuer.token())
        await asyncio.sleep(1)
    issuer.is_down = True
    async with issuer.authorizer(records=records) as authorizer:
        assert await authorizer.oauth(new)
        await refusal(authorizer, old, ErrorCode.UNAVAILABLE)
    for settings in (PODS, replace(SETTINGS, jwks_url="https://other.invalid")):
        async with issuer.authorizer(settings=settings, records=records) as authorizer:
            await refusal(authorizer, issuer.token(iss=settings.name), ErrorCode.UNAVAILABLE)


@on_virtual_time
async def test_the_stored_keys_stay_fresh_with_few_writes_whatever_clients_send():
    issuer, records, memory = a_store()
    async with issuer.authorizer(records=records) as first, issuer.authorizer(records=records):
        for _ in range(50):
            await refusal(first, issuer.token(header={"kid": "unknown"}))
        assert memory.writes == 1
        await asyncio.sleep(2 * HOUR_S)
    assert memory.writes <= 2 + 2 * KEYS_MAX_AGE_MS / REFRESH_MS
    issuer.is_down = True
    await asyncio.sleep(HOUR_S - 2.1 * REFRESH_MS / 1000)
    async with issuer.authorizer(records=records) as authorizer:
        assert await authorizer.oauth(issuer.token())


def test_older_keys_and_a_wrong_clock_never_win():
    now_us = 10**15
    ours = KeptKeys(issuer="a", keys=(), fetched_us=now_us - 10**6)
    newer, future = (KeptKeys(issuer="a", keys=({},), fetched_us=now_us + n) for n in (0, 10**9))
    assert keys_to_keep(newer, ours, now_us) is newer
    assert keys_to_keep(future, ours, now_us) is ours
    assert future.age_ms(now_us) > KEYS_MAX_AGE_MS
