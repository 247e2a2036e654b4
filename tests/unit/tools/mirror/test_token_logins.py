"""Logins with OAUTHBEARER and with MSK's IAM, at a broker that knows little besides SASL."""

import asyncio
import hashlib
import hmac
import logging
import os
from base64 import urlsafe_b64decode
from contextlib import asynccontextmanager, closing, suppress
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import pytest
from tests.docs import pages
from tests.kit.servers.certificates import make_certificates
from tests.unit.tools.mirror.token_kit import (
    JAVA,
    JAVA_4_1,
    LIBRDKAFKA,
    OAUTH,
    SECRET,
    a_token_endpoint,
)

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.admin.routing import Router
from woodpecker.kafka.wire import groups_api, session_api
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import SIZE
from woodpecker.kafka.wire.tables import encode, reader
from woodpecker.tools.mirror.client_config import load_client_config
from woodpecker.tools.mirror.msk import MskSigner, region_of

PROTOCOL = "security.protocol=SASL_PLAINTEXT\n"
QUESTION = groups_api.ListGroupsRequest()


class Clock(SystemRuntime):
    """Can be put forward, as far as the lifetime of tokens is concerned."""

    ahead_s = 0

    def monotonic_ms(self):
        return super().monotonic_ms() + self.ahead_s * 1000


class Broker:
    """Accepts the tokens that ``is_valid`` accepts, and answers once ``is_open`` is set."""

    session_ms = 0

    def __init__(self):
        self.logins, self.is_valid = [], lambda _: True
        self.is_open, self.was_asked = asyncio.Event(), asyncio.Event()
        self.is_open.set()

    async def serve(self, incoming, outgoing):
        with closing(outgoing), suppress(EOFError, ConnectionError):
            while True:
                data = await incoming.readexactly(SIZE.unpack(await incoming.readexactly(4))[0])
                api, version = APIS[int.from_bytes(data[:2])], int.from_bytes(data[2:4])
                start = 10 + int.from_bytes(data[8:10])
                response = await self.answer(reader(api.request, version)(memoryview(data), start))
                body = data[4:8] + b"".join(encode(response, version))
                outgoing.write(SIZE.pack(len(body)) + body)

    async def answer(self, request):
        if isinstance(request, session_api.ApiVersionsRequest):
            keys = [session_api.ApiRange(api_key=one, min_version=0, max_version=1) for one in APIS]
            return session_api.ApiVersionsResponse(api_keys=keys)
        if isinstance(request, session_api.SaslHandshakeRequest):
            assert request.mechanism == "OAUTHBEARER"
            return session_api.SaslHandshakeResponse()
        if isinstance(request, session_api.SaslAuthenticateRequest):
            return self.log_in(bytes(request.auth_bytes).decode())
        self.was_asked.set()
        await self.is_open.wait()
        return groups_api.ListGroupsResponse(groups=[])

    def log_in(self, text):
        if text == "\x01":
            reason = f"{self.logins[-1]['auth']} is invalid"
            return session_api.SaslAuthenticateResponse(error_code=58, error_message=reason)
        assert text.startswith("n,,\x01") and text.endswith("\x01\x01")
        self.logins.append(dict(one.split("=", 1) for one in text[4:-2].split("\x01")))
        if not self.is_valid(self.logins[-1]["auth"].removeprefix("Bearer ")):
            return session_api.SaslAuthenticateResponse(auth_bytes=b'{"status":"invalid_token"}')
        return session_api.SaslAuthenticateResponse(session_lifetime_ms=self.session_ms)


@pytest.fixture
def load(tmp_path):
    def load(text):
        (tmp_path / "file").write_text(text)
        return load_client_config(tmp_path / "file")

    return load


@pytest.fixture
def endpoint():
    with a_token_endpoint() as server:
        yield server


@asynccontextmanager
async def connected(config):
    broker = Broker()
    async with await asyncio.start_server(broker.serve, "127.0.0.1", 0) as server:
        address, runtime = server.sockets[0].getsockname(), SystemRuntime()
        async with Router(
            [address], lambda stack, one: config.connect(stack, one, runtime)
        ) as router:
            yield broker, router


@pytest.mark.parametrize("spelling", [JAVA, JAVA_4_1, LIBRDKAFKA], ids=["java", "4.1", "c"])
async def test_each_spelling_sends_a_token_with_its_extensions(load, endpoint, spelling):
    async with connected(load(PROTOCOL + endpoint.setting + spelling)) as (broker, router):
        await router.ask_any(QUESTION)
    assert broker.logins == [{"auth": f"Bearer {endpoint.issued[0]}", "logicalCluster": "lkc-1"}]
    assert b'"scope": "kafka"' in urlsafe_b64decode(endpoint.issued[0].split(".")[1] + "==")


