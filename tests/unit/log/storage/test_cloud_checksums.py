"""Which writes carry which checksum, and what follows a refusal [C1041]."""

import os
from contextlib import asynccontextmanager

import pytest
from tests.kit.conformance.object_store import stream
from tests.unit.log.storage.answers_kit import MD5, Answer, refusal, serving
from tests.unit.log.storage.test_cloud_answers import create, open_store, replace

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.storage import cloud, cloud_config
from woodpecker.log.storage.url import parse_store_url

CRC = "x-amz-checksum-crc64nvme"
STORED, DAMAGED = Answer(headers={"etag": MD5}), refusal(400, "BadDigest")


async def overwrite(store):
    await store.write_stream("a/b", stream([b"1"]))


@asynccontextmanager
async def bucket(answer):
    with serving(answer) as service:
        store = open_store("s3", service.endpoint)
        yield store, service
        await store.close()


def checked(service):
    return [CRC in request.headers for request in service.requests]


@pytest.mark.parametrize("write", [create, replace, overwrite])
async def test_a_damaged_write_is_sent_again(write):
    answers = [STORED, DAMAGED]
    async with bucket(lambda _: answers.pop()) as (store, service):
        await write(store)
    assert checked(service) == [True, True]


@pytest.mark.parametrize("write", [create, replace, overwrite])
@pytest.mark.parametrize(
    ("answer", "error"), [(DAMAGED, Unavailable), (refusal(403, "AccessDenied"), InvalidRequest)]
)
async def test_a_bucket_that_has_taken_a_checksum_keeps_getting_them(write, answer, error):
    async with bucket(lambda _: STORED) as (store, service):
        await write(store)
        service.answer = lambda request: answer if CRC in request.headers else STORED
        with pytest.raises(error):
            await write(store)
    assert all(checked(service))


@pytest.mark.parametrize(
    "answer", [refusal(400, "InvalidArgument"), refusal(501, "NotImplemented")]
)
async def test_a_bucket_that_refuses_checksums_gets_none(answer, caplog):
    async with bucket(lambda one: answer if CRC in one.headers else STORED) as (store, service):
        await create(store)
        await replace(store)
    assert checked(service) == [True, False, False]
    assert caplog.text.count("refuses checksums") == 1


async def test_another_refusal_does_not_end_the_checksums():
    async with bucket(lambda _: refusal(403, "AccessDenied")) as (store, service):
        with pytest.raises(InvalidRequest):
            await create(store)
        service.answer = lambda _: STORED
        await create(store)
    assert checked(service)[-1]


async def test_the_environment_adds_no_second_checksum_to_a_probe(monkeypatch):
    def answer(request):
        if sum(name.startswith("x-amz-checksum-") for name in request.headers) > 1:
            return refusal(400, "InvalidRequest")
        return DAMAGED if request.headers.get(CRC) == cloud_config._WRONG_CRC[CRC] else STORED

    monkeypatch.setenv("AWS_CHECKSUM_ALGORITHM", "SHA256")
    monkeypatch.setattr(cloud, "CHECKED_BYTES", 0)
    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "true")
    async with bucket(answer) as (store, _):
        assert await store.create_checked("a", b"1")
    assert os.environ["AWS_CHECKSUM_ALGORITHM"] == "SHA256"


async def test_aws_is_not_probed(monkeypatch):
    monkeypatch.setattr(cloud_config, "is_aws", lambda *_: True)
    monkeypatch.setattr(cloud, "CHECKED_BYTES", 0)
    async with bucket(lambda _: STORED) as (store, service):
        assert await store.create_checked("a", b"1")
    assert checked(service) == [True]


@pytest.mark.parametrize(
    ("url", "is_aws", "can_prove"),
    [
        ("s3://b", True, True),
        ("s3://b--use1-az4--x-s3", True, True),
        ("s3://b?endpoint=https://s3.eu-west-1.amazonaws.com", True, True),
        ("s3://b?anonymous=true", False, True),
        ("s3://b?endpoint=https://s3.amazonaws.com.example.org", False, True),
        ("s3://b?endpoint=https://example.org&express=true", False, False),
        ("gs://b", False, False),
    ],
)
def test_which_buckets_are_trusted_and_which_are_probed(url, is_aws, can_prove):
    known = parse_store_url(url), {"HOME": "/nonexistent"}
    assert (cloud_config.is_aws(*known), cloud_config.can_prove(*known)) == (is_aws, can_prove)
