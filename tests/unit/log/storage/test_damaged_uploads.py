"""A proxy changes a byte on its way to a bucket that ignores checksums [C1042]."""

import hashlib
import re
from contextlib import asynccontextmanager, suppress

import pytest
from tests.kit.conformance.object_store import stream
from tests.unit.log.storage.answers_kit import Answer, refusal, serving
from tests.unit.log.storage.test_cloud_answers import open_store

from woodpecker.errors import OutcomeUnknown
from woodpecker.log.storage import cloud, cloud_stream

DATA = bytes(range(250)) * 10


def md5(data):
    return hashlib.md5(data, usedforsecurity=False)


class Bucket:
    """Holds one object. The next ``damages`` uploads or parts arrive with another first byte."""

    def __init__(self, *, reports_md5, damages):
        self.reports_md5, self.damages = reports_md5, damages
        self.data, self.etag, self.parts, self.methods = b"", '"e"', {}, []

    def __call__(self, request):
        self.methods.append(request.method)
        if request.method == "GET":
            return self._read(request.headers.get("range"))
        if request.method == "POST":
            parts = [self.parts[number] for number in sorted(self.parts)]
            digests = b"".join(md5(part).digest() for part in parts)
            self._store(b"".join(parts), f"{md5(digests).hexdigest()}-{len(parts)}")
            return Answer(body=f"<R><UploadId>1</UploadId><ETag>{self.etag}</ETag></R>".encode())
        body = b"?" + request.body[1:] if self.damages > 0 else request.body
        self.damages -= 1
        if number := re.search(r"partNumber=(\d+)", request.path):
            self.parts[int(number[1])] = body
        elif request.headers.get("if-match", self.etag) != self.etag:
            return refusal(412, "PreconditionFailed")
        else:
            self._store(body, md5(body).hexdigest())
        return Answer(headers={"etag": self.etag})

    def _store(self, data, digest):
        self.data, self.etag = data, f'"{digest if self.reports_md5 else len(self.methods)}"'

    def _read(self, wanted):
        headers = {"etag": self.etag, "last-modified": "Tue, 01 Dec 2026 00:00:00 GMT"}
        if wanted is None:
            return Answer(body=self.data, headers=headers)
        first, last = map(int, re.findall(r"\d+", wanted))
        part = self.data[first : last + 1]
        headers["content-range"] = f"bytes {first}-{first + len(part) - 1}/{len(self.data)}"
        return Answer(status=206, body=part, headers=headers)


@asynccontextmanager
async def through(bucket, scheme="s3"):
    with serving(bucket) as service:
        store = open_store(scheme, service.endpoint)
        yield store
        await store.close()


WRITES = {
    "create": lambda store: store.create("k", DATA),
    "replace": lambda store: store.replace("k", DATA, etag="e"),
    "stream": lambda store: store.write_stream("k", stream([DATA[:700], DATA[700:]])),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize(
    ("scheme", "reports_md5", "damages", "requests"),
    [
        ("s3", True, 0, "PUT"),
        ("s3", True, 1, "PUT GET PUT"),
        ("s3", False, 1, "PUT GET PUT GET"),
        ("az", False, 0, "PUT GET"),
        ("az", False, 1, "PUT GET PUT GET"),
    ],
)
async def test_a_write_succeeds_only_intact(write, scheme, reports_md5, damages, requests):
    async with through(bucket := Bucket(reports_md5=reports_md5, damages=damages), scheme) as store:
        result = await WRITES[write](store)
    assert (bucket.data, " ".join(bucket.methods)) == (DATA, requests)
    assert result == (len(DATA) if write == "stream" else bucket.etag.strip('"'))


async def test_a_write_that_is_always_damaged_fails():
    async with through(Bucket(reports_md5=True, damages=100)) as store:
        with pytest.raises(OutcomeUnknown, match="other bytes"):
            await store.create("k", DATA)


@pytest.mark.parametrize("before", ["GET", "PUT"])
async def test_a_repair_never_replaces_what_another_has_written_since(before):
    bucket = Bucket(reports_md5=False, damages=1)

    def rival_first(request):
        if bucket.methods and request.method == before:
            bucket.data, bucket.etag = b"rival", '"r"'
        return bucket(request)

    async with through(rival_first) as store:
        with suppress(OutcomeUnknown):
            assert await store.create("k", DATA) != "r"
    assert bucket.data == b"rival"


@pytest.mark.parametrize("reports_md5", [True, False])
async def test_an_upload_in_parts_is_read_back_unless_its_etag_fits(reports_md5, monkeypatch):
    for module in (cloud, cloud_stream):
        monkeypatch.setattr(module, "PART_BYTES", 1024)
    async with through(bucket := Bucket(reports_md5=reports_md5, damages=1)) as store:
        with pytest.raises(OutcomeUnknown, match="other bytes"):
            await WRITES["stream"](store)
        bucket.methods.clear()
        assert await WRITES["stream"](store) == len(DATA)
    assert (bucket.data, bucket.methods.count("GET")) == (DATA, 0 if reports_md5 else 3)
