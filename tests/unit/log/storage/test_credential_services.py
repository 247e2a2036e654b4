"""A failure of the service that issues a role's credentials is told apart from the bucket's own.

The real SDK talks to mocks on loopback. Every address at which it could look for credentials is
set to one of them, so that it never falls back to the machine's metadata service.
"""

import json
import os
import ssl
import threading
from contextlib import aclosing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.kit.servers.certificates import make_certificates
from tests.unit.log.storage.answers_kit import Answer, refusal, serving

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import AlreadyExists, InvalidRequest, NotFound, OutcomeUnknown, Unavailable
from woodpecker.log.storage import cloud_config, cloud_container, cloud_errors, cloud_policy
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.url import parse_store_url

FOUND = Answer(body=b"1", headers={"etag": '"1"', "last-modified": "Tue, 01 Dec 2026 00:00:00 GMT"})
# Credentials that have expired are fetched again for each request.
PAST = "2001-01-01T00:00:00Z"
KEYS = {"AccessKeyId": "role", "SecretAccessKey": "s", "Token": "t", "Expiration": PAST}
ASSUMED = (
    "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>"
    "<AccessKeyId>role</AccessKeyId><SecretAccessKey>s</SecretAccessKey>"
    f"<SessionToken>t</SessionToken><Expiration>{PAST}</Expiration>"
    "</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
)
ISSUED = {
    "web identity": ASSUMED,
    "s3": json.dumps(KEYS),
    "az": json.dumps({"access_token": "t", "expires_on": "1"}),
    "gs": json.dumps({"access_token": "t", "expires_in": 0}),
}


@pytest.fixture
def cloud(tmp_path, monkeypatch):
    """Return a function that serves a bucket and an issuer of credentials."""
    for name in list(os.environ):
        is_of_sdk = name.startswith(("AWS_", "AZURE_", "GOOGLE_", "IDENTITY_", "MSI_", "GCE_"))
        if is_of_sdk or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(cloud_policy, "FIRST_PAUSE_MS", 1.0)
    monkeypatch.setattr(cloud_policy, "TRIES", 2)

    @contextmanager
    def serve(kind, bucket="logs", **options):
        tls = None
        if kind == "web identity":
            # The SDK sends a role's token only over TLS.
            files = make_certificates(tmp_path)
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(files.server_certificate_file, files.server_key_file)
            (tmp_path / "token").write_text("t")
            monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
            monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::1:role/r")
            options["ca_file"] = str(files.ca_file)
        issued = Answer(body=ISSUED[kind].encode())

        def issue(request):
            # EC2 is first asked for a session token and for the name of the role.
            is_preamble = request.path.endswith(("/api/token", "/security-credentials/"))
            return Answer(body=b"name") if is_preamble else issued

        with serving(issue, tls) as issuer, serving(lambda _: FOUND) as service:
            monkeypatch.setenv("AWS_METADATA_ENDPOINT", issuer.endpoint)
            monkeypatch.setenv("AWS_ENDPOINT_URL_STS", issuer.endpoint)
            identity = f"{issuer.endpoint}/metadata/identity/oauth2/token"
            monkeypatch.setenv("AZURE_MSI_ENDPOINT", identity)
            for name in ("GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"):
                monkeypatch.setenv(name, issuer.endpoint.partition("//")[2])
            scheme = "s3" if kind == "web identity" else kind
            if scheme == "az":
                options["account"] = "account"
            settings = parse_store_url(
                f"{scheme}://{bucket}/p", endpoint=service.endpoint, **options
            )
            store = CloudObjectStore(settings, SystemRuntime())
            yield SimpleNamespace(store=store, issuer=issuer, service=service, issue=issue)

    return serve


def closing(store):
    return aclosing(SimpleNamespace(aclose=store.close))


