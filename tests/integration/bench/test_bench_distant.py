"""The delay in front of a real S3 server."""

import os

import pytest

from woodpecker.app.client import open_objects
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.servers import started
from woodpecker.errors import AlreadyExists, InvalidRequest
from woodpecker.log.storage.base import WideStream
from woodpecker.log.storage.cloud_stream import PART_BYTES


async def test_requests_pass_the_delay_unchanged_and_are_counted(monkeypatch):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "any")
    # A larger write would first probe whether the bucket compares checksums.
    data = os.urandom(1_000_000)
    async with started("localbucket") as place, delayed(place.storage, Distance(put_ms=5)) as far:
        objects = open_objects(far.url)
        await objects.create("a/1", data)
        with pytest.raises(AlreadyExists):
            await objects.create("a/1", b"again")
        assert (await objects.get("a/1"))[0] == data
        assert (await objects.head("a/1")).size == len(data)
        assert [info.key async for page in objects.list("a/") for info in page] == ["a/1"]
        await objects.delete(["a/1"])
        await objects.close()
        traffic = await far.traffic()
    assert traffic.requests == {"put": 2, "get": 1, "head": 1, "list": 1, "delete": 1}
    assert (traffic.bytes["put"], traffic.bytes["get"]) == (len(data) + 5, len(data))


async def test_a_directory_cannot_be_delayed(tmp_path):
    with pytest.raises(InvalidRequest, match="--server localbucket"):
        async with delayed(str(tmp_path), Distance()):
            pass


@pytest.mark.slow
async def test_a_wide_upload_arrives_whole_and_its_parts_are_counted(monkeypatch):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "any")
    chunks = [os.urandom(PART_BYTES) for _ in range(6)]

    async def parts():
        for chunk in chunks:
            yield chunk

    async with started("localbucket") as place, delayed(place.storage, Distance(put_ms=5)) as far:
        objects = open_objects(far.url)
        await objects.write_stream("sealed", WideStream(parts(), 6 * PART_BYTES))
        assert (await objects.get("sealed"))[0] == b"".join(chunks)
        await objects.close()
        assert (await far.traffic()).requests["put"] == 1 + 6 + 1
