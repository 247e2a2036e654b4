"""What the cloud store makes of answers that services document: by their code, not by the status alone."""

import asyncio
import random
import re
from datetime import timedelta

import pytest
from tests.unit.log.storage.answers_kit import MD5, Answer, etag_of, refusal, serving

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
)
from woodpecker.log.storage import cloud_config, cloud_session
from woodpecker.log.storage.base import WideStream
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.cloud_stream import PART_BYTES
from woodpecker.log.storage.url import parse_store_url


class WithoutPauses(SystemRuntime):
    async def sleep_ms(self, delay_ms):
        await super().sleep_ms(0)


RUNTIME = WithoutPauses()
OPTIONS = {
    "s3": {"access_key_id": "a", "secret_access_key": "b"},
    "az": {"account": "acct", "account_key": "YWJj"},
}
CHECKSUM_WANTED = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests"
ONE_KEY_DENIED = (
    b'<?xml version="1.0"?><DeleteResult><Error><Key>p/a/b</Key><Code>AccessDenied</Code>'
    b"<Message>Access Denied</Message></Error><Deleted><Key>p/a/c</Key></Deleted></DeleteResult>"
)


def in_batch(status):
    """Azure accepts a batch of deletions, and answers each of them inside it."""
    part = f"--end\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}"
    body = f"{part}\r\nContent-Length: 0\r\n\r\n\r\n--end--\r\n".encode()
    return Answer(status=202, body=body, headers={"content-type": "multipart/mixed; boundary=end"})


def open_store(scheme: str, endpoint: str) -> CloudObjectStore:
    endpoint += "/acct" if scheme == "az" else ""
    settings = parse_store_url(f"{scheme}://bucket/p", endpoint=endpoint, **OPTIONS[scheme])
    return CloudObjectStore(settings, RUNTIME, env={"HOME": "/nonexistent"})


async def create(store):
    await store.create("meta/x", b"1")


async def replace(store):
    await store.replace("meta/x", b"1", etag="e")


async def get(store):
    await store.get("a/b")


async def delete(store):
    await store.delete(["a/b", "a/c"])


@pytest.mark.parametrize(
    ("scheme", "work", "answer", "expected", "text"),
    [
        ("az", create, refusal(409, "BlobAlreadyExists"), AlreadyExists, "already exists"),
        ("az", create, refusal(409, "ContainerBeingDeleted"), Unavailable, "being deleted"),
        ("az", replace, refusal(412, "ConditionNotMet"), Conflict, "not at version"),
        ("az", replace, refusal(412, "LeaseIdMissing"), Unavailable, "holds a lease"),
        ("az", replace, refusal(409, "BlobImmutableDueToPolicy"), InvalidRequest, "retention policy"),
        ("s3", create, refusal(409, "ConditionalRequestConflict"), OutcomeUnknown, "read the object"),
        ("s3", create, refusal(429, "TooManyRequests"), Unavailable, "too many requests"),
        ("s3", create, refusal(503, "SlowDown"), OutcomeUnknown, "may or may not"),
        ("s3", create, refusal(403, "RequestTimeTooSkewed"), Unavailable, "clock of this machine"),
        ("s3", create, refusal(403, "AccessDenied"), InvalidRequest, "said the service"),
        ("s3", create, refusal(400, "EntityTooLarge"), InvalidRequest, "said the service"),
        ("s3", create, refusal(301, "PermanentRedirect"), InvalidRequest, "set region"),
        ("s3", create, refusal(400, "IllegalLocationConstraintException"), InvalidRequest, "set region"),
        ("az", delete, in_batch("403 Not authorized"), InvalidRequest, "check the permissions"),
        ("az", delete, in_batch("503 Busy"), OutcomeUnknown, "HTTP 503"),
        ("s3", get, refusal(301, "PermanentRedirect"), InvalidRequest, "set region"),
        ("s3", get, refusal(403, "InvalidObjectState"), InvalidRequest, "archived"),
        ("s3", delete, Answer(body=ONE_KEY_DENIED), InvalidRequest, "credentials are refused"),
    ],
    ids=lambda value: getattr(value, "__name__", None) or getattr(value, "status", None),
)  # fmt: skip
async def test_an_answer_is_told_by_its_code(scheme, work, answer, expected, text) -> None:
    with serving(lambda _: answer) as service:
        store = open_store(scheme, service.endpoint)
        with pytest.raises(expected, match=text):
            await work(store)
        await store.close()


