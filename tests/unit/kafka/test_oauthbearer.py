"""The exchanges of OAUTHBEARER, and the end and renewal of a session (KIP-368)."""

import json

import pytest
from tests.unit.streaming.oauth_kit import Issuer

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.oauthbearer import OAUTHBEARER, write_first
from woodpecker.kafka.wire.session_api import SaslAuthenticateRequest, SaslHandshakeRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest

METADATA = MetadataRequest(topics=[])


@pytest.fixture
def issuer():
    return Issuer()


@pytest.fixture
async def authorizer(issuer):
    async with issuer.authorizer() as found:
        yield found


@pytest.fixture
def an_hour_passes(monkeypatch):
    now_us = SystemRuntime.now_us
    return lambda: monkeypatch.setattr(SystemRuntime, "now_us", lambda _: now_us(_) + 3600 * 10**6)


async def say(broker, text):
    return await broker.ask(SaslAuthenticateRequest(auth_bytes=text.encode()), 1)


async def begin(broker, text):
    assert not (await broker.ask(SaslHandshakeRequest(mechanism=OAUTHBEARER))).error_code
    return await say(broker, text)


async def test_a_login_may_have_extensions_and_name_its_own_user(broker, issuer):
    token = issuer.token(600, sub="CN=bob,O=shop")
    text = f"n,a=CN=3Dbob=2CO=3Dshop,\x01host=a\x01auth=bearer  {token}\x01traceId=a=1\x01\x01"
    answer = await begin(broker, text)
    assert (answer.error_code, bytes(answer.auth_bytes)) == (0, b"")
    assert 300_000 < answer.session_lifetime_ms <= 600_000
    assert (await broker.ask(METADATA)).brokers


@pytest.mark.parametrize(
    ("authzid", "claims", "reason"),
    [("", {"aud": "other"}, "audience"), ("a=boss", {}, "on behalf of another user")],
)
async def test_a_refusal_is_a_challenge_and_then_an_error(broker, issuer, authzid, claims, reason):
    answer = await begin(broker, f"n,{authzid},\x01auth=Bearer {issuer.token(**claims)}\x01\x01")
    assert not answer.error_code
    assert json.loads(bytes(answer.auth_bytes)) == {"status": "invalid_token"}
    answer = await say(broker, write_first(issuer.token(), {}))
    assert answer.error_code == Error.SASL_AUTHENTICATION_FAILED
    assert reason in answer.error_message
    with pytest.raises(Unavailable):
        await broker.ask(METADATA)


async def test_a_client_that_ignores_the_challenge_is_not_served(broker):
    await begin(broker, write_first("wrong", {}))
    with pytest.raises(Unavailable):
        await broker.ask(METADATA)


@pytest.mark.parametrize(
    "text",
    [
        "\x01",
        "n,,\x01\x01",
        "p=tls-unique,,\x01auth=Bearer {0}\x01\x01",
        "n,,\x01auth=Basic {0}\x01\x01",
        "n,,\x01auth=Bearer {0}\x01auth=Bearer {0}\x01\x01",
    ],
)
async def test_a_malformed_message_fails_at_once(broker, issuer, text):
    answer = await begin(broker, text.format(issuer.token()))
    assert answer.error_code == Error.SASL_AUTHENTICATION_FAILED


async def test_a_session_ends_with_its_token(broker, issuer, an_hour_passes):
    await broker.log_in_with_token(issuer.token(), {})
    an_hour_passes()
    with pytest.raises(Unavailable):
        await broker.ask(METADATA)


async def test_an_idle_client_may_log_in_again_but_not_as_another(broker, issuer, an_hour_passes):
    await broker.log_in_with_token(issuer.token(), {})
    an_hour_passes()
    await broker.log_in_with_token(issuer.token(), {})
    assert (await broker.ask(METADATA)).brokers
    with pytest.raises(InvalidRequest, match="belongs to user ann"):
        await broker.log_in_with_token(issuer.token(sub="CN=bob,O=shop"), {})
