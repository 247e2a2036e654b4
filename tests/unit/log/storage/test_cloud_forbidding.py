"""Alibaba OSS and Tencent COS: where their clients go, with whose keys, and what is refused."""

import pytest
from tests.unit.log.storage.answers_kit import MD5, Answer, Request, refusal, serving

import woodpecker as wp
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import AlreadyExists, InvalidRequest, OutcomeUnknown
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.cloud_forbidding import as_s3
from woodpecker.log.storage.url import parse_store_url

RUNTIME = SystemRuntime()
OSS = {"OSS_ACCESS_KEY_ID": "id", "OSS_ACCESS_KEY_SECRET": "secret"}
COS = {"TENCENTCLOUD_SECRET_ID": "id", "TENCENTCLOUD_SECRET_KEY": "secret"}
DELETED = b"<DeleteResult><Deleted><Key>k</Key></Deleted></DeleteResult>"


@pytest.mark.parametrize(
    ("url", "env", "endpoint"),
    [
        ("oss://b?region=cn-hangzhou", OSS, "https://s3.oss-cn-hangzhou.aliyuncs.com"),
        ("oss://b", {**OSS, "OSS_REGION": "oss-cn-beijing"}, "https://s3.oss-cn-beijing.aliyuncs.com"),
        ("oss://b", {**OSS, "OSS_ENDPOINT": "s3.example.com"}, "https://s3.example.com"),
        ("oss://b?region=eu-central-1", {**OSS, "OSS_ENDPOINT": "s3.example.com"},
         "https://s3.oss-eu-central-1.aliyuncs.com"),
        ("cos://b-125", {**COS, "COS_REGION": "ap-beijing"}, "https://cos.ap-beijing.myqcloud.com"),
    ],
)  # fmt: skip
def test_the_endpoint_follows_from_the_region(url, env, endpoint) -> None:
    found = as_s3(parse_store_url(url), env)
    assert (found.endpoint, found.virtual_host) == (endpoint, True)
    assert (found.access_key_id, found.secret_access_key) == ("id", "secret")


def test_keys_of_two_places_are_never_mixed() -> None:
    env = {**OSS, "ALIBABA_CLOUD_SECURITY_TOKEN": "of another key"}
    assert as_s3(parse_store_url("oss://b?region=r"), env).session_token == ""
    given = parse_store_url("oss://b?region=r&access_key_id=mine&secret_access_key=s")
    assert as_s3(given, {**OSS, "OSS_SESSION_TOKEN": "t"}) == as_s3(given, {})


@pytest.mark.parametrize(
    ("url", "env", "text"),
    [
        ("oss://b?region=r", {}, "set OSS_ACCESS_KEY_ID and OSS_ACCESS_KEY_SECRET"),
        ("cos://b?region=r", {}, "set COS_SECRET_ID and COS_SECRET_KEY"),
        ("oss://b", OSS, "no region: add .region=... or set OSS_REGION"),
        ("oss://b?region=r", {"OSS_ACCESS_KEY_ID": "id"}, "without its secret"),
        ("oss://b?region=r&storage_class=ColdArchive", OSS, "must be restored"),
    ],
)
def test_what_is_missing_is_named_before_anything_is_sent(url, env, text) -> None:
    with pytest.raises(InvalidRequest, match=text):
        CloudObjectStore(parse_store_url(url), RUNTIME, env=env)


async def test_variables_of_aws_have_no_say(monkeypatch) -> None:
    aws = {
        "AWS_ACCESS_KEY_ID": "of-aws", "AWS_SECRET_ACCESS_KEY": "x", "AWS_SESSION_TOKEN": "x",
        "AWS_REGION": "us-west-2", "AWS_ENDPOINT_URL_S3": "http://127.0.0.1:1",
    }  # fmt: skip
    for name, value in aws.items():
        monkeypatch.setenv(name, value)
    with serving(lambda _: Answer(headers={"etag": MD5})) as service:
        settings = parse_store_url("oss://b", endpoint=service.endpoint, region="cn-hangzhou")
        store = CloudObjectStore(settings, RUNTIME, env={**aws, **OSS})
        await store.create("k", b"1")
        await store.close()
    (request,) = service.requests
    assert "Credential=id/" in request.headers["authorization"]
    assert "/cn-hangzhou/s3/" in request.headers["authorization"]
    assert "x-amz-security-token" not in request.headers


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (refusal(409, "FileAlreadyExists"), AlreadyExists),
        (refusal(409, "OperationAborted"), OutcomeUnknown),
        (refusal(501, "NotImplemented"), InvalidRequest),
    ],
)
async def test_a_create_forbids_to_overwrite_and_is_sent_once(answer, expected) -> None:
    with serving(lambda _: answer) as service:
        store = CloudObjectStore(
            parse_store_url("cos://b", endpoint=service.endpoint), RUNTIME, env=COS
        )
        with pytest.raises(expected):
            await store.create("k", b"1")
        await store.close()
    (request,) = service.requests
    assert request.headers["x-cos-forbid-overwrite"] == "true"
    assert "x-cos-forbid-overwrite" in request.headers["authorization"]  # signed
    assert "if-none-match" not in request.headers


async def test_a_bucket_with_versions_is_refused() -> None:
    def overwrite(request: Request) -> Answer:
        return Answer(headers={"etag": MD5}, body=DELETED if request.method == "POST" else b"")

    with serving(overwrite) as service:
        store = CloudObjectStore(
            parse_store_url("oss://b", endpoint=service.endpoint), RUNTIME, env=OSS
        )
        fault = await store.probe("create_if_absent")
        await store.close()
    assert fault is not None
    assert "Use a bucket that never had versioning" in fault


@pytest.mark.parametrize("read_only", [False, True])
async def test_connecting_without_other_metadata_says_what_to_give(read_only) -> None:
    with serving(lambda _: refusal(500, "InternalError")) as service:
        keys = {"access_key_id": "a", "secret_access_key": "b"}
        client = wp.connect("oss://b", endpoint=service.endpoint, read_only=read_only, **keys)
        with pytest.raises(
            wp.InvalidRequest, match=r"has no compare-and-swap.*give metadata='etcd"
        ):
            await client.open()
    assert not service.requests