@pytest.mark.deep
@pytest.mark.parametrize(
    ("kind", "bucket", "failure"),
    [
        ("web identity", "logs", refusal(400, "InvalidIdentityToken")),
        ("web identity", "logs", refusal(400, "IDPCommunicationError")),
        ("web identity", "logs", refusal(403, "AccessDenied")),
        ("s3", "latest", Answer(status=404)),
        ("s3", "logs", Answer(status=409)),
        ("az", "data", Answer(status=404)),
        ("az", "metadata", Answer(status=404)),
        ("az", "logs", Answer(status=200, body=b"cut o")),
        ("gs", "default", Answer(status=404)),
    ],
    ids=lambda value: value if isinstance(value, str) else str(value.status),
)
async def test_a_failed_renewal_is_retried(cloud, kind, bucket, failure):
    with cloud(kind, bucket) as one:
        async with closing(one.store):
            await one.store.get("k")
            one.issuer.answer = lambda _: failure
            asked = len(one.issuer.requests)
            with pytest.raises(Unavailable, match="gives no credentials now"):
                await one.store.get("k")
            assert len(one.issuer.requests) - asked >= cloud_policy.TRIES
            with pytest.raises(Unavailable, match="gives no credentials now"):
                await one.store.create("new", b"1")
            one.issuer.answer = one.issue
            await one.store.get("k")
    assert len(one.service.requests) == 2


@pytest.mark.parametrize(
    ("code", "kind"), [("Throttling", Unavailable), ("AccessDenied", InvalidRequest)]
)
async def test_the_first_refusal_of_a_role_gives_its_reason(cloud, code, kind):
    with cloud("web identity") as one:
        one.issuer.answer = lambda _: refusal(400, code)
        async with closing(one.store):
            with pytest.raises(kind, match=f"token service.*{code}"):
                await one.store.get("k")


@pytest.mark.deep
@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("s3", {}),
        ("s3", {"cname": True}),
        ("s3", {"cname": True, "access_key_id": "a", "secret_access_key": "b"}),
        ("web identity", {"cname": True}),
        ("az", {}),
        ("az", {"sas_token": "sig=s"}),
        ("gs", {}),
    ],
    ids=str,
)
async def test_the_answers_of_the_bucket_keep_their_meaning(cloud, kind, options):
    with cloud(kind, "acme-streams", **options) as one:
        async with closing(one.store):
            await one.store.get("k")
            one.service.answer = lambda _: Answer(status=404)
            with pytest.raises(NotFound):
                await one.store.get("k")
            one.service.answer = lambda _: Answer(status=412)
            with pytest.raises(AlreadyExists):
                await one.store.create("k", b"1")


@pytest.mark.parametrize(
    ("url", "asked"),
    [
        ("s3://logs", "https://s3.eu-west-1.amazonaws.com/logs/k"),
        ("s3://logs--x-s3", "https://logs--x-s3.s3express-a.eu-west-1.amazonaws.com/k"),
        ("s3://logs?endpoint=https://S3.example:443/base/", "https://s3.example/base/logs/k"),
        ("s3://logs?endpoint=https://s3.example&virtual_host=true", "https://logs.s3.example/k"),
        (
            "s3://logs?endpoint=https://logs.s3.example&virtual_host=true",
            "https://logs.s3.example/k",
        ),
    ],
)
def test_every_form_of_a_buckets_address_is_recognised(url, asked):
    text = (
        f"Error performing GET {asked} in 1ms - Server returned non-2xx status code: 404 Not Found"
    )
    login = cloud_errors.Login(is_let_in=True, has_keys=False)
    found = cloud_errors.map_read(FileNotFoundError(text), "k", parse_store_url(url), login)
    assert isinstance(found, NotFound)


def test_a_google_file_of_an_unsupported_type_is_refused_with_advice(cloud, tmp_path, monkeypatch):
    (tmp_path / "google.json").write_text('{"type": "external_account"}')
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(tmp_path / "google.json"))
    with pytest.raises(InvalidRequest, match=r"external_account.*key file"), cloud("gs"):
        pass


@pytest.fixture
def container(cloud, monkeypatch):
    """Serve a container's keys. ``cloud`` is needed first, because it clears the environment."""
    keys = Answer(body=json.dumps(KEYS | {"AccessKeyId": "container"}).encode())
    with serving(lambda _: keys) as service:
        monkeypatch.setenv(cloud_container.ADDRESS, f"{service.endpoint}/keys")
        yield service


