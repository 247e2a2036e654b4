"""Credentials come and go under an open store: in files, from a service that is away for a moment."""

import json

import pytest
from tests.unit.log.storage.answers_kit import MD5, Answer, refusal, serving

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.storage import cloud_session
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.url import parse_store_url

DONE = Answer(headers={"etag": MD5})
LATER = "2099-01-01T00:00:00Z"


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Only what the test sets, also for the SDK, which reads the environment itself."""
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_PROFILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(cloud_session, "RENEW_PAUSE_MS", 0.0)
    (tmp_path / "keys").touch()
    return tmp_path


def open_store(endpoint: str, home) -> CloudObjectStore:
    settings = parse_store_url("s3://bucket/p", endpoint=endpoint, region="x")
    env = {"HOME": str(home), "AWS_SHARED_CREDENTIALS_FILE": str(home / "keys")}
    return CloudObjectStore(settings, SystemRuntime(), env=env)


def write_keys(home, name: str) -> None:
    text = f"[default]\naws_access_key_id={name}\naws_secret_access_key=s\n"
    (home / "keys").write_text(text)


def key_of(request) -> str:
    return request.headers["authorization"].partition("Credential=")[2].partition("/")[0]


@pytest.mark.parametrize("code", ["ExpiredToken", "InvalidAccessKeyId"])
async def test_keys_renewed_in_their_file_are_used_at_once(home, code) -> None:
    write_keys(home, "old")
    good = {"old"}

    def judge(request):
        return DONE if key_of(request) in good else refusal(403, code)

    with serving(judge) as service:
        store = open_store(service.endpoint, home)
        await store.create("a", b"1")
        good.clear()
        with pytest.raises(Unavailable, match=code):  # whoever renews them may come a little later
            await store.create("b", b"1")
        write_keys(home, "new")
        good.add("new")
        await store.create("c", b"1")
        await store.write_stream("d", _parts())
        await store.close()
    assert [key_of(request) for request in service.requests[-3:]] == ["old", "new", "new"]


async def test_keys_that_never_worked_are_refused_for_good(home) -> None:
    write_keys(home, "wrong")
    with serving(lambda _: refusal(403, "InvalidAccessKeyId")) as service:
        store = open_store(service.endpoint, home)
        with pytest.raises(InvalidRequest, match="credentials are refused"):
            await store.create("a", b"1")
        await store.close()


async def test_a_credentials_service_that_is_busy_for_a_moment_ends_nothing(
    home, monkeypatch
) -> None:
    busy = [True]

    def judge(request):
        if request.path.startswith("/bucket"):
            return DONE
        if busy.pop() if busy else False:
            return Answer(status=503, body=b"busy")
        keys = {"AccessKeyId": "role", "SecretAccessKey": "s", "Token": "t", "Expiration": LATER}
        return Answer(body=json.dumps(keys).encode())

    with serving(judge) as service:
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{service.endpoint}/keys")
        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/dev/null")
        store = open_store(service.endpoint, home)
        with pytest.raises(Unavailable, match=r"gives no credentials now.*503"):
            await store.create("a", b"1")
        await store.create("a", b"1")
        await store.close()
    assert key_of(service.requests[-1]) == "role"


async def test_a_definite_no_of_a_credentials_service_is_final(home, monkeypatch) -> None:
    with serving(lambda _: Answer(status=404)) as service:
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{service.endpoint}/keys")
        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/dev/null")
        store = open_store(service.endpoint, home)
        with pytest.raises(InvalidRequest, match="no credentials found"):
            await store.create("a", b"1")
        await store.close()


async def _parts():
    yield b"part"
