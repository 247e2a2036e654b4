"""Which OAuth tokens are accepted, and how the issuer's keys are followed."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.oauth_kit import RULES, SETTINGS, Issuer, encoded, forgeries, refusal

from woodpecker.base.security.keyring import Keyring
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, User, Who
from woodpecker.streaming.core.access.tokens import (
    FETCH_GAP_MS,
    KEYS_MAX_AGE_MS,
    REFRESH_MS,
    TokenVerdict,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.testing import virtual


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
    assert set(authorizer.verifier.verdicts) == {TokenVerdict.ACCEPTED, TokenVerdict.INVALID}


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


@in_virtual_time
async def test_the_first_claim_that_a_token_has_names_the_user(issuer, usual):
    settings = replace(SETTINGS, user_claim="/profile/name, oid")
    async with issuer.authorizer(settings=settings) as authorizer:
        for claims in ({"profile": {"name": "ann"}, "oid": "4711"}, {"profile": 7, "oid": "ann"}):
            assert (await authorizer.oauth(issuer.token(**claims))).who.user == "ann"
        assert "no claim" in await refusal(authorizer, issuer.token(profile={"name": 7}, oid="ann"))


@in_virtual_time
async def test_another_claim_can_name_the_audience_as_in_cognito(issuer, usual):
    settings = replace(SETTINGS, audience_claim="client_id")
    async with issuer.authorizer(settings=settings) as authorizer:
        assert await authorizer.oauth(issuer.token(aud=None, client_id="kafka"))
        for other in (None, "kafka2", {"kafka": 1}, [["kafka"]]):
            assert "is refused" in await refusal(authorizer, issuer.token(client_id=other))


@in_virtual_time
async def test_a_user_may_begin_with_a_hyphen_as_in_entra(issuer, authorizer):
    authorizer.follow(users.with_user(RULES, "-Zq8_x"))
    assert await authorizer.oauth(issuer.token(sub="-Zq8_x"))