@pytest.mark.parametrize("token", ["Basic secret", ""])
async def test_a_containers_role_needs_no_token_file(cloud, container, monkeypatch, token):
    monkeypatch.setenv(cloud_container.TOKEN, token)
    with cloud("s3") as one:
        async with closing(one.store):
            await one.store.get("k")
            await one.store.get("k")
            assert [ask.headers["authorization"] for ask in container.requests] == [token] * 2
            container.answer = lambda _: Answer(status=404)
            with pytest.raises(Unavailable, match="gives no credentials now"):
                await one.store.get("k")
    assert not one.issuer.requests
    assert all("=container/" in ask.headers["authorization"] for ask in one.service.requests)


async def test_a_token_file_overrides_the_variable(cloud, container, monkeypatch, tmp_path):
    (tmp_path / "file").write_text("of the file")
    monkeypatch.setenv(f"{cloud_container.TOKEN}_FILE", str(tmp_path / "file"))
    monkeypatch.setenv(cloud_container.TOKEN, "of the variable")
    with cloud("s3") as one:
        async with closing(one.store):
            await one.store.get("k")
    assert container.requests[0].headers["authorization"] == "of the file"


@pytest.mark.parametrize(
    ("kind", "options"),
    [("web identity", {}), ("s3", {"access_key_id": "a", "secret_access_key": "b"})],
)
async def test_other_credentials_override_a_containers_role(cloud, container, kind, options):
    with cloud(kind, **options) as one:
        async with closing(one.store):
            await one.store.get("k")
    assert not container.requests


@pytest.mark.parametrize(
    ("name", "value"),
    [
        (cloud_container.ADDRESS, "127.0.0.1:9/keys"),
        (cloud_container.ADDRESS, "http://127.0.0.1:port/keys"),
        (cloud_container.ADDRESS, "http://127.0.0.1:9/two words"),
        (cloud_container.TOKEN, "two\nlines"),
        (cloud_container.TOKEN, "sécret"),
    ],
)
def test_an_unusable_variable_of_a_container_is_refused(cloud, container, monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    with pytest.raises(InvalidRequest, match=name) as refused, cloud("s3"):
        pass
    assert not container.requests
    assert value not in str(refused.value)


async def test_a_containers_keys_cross_no_network_unencrypted(cloud, container, monkeypatch):
    # The mock counts as another host.
    monkeypatch.setattr(
        cloud_config, "is_loopback", lambda url: container.endpoint + "/" not in url
    )
    with pytest.raises(InvalidRequest, match="over the network unencrypted"), cloud("s3"):
        pass
    assert not container.requests
    with cloud("s3", allow_http=True) as one:
        async with closing(one.store):
            await one.store.get("k")
    assert container.requests


def test_without_files_in_memory_the_token_is_in_a_private_file(monkeypatch, tmp_path):
    def refuse():
        raise OSError

    at_exit = []
    monkeypatch.setattr(cloud_container, "memory_file", refuse)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr("atexit.register", lambda *call: at_exit.append(call))
    file = Path(cloud_container._file_with.__wrapped__("secret", os.getpid()))
    assert (file.read_text(), file.stat().st_mode & 0o077) == ("secret", 0)
    ((remove, *arguments),) = at_exit
    remove(*arguments)
    assert not file.exists()


@contextmanager
def silent(server):
    released = threading.Event()
    server.answer = lambda _: released.wait(30) and Answer(status=500)
    try:
        yield
    finally:
        released.set()


@pytest.mark.parametrize(
    ("kind", "advice"),
    [
        ("s3", "machine's role.*hop limit"),
        ("az", "machine's identity"),
        ("gs", "machine's identity"),
    ],
)
async def test_a_silent_metadata_service_is_named(cloud, kind, advice):
    with cloud(kind, first_timeout_ms=10) as one, silent(one.issuer):
        async with closing(one.store):
            with pytest.raises(Unavailable, match=f"timed out.*{advice}"):
                await one.store.get("k")
            with pytest.raises(OutcomeUnknown, match=f"timed out.*{advice}"):
                await one.store.create("k", b"1")
    assert not one.service.requests


async def test_a_silent_bucket_is_not_blamed_on_the_role_if_there_are_keys(cloud):
    keys = {"access_key_id": "a", "secret_access_key": "b"}
    with cloud("s3", first_timeout_ms=10, **keys) as one, silent(one.service):
        async with closing(one.store):
            with pytest.raises(Unavailable, match="timed out") as raised:
                await one.store.get("k")
    assert "role" not in str(raised.value)
