"""botocore gets the keys of a profile with a role or single sign-on, and of no other identity."""

import hashlib
import json
from contextlib import asynccontextmanager

import pytest
from tests.unit.log.storage.answers_kit import MD5, Answer, refusal, serving
from tests.unit.log.storage.test_cloud_answers import RUNTIME
from tests.unit.log.storage.test_cloud_credentials import key_of

from woodpecker.errors import InvalidRequest
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.url import parse_store_url

ROLE = (
    "role_arn=arn:aws:iam::111111111111:role/wal\nsource_profile=base\n"
    "[profile base]\naws_access_key_id=BASE\naws_secret_access_key=s\n"
)
START = "https://example.org/start"
SSO = f"sso_start_url={START}\nsso_region=us-east-1\nsso_account_id=1\nsso_role_name=wal\n"
ASSUMED = (
    b"<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ISSUED</AccessKeyId>"
    b"<SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>"
    b"<Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult>"
    b"</AssumeRoleResponse>"
)
SIGNED_ON = {
    "accessKeyId": "ISSUED", "secretAccessKey": "s", "sessionToken": "t", "expiration": 4 * 10**12,
}  # fmt: skip


def issue(request):
    is_role = request.method == "POST"
    return Answer(body=ASSUMED if is_role else json.dumps({"roleCredentials": SIGNED_ON}).encode())


@pytest.fixture
def using(tmp_path, monkeypatch):
    """Yield a store with this default profile, its bucket, and the stand-in for all other services."""

    @asynccontextmanager
    async def use(profile, answer=issue):
        (tmp_path / "config").write_text(f"[profile default]\n{profile}")
        with serving(answer) as issuer, serving(lambda _: Answer(headers={"etag": MD5})) as bucket:
            for name in ("AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT"):
                monkeypatch.setenv(name, issuer.endpoint)
            monkeypatch.setenv("HOME", str(tmp_path))
            env = {"HOME": str(tmp_path), "AWS_CONFIG_FILE": str(tmp_path / "config")}
            settings = parse_store_url("s3://b", endpoint=bucket.endpoint, first_timeout_ms=60_000)
            store = CloudObjectStore(settings, RUNTIME, env=env)
            try:
                yield store, bucket, issuer
            finally:
                await store.close()

    return use


@pytest.mark.parametrize("profile", [ROLE, SSO], ids=["role", "single sign-on"])
async def test_requests_use_the_keys_that_were_issued_once(using, profile, tmp_path, monkeypatch):
    token = {"accessToken": "a", "expiresAt": "2100-01-01T00:00:00Z"}
    name = hashlib.sha1(START.encode(), usedforsecurity=False).hexdigest()
    (tmp_path / f"{name}.json").write_text(json.dumps(token))
    # botocore finds this folder when it is imported.
    monkeypatch.setattr("botocore.credentials.SSOProvider._SSO_TOKEN_CACHE_DIR", str(tmp_path))
    async with using(profile) as (store, bucket, issuer):
        for key in ("a", "probe/b"):
            await store.create(key, b"1")
    assert (list(map(key_of, bucket.requests)), len(issuer.requests)) == (["ISSUED"] * 2, 1)


@pytest.mark.parametrize(
    ("profile", "reason", "asked"),
    [(ROLE, "AssumeRole", {"POST"}), ("sso_session=gone", "default", set())],
    ids=["denied", "incomplete"],
)
async def test_a_profile_without_keys_gets_no_other_identity(using, profile, reason, asked):
    async with using(profile, lambda _: refusal(403, "AccessDenied")) as (store, bucket, issuer):
        with pytest.raises(InvalidRequest, match=f"no credentials from AWS profile.*{reason}"):
            await store.create("a", b"1")
    assert (bucket.requests, {request.method for request in issuer.requests}) == ([], asked)


async def test_nobody_is_asked_for_a_code(using):
    with pytest.raises(InvalidRequest, match="MFA"):
        async with using(f"mfa_serial=x\n{ROLE}"):
            pass
