"""Listing records of a bucket costs a request only for those that changed since the last listing."""

from tests.unit.log.storage.answers_kit import Answer, Request, serving

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata.objects import ObjectMetadata
from woodpecker.log.storage.base import Buffer, ObjectInfo
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.log.storage.url import parse_store_url


class Counting(MemoryObjectStore):
    gets = 0

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None
    ) -> tuple[Buffer, ObjectInfo]:
        self.gets += 1
        return await super().get(key, start=start, length=length)


async def test_an_unchanged_record_is_not_read_again() -> None:
    store = Counting()
    metadata = ObjectMetadata(store, SystemRuntime())
    versions = {
        name: await metadata.put(f"meta/logs/{name}", name.encode(), expect=None) for name in "abc"
    }
    first = await metadata.list("meta/logs/")
    assert store.gets == 3
    assert await metadata.list("meta/logs/") == first
    assert store.gets == 3
    await metadata.put("meta/logs/b", b"new", expect=versions["b"])
    changed = await metadata.list("meta/logs/")
    assert [record.value for record in changed] == [b"a", b"new", b"c"]
    assert store.gets == 4
    await metadata.close()


async def test_google_lists_digests_and_compares_generations() -> None:
    generation = 17
    day = "2026-01-01T00:00:00.000Z"

    def answer(request: Request) -> Answer:
        if "list-type" in request.path:
            entry = f"<Key>meta/logs/a</Key><Size>1</Size><LastModified>{day}</LastModified>"
            entry += f'<ETag>"digest{generation}"</ETag>'
            page = f"<ListBucketResult><Contents>{entry}</Contents></ListBucketResult>"
            return Answer(body=page.encode())
        headers = {
            "etag": f'"digest{generation}"',
            "x-goog-generation": str(generation),
            "last-modified": "Wed, 21 Oct 2015 07:28:00 GMT",
        }
        return Answer(body=b"x", headers=headers)

    with serving(answer) as service:
        settings = parse_store_url("gs://bucket", endpoint=service.endpoint, anonymous=True)
        store = CloudObjectStore(settings, SystemRuntime(), env={"HOME": "/nonexistent"})
        metadata = ObjectMetadata(store, SystemRuntime())
        for _ in range(3):
            assert [record.version for record in await metadata.list("meta/logs/")] == [
                "generation:17"
            ]
        assert len(service.requests) == 3 + 1  # one for each listing, one for the record
        generation = 18
        assert (await metadata.list("meta/logs/"))[0].version == "generation:18"
        await metadata.close()
        await store.close()
