"""Which OAuth tokens are accepted, and how the issuer's keys are fetched and followed."""

from __future__ import annotations

import asyncio
import functools
import json
import ssl
import threading
from contextlib import contextmanager
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from joserfc import jwk
from tests.unit.streaming.oauth_kit import RULES, SETTINGS, Issuer, encoded, forgeries

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.rpc.keyring import Keyring
from woodpecker.streaming.auth import jose
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.auth.issuer import DISCOVERY, configured, fetch_keys
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, User, Who
from woodpecker.streaming.core.access.tokens import (
    FETCH_GAP_MS,
    KEYS_MAX_AGE_MS,
    REFRESH_MS,
    Verdict,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.testing import virtual
from woodpecker.testing.servers.certificates import make_certificates


def in_virtual_time(test):
    """Run ``test(issuer, authorizer)``."""

    async def main():
        issuer = Issuer(virtual.VirtualRuntime())
        async with issuer.authorizer() as authorizer:
            await test(issuer, authorizer)

    def run():
        virtual.run(main())

    run.__doc__ = test.__doc__
    return run


async def refusal(authorizer, token, kind=ErrorCode.DENIED):
    with pytest.raises(Refused) as caught:
        await authorizer.oauth(token)
    assert caught.value.refusal.kind is kind
    assert len(token) < 20 or token[-20:] not in str(caught.value)
    return str(caught.value)


@in_virtual_time
async def test_tokens_as_issuers_make_them_are_accepted(issuer, authorizer):
    soon = issuer.runtime.now_us() // 1_000_000 + 20
    for token in (
        issuer.token(),
        issuer.token(aud=["account", "kafka"]),
        issuer.token(nbf=soon, iat=soon),
        issuer.token(exp=10**400),
        issuer.token(header={"kid": None}),
        issuer.token(header={"nonce": "x" * 2000, "typ": "at+jwt"}),
    ):
        assert (await authorizer.oauth(token)).who == Who(user="ann")
    assert issuer.fetches == 1


@in_virtual_time
async def test_forged_and_malformed_tokens_are_refused(issuer, authorizer):
    token = issuer.token()
    await authorizer.oauth(token)
    head, body, signature = token.split(".")
    odd = [[], "alg", 7, {}, {"alg": []}, {"alg": "ES256", "kid": 7}, {"alg": "ES256", "crit": 1}]
    for text in (
        *forgeries(token, (await issuer.fetch())[0]).values(),
        *(f"{encoded(one)}.{body}.{signature}" for one in odd),
        *(f"{head}.{encoded(one)}.{signature}" for one in (*odd, b"\xff", b"[" * 9000)),
        *("", "..", "opaque", "a.b.c.d.e", "\udc80.é.\0", token + "x" * 20_000),
    ):
        assert "the token is refused" in await refusal(authorizer, text)
    assert set(authorizer.verifier.verdicts) == {Verdict.ACCEPTED, Verdict.INVALID}


@in_virtual_time
async def test_wrong_claims_are_refused_with_their_reason(issuer, authorizer):
    later = issuer.runtime.now_us() // 1_000_000 + 60
    for reason, changes in (
        ("has expired", {"lifetime_s": 0}),
        ("no valid expiry", {"exp": None}),
        ("no valid expiry", {"exp": float("nan")}),
        ("no valid expiry", {"exp": "never"}),
        ("not valid yet", {"nbf": later}),
        ("audience", {"aud": "woodpecker2"}),
        ("audience", {"aud": ["wood", "pecker"]}),
        ("audience", {"aud": []}),
        ("audience", {"aud": None}),
        ("not from the issuer", {"iss": SETTINGS.name + "/"}),
        ("not from the issuer", {"iss": [SETTINGS.name]}),
        ("not from the issuer", {"iss": None}),
        ("no claim sub", {"sub": None}),
        ("no claim sub", {"sub": ""}),
        ("no user 'eve'", {"sub": "eve"}),
    ):
        assert reason in await refusal(authorizer, issuer.token(**changes))


@in_virtual_time
async def test_a_token_never_stands_for_a_member_or_a_stranger(issuer, authorizer):
    names = ("_cluster", "_cluster:ann")
    authorizer.follow(Rules(users={name: User(name=name) for name in names}))
    for name in names:
        assert "reserved" in await refusal(authorizer, issuer.token(sub=name))
    authorizer.follow(Rules())
    assert not authorizer.is_open
    assert "no user 'ann'" in await refusal(authorizer, issuer.token())
    with pytest.raises(Refused):
        authorizer.admit("", "")


@in_virtual_time
async def test_another_claim_can_name_the_user(issuer, usual):
    async with issuer.authorizer(settings=replace(SETTINGS, user_claim="azp")) as authorizer:
        assert (await authorizer.oauth(issuer.token(sub="4711", azp="ann"))).who.user == "ann"
        assert "no claim azp" in await refusal(authorizer, issuer.token(azp=["ann"]))


@in_virtual_time
async def test_a_token_needs_tls_or_loopback_and_an_issuer(issuer, authorizer):
    def show(to, **how):
        return to.authenticate(f"Bearer {issuer.token()}", "/", names=(), **how)

    assert (await show(authorizer, is_private=True, host="192.0.2.1")).token
    assert (await show(authorizer, is_private=False, host="::ffff:127.0.0.1")).token
    with pytest.raises(Refused, match="only over TLS"):
        await show(authorizer, is_private=False, host="192.0.2.1")
    with pytest.raises(Refused, match="--oauth-issuer"):
        await show(Authorizer(Keyring(), issuer.runtime, RULES), is_private=True, host="")


@in_virtual_time
async def test_a_login_ends_with_its_token_or_its_user(issuer, authorizer):
    token = issuer.token(60)
    short, long = await authorizer.oauth(token), await authorizer.oauth(issuer.token())
    await asyncio.sleep(61)
    assert (authorizer.is_current(short), authorizer.is_current(long)) == (False, True)
    assert "expired" in await refusal(authorizer, token)
    authorizer.follow(users.without_user(RULES, "ann"))
    assert not authorizer.is_current(long)


@in_virtual_time
async def test_a_new_key_works_even_in_a_flood_of_unknown_ones(issuer, authorizer):
    async def flood():
        for number in range(40):
            token = issuer.token(header={"kid": str(number)})
            tasks.create_task(refusal(authorizer, token))
            await asyncio.sleep(0.25)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(flood())
        await asyncio.sleep(4.1)
        issuer.rotate()
        assert (await authorizer.oauth(issuer.token())).who.user == "ann"
    assert issuer.fetches <= 10_000 / FETCH_GAP_MS + 2


@in_virtual_time
async def test_a_withdrawn_key_ends_its_sessions(issuer, authorizer):
    token, told = issuer.token(3000), []
    principal = await authorizer.oauth(token)
    authorizer.watch(lambda: told.append(authorizer.is_current(principal)))
    issuer.rotate()
    del issuer.keys[0]
    await asyncio.sleep((REFRESH_MS + FETCH_GAP_MS) / 1000 + 1)
    assert told == [False]
    assert "no key that" in await refusal(authorizer, token)


@in_virtual_time
async def test_an_unreachable_issuer_lets_no_unverified_token_in(issuer, authorizer):
    known = issuer.token(10_000)
    await authorizer.oauth(known)
    issuer.is_down = True
    await asyncio.sleep(KEYS_MAX_AGE_MS / 1000 - 60)
    assert await authorizer.oauth(issuer.token())
    issuer.rotate()
    assert "connection refused" in await refusal(authorizer, issuer.token(), ErrorCode.UNAVAILABLE)
    await asyncio.sleep(60)
    assert "try again" in await refusal(authorizer, known, ErrorCode.UNAVAILABLE)
    issuer.is_down = False
    assert await authorizer.oauth(known)
    assert await authorizer.oauth(issuer.token())


@in_virtual_time
async def test_an_issuer_that_never_responds_holds_no_login_up(issuer, usual):
    issuer.fetch = asyncio.Event().wait
    async with issuer.authorizer() as authorizer:
        assert "not respond" in await refusal(authorizer, issuer.token(), ErrorCode.UNAVAILABLE)


@in_virtual_time
async def test_the_audit_log_has_one_login_for_many_calls(issuer, authorizer):
    events = []
    authorizer.on_event = events.append
    for host in ("127.0.0.1", "127.0.0.1", "127.0.0.2"):
        await authorizer.oauth(issuer.token(), host)
    assert [(one.who, one.what, one.host) for one in events] == [
        ("user ann", "log in with a token", host) for host in ("127.0.0.1", "127.0.0.2")
    ]


def test_only_strong_public_signing_keys_are_used():
    good = jwk.ECKey.generate_key("P-256").as_dict(private=False)
    weak = {"kty": "RSA", "e": "AQAB", "n": encoded(b"\xff" * 128)}
    others = [{"kty": "oct", "k": "c2VjcmV0"}, weak, good | {"use": "enc"}, {}, {"kty": "EC"}]
    assert len(jose.signing_keys([*others, good])) == 1


# --- the settings, and the requests to the issuer ---


def settings_with(**given):
    return configured({f"oauth_{name}": value for name, value in given.items()}.get)


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"audience": "a"}, "needs oauth_issuer"),
        ({"user_claim": "azp"}, "needs oauth_issuer"),
        ({"issuer": "https://a.invalid", "audience": " ,"}, "needs oauth_audience"),
        ({"issuer": "http://a.invalid", "audience": "a"}, "https://"),
        ({"issuer": "http://127.0.0.1@a.invalid", "audience": "a"}, "https://"),
        ({"issuer": "https://a.invalid:x", "audience": "a"}, "https://"),
        ({"issuer": "a", "audience": "a", "jwks_url": "file:///keys"}, "oauth_jwks_url"),
        ({"issuer": "http://[::1]:1", "audience": "a", "ca": __file__}, "needs https://"),
        ({"issuer": "https://a.invalid", "audience": "a", "ca": __file__}, "oauth_ca"),
    ],
)
def test_unsafe_settings_are_refused(given, reason):
    with pytest.raises(InvalidRequest, match=reason):
        settings_with(**given)


