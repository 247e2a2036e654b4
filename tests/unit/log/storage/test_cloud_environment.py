"""What a URL says wins over the environment, or the variable that contradicts it is refused by name."""

import asyncio
import http.server
import os
import threading

import pytest
from tests.unit.log.storage.answers_kit import etag_of

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.url import parse_store_url

CLOUDS = ("AWS_", "AZURE_", "AZURITE_", "GOOGLE_")


class Service:
    """Takes every write and remembers what it was asked."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, dict[str, str]]] = []
        asked = self.asked

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_PUT(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                headers = {name.lower(): value for name, value in self.headers.items()}
                asked.append((self.path, headers))
                self.send_response(201)
                self.send_header("ETag", etag_of(body))
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


@pytest.fixture
def service():
    made = Service()
    yield made
    made.close()


@pytest.fixture
def elsewhere():
    made = Service()
    yield made
    made.close()


@pytest.fixture(autouse=True)
def _bare_environment(monkeypatch, tmp_path):
    for name in list(os.environ):
        if name.startswith(CLOUDS):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))


def write(url: str) -> None:
    async def run() -> None:
        store = CloudObjectStore(parse_store_url(url), SystemRuntime())
        await asyncio.wait_for(store.create("a", b"1"), 20)
        await store.close()

    asyncio.run(run())


@pytest.mark.parametrize("name", ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
def test_the_endpoint_of_the_url_gets_the_request(service, elsewhere, monkeypatch, name):
    monkeypatch.setenv(name, elsewhere.url)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "of-other-keys")
    monkeypatch.setenv("AWS_SKIP_SIGNATURE", "true")
    write(f"s3://b/p?endpoint={service.url}&access_key_id=MINE&secret_access_key=s")
    assert not elsewhere.asked
    [(path, headers)] = service.asked
    assert path == "/b/p/a"
    assert "Credential=MINE/" in headers["authorization"]
    assert "x-amz-security-token" not in headers


def test_keys_of_a_profile_go_without_the_token_of_others(service, monkeypatch, tmp_path):
    (tmp_path / ".aws").mkdir()
    keys = "[team]\naws_access_key_id=TEAM\naws_secret_access_key=s\n"
    (tmp_path / ".aws/credentials").write_text(keys)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "of-other-keys")
    write(f"s3://b?endpoint={service.url}&profile=team")
    [(_, headers)] = service.asked
    assert "Credential=TEAM/" in headers["authorization"]
    assert "x-amz-security-token" not in headers


@pytest.mark.parametrize(
    "rivals",
    [
        {"AZURE_STORAGE_ACCOUNT_KEY": "YWJj"},
        {"AZURE_STORAGE_TOKEN": "bearer"},
        {"AZURE_SKIP_SIGNATURE": "true"},
        {"AZURE_STORAGE_USE_EMULATOR": "true", "AZURITE_BLOB_STORAGE_URL": "elsewhere"},
    ],
    ids=lambda rivals: next(iter(rivals)),
)
def test_azure_tokens_and_keys_of_the_url_are_used(service, elsewhere, monkeypatch, rivals):
    for name, value in rivals.items():
        monkeypatch.setenv(name, value.replace("elsewhere", elsewhere.url))
    base = f"az://c?endpoint={service.url}/acct&account=acct"
    write(f"{base}&sas_token=sv%3D1%26sig%3DMINE")
    write(f"{base}&account_key=YWJj")
    assert not elsewhere.asked
    (with_token, with_key) = service.asked
    assert with_token[0] == "/acct/c/a?sv=1&sig=MINE"
    assert "authorization" not in with_token[1]
    assert with_key[1]["authorization"].startswith("SharedKey acct:")


@pytest.mark.parametrize(
    ("option", "name"),
    [
        ("anonymous=true", "GOOGLE_SERVICE_ACCOUNT"),
        ("anonymous=true", "GOOGLE_BEARER_TOKEN"),
        ("service_account=/key.json", "GOOGLE_SERVICE_ACCOUNT_KEY"),
        ("service_account=/key.json", "GOOGLE_BEARER_TOKEN"),
    ],
)
def test_what_google_cloud_storage_would_mix_up_is_refused_by_name(
    service, monkeypatch, option, name
):
    monkeypatch.setenv(name, "of-others")
    with pytest.raises(InvalidRequest, match=f"unset {name}"):
        write(f"gs://b?endpoint={service.url}&{option}")
    assert not service.asked


def test_a_bucket_is_no_part_of_an_address(service):
    with pytest.raises(InvalidRequest, match="virtual_host=true needs an endpoint with a name"):
        write(f"s3://b?endpoint={service.url}&virtual_host=true&anonymous=true")