# The SDK quotes the whole response for the first code, and names only one key for the second.
@pytest.mark.parametrize(("code", "most_sent"), [("SlowDown", 1050), ("ServiceUnavailable", 2600)])
async def test_a_bulk_delete_in_which_some_keys_fail_is_repeated_in_smaller_parts(
    code, most_sent
) -> None:
    keys, chance, sent = [f"k/{number}" for number in range(1000)], random.Random(1), []
    left = set(keys)

    def outcome(key):
        sent.append(key)
        if chance.random() < 0.01:
            return f"<Error><Key>p/{key}</Key><Code>{code}</Code><Message>later</Message></Error>"
        left.discard(key)
        return f"<Deleted><Key>p/{key}</Key></Deleted>"

    def answer(request):
        rows = map(outcome, re.findall("<Key>p/(.*?)</Key>", request.body.decode()))
        return Answer(body=f"<DeleteResult>{''.join(rows)}</DeleteResult>".encode())

    with serving(answer) as service:
        store = open_store("s3", service.endpoint)
        await store.delete(keys)
        await store.close()
    assert not left
    assert len(sent) < most_sent


@pytest.mark.parametrize("timeout_ms", [60_000, 120_000])
def test_the_sdk_has_time_to_repeat_a_part_that_timed_out(timeout_ms) -> None:
    settings = parse_store_url("s3://bucket", timeout_ms=timeout_ms, **OPTIONS["s3"])
    config = cloud_config.open_store(settings, {"HOME": "/nonexistent"}, retries=5).retry_config
    assert config["retry_timeout"] > 3 * timedelta(milliseconds=timeout_ms)


ETAG = etag_of(b"1").strip('"')


def locked(request):
    if request.method == "PUT" and "x-amz-checksum-sha256" not in request.headers:
        return refusal(400, "InvalidRequest", CHECKSUM_WANTED)
    body = b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
    return Answer(headers={"etag": MD5}, body=body if request.method == "POST" else b"")


async def test_all_writes_that_were_refused_together_are_repeated_with_a_checksum() -> None:
    with serving(locked) as service:
        store = open_store("s3", service.endpoint)
        written = await asyncio.gather(*(store.create(f"k{one}", b"1") for one in range(4)))
        assert written == [ETAG] * 4
        await store.close()


async def test_a_write_gets_new_credentials_and_then_a_checksum(monkeypatch) -> None:
    monkeypatch.setattr(cloud_session, "RENEW_PAUSE_MS", -1.0)
    first = [refusal(403, "ExpiredToken")]
    with serving(lambda request: first.pop() if first else locked(request)) as service:
        store = open_store("s3", service.endpoint)
        assert await store.create("a", b"1") == ETAG
        await store.close()


async def test_an_upload_has_checksums_once_another_write_has_needed_one() -> None:
    async def parts():
        yield bytes(PART_BYTES + 1)

    with serving(locked) as service:
        store = open_store("s3", service.endpoint)
        await store.create("a", b"1")
        assert (
            await store.write_stream("b", WideStream(parts(), 0, is_read_back=True))
            == PART_BYTES + 1
        )
        await store.close()


async def test_a_write_that_is_refused_despite_its_checksum_fails() -> None:
    with serving(lambda _: refusal(400, "InvalidRequest", CHECKSUM_WANTED)) as service:
        store = open_store("s3", service.endpoint)
        with pytest.raises(InvalidRequest, match="Content-MD5"):
            await store.create("probe/a", b"1")
        assert len(service.requests) == 2
        await store.close()


async def test_a_bucket_that_wants_checksums_gets_them_from_then_on() -> None:
    with serving(locked) as service:
        store = open_store("s3", service.endpoint)
        assert await store.create("probe/a", b"1") == ETAG
        assert await store.create("probe/b", b"1") == ETAG
        assert len(service.requests) == 3
        await store.close()


async def test_azure_with_hierarchical_names_is_sorted_here() -> None:
    log = "0" * 32
    blob = (
        "<Blob><Name>p/{}</Name><Properties><Last-Modified>Wed, 21 Oct 2015 07:28:00 GMT"
        "</Last-Modified><Etag>0x1</Etag><Content-Length>3</Content-Length><Content-Type>a/b</Content-Type></Properties></Blob>"
    )
    blobs = "".join(blob.format(f"{log}/{name}") for name in ("a/b", "a-c"))  # directories first
    page = f"<EnumerationResults><Blobs>{blobs}</Blobs><NextMarker/></EnumerationResults>"
    with serving(lambda _: Answer(body=page.encode())) as service:
        settings = parse_store_url("az://bucket/p", **OPTIONS["az"])
        env = {"HOME": "/nonexistent"}
        store = CloudObjectStore(settings, RUNTIME, env=env)  # Azure itself
        there = open_store("az", service.endpoint)
        assert (store._sorted, there._sorted) == (False, False)
        pages = [[info.key for info in page] async for page in there.list(f"{log}/")]
        assert pages == [[f"{log}/a-c", f"{log}/a/b"]]
        await store.close()
        await there.close()
