"""A bucket on virtual time behind the production adapter.

The SDK has threads and a clock of its own, so its five request functions are replaced. The errors
that they raise are those that the real SDK raised for the same HTTP responses.
"""

import asyncio
import functools
import hashlib
import math
from dataclasses import dataclass
from datetime import UTC, datetime
from types import SimpleNamespace

import obstore
import pytest
from tests.unit.log.storage.answers_kit import refusal, serving

from woodpecker.log.storage import cloud, cloud_config, cloud_digests
from woodpecker.log.storage.cloud_config import open_store
from woodpecker.log.storage.cloud_errors import SDK_ERRORS
from woodpecker.log.storage.url import parse_store_url
from woodpecker.testing.virtual import VirtualRuntime

URL = "s3://bucket?endpoint=http://127.0.0.1:9&region=r&access_key_id=a&secret_access_key=b"
LATENCY_S = 0.02
CODES = {
    404: "NoSuchKey",
    412: "PreconditionFailed",
    416: "InvalidRange",
    429: "TooManyRequests",
    500: "InternalError",
    503: "SlowDown",
}


@functools.cache
def _recorded(status, mode):
    with serving(lambda _: refusal(status, CODES[status])) as service:
        url = URL.replace("http://127.0.0.1:9", service.endpoint)
        store = open_store(parse_store_url(url), {}, retries=0)
        with pytest.raises(SDK_ERRORS) as raised:
            obstore.put(store, "key", b"", mode=mode)
    return raised.type, raised.value.args


def sdk_error(status, mode="overwrite"):
    kind, args = _recorded(status, mode)
    return kind(*args)


def now_s():
    return asyncio.get_running_loop().time()


async def silence():
    await asyncio.Event().wait()


@dataclass
class Sent:
    """A request. ``apply`` carries it out, and returns its result or raises the SDK's error."""

    method: str
    key: str
    size: int
    at_s: float
    apply: object


class VirtualBucket:
    """A test replaces ``serve`` to delay or fail requests. ``requests`` has all that were sent."""

    def __init__(self, monkeypatch):
        self.runtime = VirtualRuntime(1)
        self.objects = {}
        self.classes = {}
        self.requests = []
        self.download_s = 0.0
        monkeypatch.setattr(cloud, "obstore", self)
        # Virtual time does not wait for a thread.
        monkeypatch.setattr(cloud_digests, "INLINE_BYTES", math.inf)
        monkeypatch.setattr(cloud_config, "open_store", lambda *_, **__: self)

    def open(self, **options):
        return cloud.CloudObjectStore(parse_store_url(URL, **options), self.runtime, env={})

    async def serve(self, request):
        return request.apply()

    async def _send(self, method, key, apply, size=0):
        request = Sent(method, key, size, now_s(), apply)
        self.requests.append(request)
        await asyncio.sleep(LATENCY_S)
        return await self.serve(request)

    def _found(self, path):
        if path not in self.objects:
            raise sdk_error(404)
        return self.objects[path]

    async def put_async(self, _store, path, body, *, mode, attributes=None, use_multipart):
        def put():
            etag = self.objects.get(path, {}).get("e_tag")
            if mode == "create" and etag:
                raise sdk_error(412, mode)
            if isinstance(mode, dict) and mode["e_tag"] != etag:
                raise sdk_error(412)
            self.classes[path] = (attributes or {}).get("Storage-Class")
            self.objects[path] = {
                "path": path,
                "body": body,
                "size": len(body),
                "e_tag": f'"{hashlib.md5(body, usedforsecurity=False).hexdigest()}"',
                "version": None,
                "last_modified": datetime.fromtimestamp(self.runtime.now_us() / 1e6, UTC),
            }
            return self.objects[path]

        return await self._send("PUT", path, put, len(body))

    async def head_async(self, _store, path):
        return await self._send("HEAD", path, lambda: self._found(path))

    async def get_async(self, _store, path, *, options):
        meta = await self._send("GET", path, lambda: self._found(path))
        first, end = 0, meta["size"]
        match options.get("range"):
            case {"suffix": count}:
                first = max(0, end - count)
            case {"offset": offset}:
                first = offset
            case (offset, until):
                first, end = offset, min(end, until)
        if options and first >= end:
            raise sdk_error(416)
        body = functools.partial(asyncio.sleep, self.download_s, bytes(meta["body"][first:end]))
        return SimpleNamespace(meta=meta, range=(first, end), bytes_async=body)

    async def delete_async(self, _store, paths):
        await self._send("DELETE", paths[0], lambda: [self.objects.pop(one, None) for one in paths])

    async def list(self, _store, folder, *, offset, chunk_size):
        prefix, last = f"{folder}/" if folder else "", offset or ""

        def next_page():
            keys = sorted(key for key in self.objects if key.startswith(prefix) and key > last)
            return [self.objects[key] for key in keys[:chunk_size]]

        while page := await self._send("LIST", last or prefix, next_page):
            yield page
            if len(page) < chunk_size:
                return
            last = page[-1]["path"]