class Pages(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.server.pages.get(self.path)
        self.send_response(302 if body is None else 200)
        self.send_header("Location", "/keys")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


@contextmanager
def serving_over_tls(files):
    with HTTPServer(("127.0.0.1", 0), Pages) as server:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(files.server_certificate_file, files.server_key_file)
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.pages = {"/keys": {"keys": [{"kty": "EC"}]}, "/other": []}
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"https://127.0.0.1:{server.server_port}", server.pages
        finally:
            server.shutdown()
            thread.join()


def test_keys_come_only_from_a_trusted_issuer(tmp_path):
    files = make_certificates(tmp_path)
    with serving_over_tls(files) as (url, pages):
        make = functools.partial(settings_with, issuer=url, audience="a", ca=files.ca_file)
        pages[DISCOVERY] = {"issuer": url, "jwks_uri": f"{url}/keys"}
        pages["/moved" + DISCOVERY] = pages[DISCOVERY]
        plain = url.replace("https", "http")
        pages["/plain" + DISCOVERY] = {"issuer": f"{url}/plain", "jwks_uri": f"{plain}/keys"}
        assert fetch_keys(make()) == [{"kty": "EC"}]
        assert fetch_keys(make(issuer="any name", jwks_url=f"{url}/keys")) == [{"kty": "EC"}]
        for reason, changes in {
            "not trusted": {"ca": None},
            "names the issuer": {"issuer": f"{url}/moved"},
            "no https:// URL": {"issuer": f"{url}/plain"},
            "status 302": {"jwks_url": f"{url}/redirected"},
            "with a key set": {"jwks_url": f"{url}/other"},
        }.items():
            with pytest.raises(WoodpeckerError, match=reason):
                fetch_keys(make(**changes))