async def test_a_token_is_shared_and_renewed_and_outlasts_an_outage(load, endpoint):
    login, clock = load(PROTOCOL + endpoint.setting + JAVA).login, Clock()
    first, second = await asyncio.gather(login.token("a", clock), login.token("b", clock))
    assert [first] == [second] == endpoint.issued
    clock.ahead_s, endpoint.answer = 3000, (503, "")
    assert await login.token("a", clock) == first
    clock.ahead_s = 3600
    with pytest.raises(Unavailable, match="status 503"):
        await login.token("a", clock)
    endpoint.answer = 200, '{"access_token": "opaque", "expires_in": "1000"}'
    assert await login.token("a", clock) == "opaque"
    clock.ahead_s, endpoint.answer = 4400, None
    assert await login.token("a", clock) == endpoint.issued[1]


async def test_a_connection_is_replaced_only_after_it_has_answered(load, endpoint):
    async with connected(load(PROTOCOL + endpoint.setting + JAVA)) as (broker, router):
        broker.session_ms = 1
        broker.is_open.clear()
        first = asyncio.ensure_future(router.ask_any(QUESTION))
        await broker.was_asked.wait()
        await asyncio.sleep(0.01)
        second = asyncio.ensure_future(router.ask_any(QUESTION))
        await asyncio.sleep(0.01)
        broker.is_open.set()
        await asyncio.gather(first, second)
    assert (len(broker.logins), len(endpoint.issued)) == (2, 1)


async def test_a_refused_token_is_final_only_if_none_was_ever_accepted(load, endpoint):
    async with connected(load(PROTOCOL + endpoint.setting + JAVA)) as (broker, router):
        broker.session_ms = 1
        for kind in (InvalidRequest, Unavailable):
            broker.is_valid = lambda _: False
            with pytest.raises(kind, match=r"Bearer \(the token\) is invalid"):
                await router.ask_any(QUESTION)
            broker.is_valid = lambda _: True
            await router.ask_any(QUESTION)
            await asyncio.sleep(0.01)
    assert len(endpoint.issued) == 3


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ((401, f'{{"error": "invalid_client", "why": "{SECRET}"}}'), r"401 \(invalid_client\)"),
        ((302, ""), "status 302"),
        ((200, f"<html>{SECRET}"), "did not respond with a token"),
        ((200, f'{{"access_token": "{SECRET}\\u0001"}}'), "not a bearer token"),
    ],
)
async def test_an_endpoints_refusal_never_shows_the_secret(load, endpoint, answer, reason):
    endpoint.answer, config = answer, load(PROTOCOL + endpoint.setting + JAVA)
    with pytest.raises(InvalidRequest, match=reason) as caught:
        await config.login.token("a", Clock())
    assert SECRET not in f"{caught.value} {config!r} {config.login.issuer!r}"


async def test_the_endpoints_certificate_is_checked(load, tmp_path):
    files = make_certificates(tmp_path)
    in_jaas = f' ssl.truststore.type=PEM ssl.truststore.location="{files.ca_file.as_posix()}";'
    with a_token_endpoint(files) as server:
        with pytest.raises(InvalidRequest, match=r"https\.ca\.location"):
            await load(PROTOCOL + server.setting + JAVA).login.token("a", Clock())
        for text in (JAVA.replace(";", in_jaas), f"{LIBRDKAFKA}https.ca.location={files.ca_file}"):
            token = await load(PROTOCOL + server.setting + text).login.token("a", Clock())
            assert token == server.issued[-1]


async def test_a_token_in_a_file_is_read_for_each_login(load, tmp_path):
    file = tmp_path / "a token"
    setting = f"sasl.oauthbearer.token.endpoint.url={file.as_uri()}\n"
    login = load(f"{PROTOCOL}{setting}sasl.mechanism=OAUTHBEARER").login
    for text in ("first", "second"):
        file.write_text(f"{text}\n")
        assert await login.token("a", Clock()) == text


URL = "sasl.oauthbearer.token.endpoint.url=http://127.0.0.1/token\n"
IAM = "sasl.mechanism=AWS_MSK_IAM\nsasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (JAVA, "needs sasl.oauthbearer.token.endpoint.url"),
        (JAVA + URL.replace("//", f"//ann:{SECRET}@"), "without a login"),
        (URL + "sasl.mechanism=OAUTHBEARER", "clientId and clientSecret"),
        (URL + JAVA + f"sasl.oauthbearer.client.secret={SECRET}x", "differ"),
        (URL + JAVA.replace("OAuthBearerLoginCallback", "Own"), "names OwnHandler"),
        (URL + JAVA + f"sasl.oauthbearer.extensions=auth={SECRET}", "other than auth"),
        (URL + JAVA + "sasl.oauthbearer.grant.type=jwt-bearer", "use client_credentials"),
        (IAM + ' awsStsRegion="eu-west-1";', "cannot apply awsStsRegion"),
        (IAM + f' awsRoleArn="a" awsRoleSecretAccessKey="{SECRET}";', "awsRoleSecretAccessKey"),
    ],
)
def test_a_setting_that_cannot_be_applied_is_named(load, text, reason):
    with pytest.raises(InvalidRequest, match=reason) as caught:
        load(PROTOCOL + text)
    assert SECRET not in str(caught.value)


def test_the_manuals_files_are_read(load):
    _, oauth, msk = map(load, pages.blocks("docs/reference/mirror-sources.md", "properties"))
    assert (oauth.login.user, oauth.login.issuer.scope) == ("mirror", "kafka")
    assert msk.login.issuer == MskSigner()


# --- MSK, as far as it can be imitated ---

HANDLER = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler"
IAM_BY_OAUTH = f"""sasl.mechanism=OAUTHBEARER
sasl.login.callback.handler.class={HANDLER}
sasl.client.callback.handler.class={HANDLER}
sasl.jaas.config={OAUTH}.OAuthBearerLoginModule required"""
KEYS = {"FAKEKEY": "fake-secret", "FAKEPROFILEKEY": "fake-profile-secret"}


@pytest.fixture
def signer(monkeypatch, tmp_path):
    """Gives AWS's SDK fake keys, and no other place to look for any."""
    for name in [one for one in os.environ if one.startswith("AWS_")]:
        monkeypatch.delenv(name)
    file = tmp_path / "credentials"
    file.write_text(
        "[moving]\naws_access_key_id=FAKEPROFILEKEY\naws_secret_access_key=fake-profile-secret\n"
    )
    for name, value in {
        "ACCESS_KEY_ID": "FAKEKEY",
        "SECRET_ACCESS_KEY": "fake-secret",
        "SESSION_TOKEN": "fake-session",
        "REGION": "eu-west-1",
        "SHARED_CREDENTIALS_FILE": str(file),
        "CONFIG_FILE": os.devnull,
        "EC2_METADATA_DISABLED": "true",
    }.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    module = pytest.importorskip(
        "aws_msk_iam_sasl_signer.MSKAuthTokenProvider", reason="pip install '.[msk]'"
    )
    monkeypatch.setattr(module.boto3, "client", lambda *_, **__: pytest.fail("STS was wanted"))
    return module


def signed_by(token):
    """Verify a presigned URL by the rules of Signature Version 4, and return its key's id."""
    url = urlsplit(urlsafe_b64decode(token + "==").decode())
    query = dict(parse_qsl(url.query))
    signature, _ = query.pop("X-Amz-Signature"), query.pop("User-Agent")
    key_id, _, scope = query["X-Amz-Credential"].partition("/")
    assert (url.netloc, query["Action"]) == (
        "kafka.eu-west-1.amazonaws.com",
        "kafka-cluster:Connect",
    )
    assert scope.endswith("/eu-west-1/kafka-cluster/aws4_request")
    encoded = urlencode(sorted(query.items()), quote_via=quote)
    request = f"GET\n/\n{encoded}\nhost:{url.netloc}\n\nhost\n{hashlib.sha256().hexdigest()}"
    digest = hashlib.sha256(request.encode()).hexdigest()
    key = f"AWS4{KEYS[key_id]}".encode()
    for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{query['X-Amz-Date']}\n{scope}\n{digest}"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key_id if key.hex() == signature else None


@pytest.mark.integration
@pytest.mark.usefixtures("signer")
@pytest.mark.parametrize("spelling", [IAM, IAM_BY_OAUTH], ids=["iam", "oauthbearer"])
@pytest.mark.parametrize(
    ("option", "key_id"), [("", "FAKEKEY"), (' awsProfileName="moving"', "FAKEPROFILEKEY")]
)
async def test_msk_gets_a_valid_signature_and_the_log_none(load, caplog, spelling, option, key_id):
    caplog.set_level(logging.DEBUG)
    async with connected(load(f"{PROTOCOL}{spelling}{option};")) as (broker, router):
        broker.is_valid = lambda token: signed_by(token) == key_id
        await router.ask_any(QUESTION)
    assert len(broker.logins) == 1
    assert "fake-" not in caplog.text and "Signature" not in caplog.text


@pytest.mark.integration
async def test_a_role_and_an_unknown_profile_reach_the_signer(load, signer, monkeypatch):
    monkeypatch.setattr(
        signer, "generate_auth_token_from_role_arn", lambda *one: (".".join(one), 0)
    )
    login = load(f'{PROTOCOL}{IAM} awsRoleArn="role" awsRoleSessionName="move";').login
    assert await login.token("a", Clock()) == "eu-west-1.role.move"
    with pytest.raises(InvalidRequest, match=r"profile \(lost\)"):
        await load(f"{PROTOCOL}{IAM} awsProfileName=lost;").login.token("a", Clock())


def test_the_region_comes_from_the_brokers_name(monkeypatch):
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION"):
        monkeypatch.delenv(name, raising=False)
    assert region_of("b-1.shop.abc123.c2.kafka.us-east-2.amazonaws.com") == "us-east-2"
    assert region_of("boot-abc.c1.kafka-serverless.cn-north-1.amazonaws.com.cn") == "cn-north-1"
    with pytest.raises(InvalidRequest, match="AWS_REGION"):
        region_of("kafka.internal")
