"""The archive on real S3 servers, behind a gateway that damages uploads or mishandles checksums."""

import asyncio
import itertools
import random
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.conformance.patience import patient_settings
from tests.kit.conformance.object_store import listing, read
from tests.kit.servers.fault_proxy import FaultProxy, answer_error

import woodpecker as wp
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.storage import cloud, cloud_config
from woodpecker.log.storage.cloud import CHECKED_BYTES, CloudObjectStore
from woodpecker.log.storage.instrumented import InstrumentedStore
from woodpecker.observability.base import Observer
from woodpecker.streaming import Standalone, standalone

pytestmark = pytest.mark.integration

CRC = "x-amz-checksum-crc64nvme"
KEYS = {"access_key_id": "admin", "secret_access_key": "secretsecret"}
QUICK = {"archive_interval_ms": 50, "archive_min_age_ms": 0}
LARGE = random.Random(0).randbytes(CHECKED_BYTES + 1)
prefixes = itertools.count()


class Gateway(FaultProxy):
    """A proxy that knows checksums.

    Attributes:
        damages: the number of archive objects that are still to get a flipped bit.
        checks: whether it refuses wrong checksums itself, in front of a server that does not.
        refusal: its answer to each request with a checksum.
    """

    damages, checks, refusal = 0, False, None

    def __init__(self, target):
        super().__init__(target)
        self.seen = Counter()

    async def _forward(self, request, body):
        checksum, is_archive = request.headers.get(CRC), "/archive/" in request.path
        is_wrong = checksum == cloud_config._WRONG_CRC[CRC]
        kind = "probe" if "/probe/checksum" in request.path else "archive" if is_archive else ""
        self.seen[request.method, kind] += 1
        if checksum and self.refusal:
            return answer_error(*self.refusal)
        if request.method == "PUT" and is_archive and self.damages:
            self.damages -= 1
            is_wrong, body = True, body[:-20] + bytes((body[-20] ^ 1,)) + body[-19:]
        if checksum and is_wrong and self.checks:
            return answer_error(400, "BadDigest")
        return await super()._forward(request, body)


@asynccontextmanager
async def behind_gateway(server):
    gateway = Gateway(server.endpoint)
    await gateway.start()
    try:
        yield gateway, f"s3://bucket/checksums/{next(prefixes)}"
    finally:
        await gateway.stop()


@asynccontextmanager
async def bucket_on(server):
    async with behind_gateway(server) as (gateway, url):
        settings = patient_settings(url, endpoint=gateway.endpoint, **KEYS)
        store = CloudObjectStore(settings, SystemRuntime())
        try:
            yield gateway, store
        finally:
            await store.close()


async def keys_in(store):
    return [info.key for info in await listing(store, "")]


class Requests(Observer):
    def __init__(self):
        super().__init__()
        self.by_result = Counter()

    def count(self, name, n=1, **labels):
        if "result" in labels:
            self.by_result[labels["result"]] += n


class Archive:
    """A channel whose messages are archived at once."""

    def __init__(self, gateway, leader, channel):
        self.gateway, self.leader, self.channel, self.sent = gateway, leader, channel, []

    async def add(self):
        rows = [random.Random(len(self.sent) + at).randbytes(3000) for at in range(20)]
        async with self.channel.producer() as producer:
            await producer.send_many(rows)
        self.sent += rows
        async with asyncio.timeout(30):
            while self.leader.sequencer.fold.uncopied:
                await asyncio.sleep(0.02)

    async def check(self):
        (archive,) = [one for one in self.leader.sequencer.fold.archives.values() if one.slices]
        entries = self.leader.archive.entries
        blocks = [block for one in archive.slices async for block in entries(one)]
        assert [row for block in blocks for one in block for row in one.payloads] == self.sent


@asynccontextmanager
async def archive_on(server, monkeypatch):
    monkeypatch.setattr(standalone, "BUCKET_SETTINGS", replace(standalone.BUCKET_SETTINGS, **QUICK))
    monkeypatch.setattr(cloud, "CHECKED_BYTES", 1000)
    async with (
        behind_gateway(server) as (gateway, url),
        wp.connect(url, endpoint=gateway.endpoint, **KEYS) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        await client.create_channel("neighbour")
        channel = await client.create_channel("orders")
        archive = Archive(gateway, service._member.node.owners["p0"].leader, channel)
        yield archive
        await archive.check()


async def test_a_server_that_checks_refuses_damage_and_is_not_read_back(minio, monkeypatch):
    async with archive_on(minio, monkeypatch) as archive:
        gateway = archive.gateway
        gateway.damages = 1
        await archive.add()
        await archive.add()
        requests = [gateway.seen[kind] for kind in (("PUT", "archive"), ("GET", "archive"))]
        assert (gateway.damages, requests, gateway.seen["PUT", "probe"]) == (0, [3, 0], 4)


async def test_a_damaged_block_is_sent_again(minio):
    async with behind_gateway(minio) as (gateway, url):
        forward, damaged = gateway._forward, []

        async def damage_once(request, body):
            if b"pay 100" in body and not damaged:
                damaged.append(body := body.replace(b"pay 100", b"pay 900"))
            return await forward(request, body)

        gateway._forward = damage_once
        async with wp.connect(url, endpoint=gateway.endpoint, background=False, **KEYS) as client:
            log = await client.create_log("orders")
            async with log.open_writer() as writer:
                await writer.append(b"pay 100")
        async with wp.connect(url, endpoint=gateway.endpoint, read_only=True, **KEYS) as client:
            found = [entry.payload async for entry in (await client.open_log("orders")).read()]
    assert (len(damaged), found) == (1, [b"pay 100"])


async def test_damage_is_found_after_a_server_has_stopped_checking(seaweed, monkeypatch):
    async with archive_on(seaweed, monkeypatch) as archive:
        gateway = archive.gateway
        gateway.checks = True
        await archive.add()
        assert gateway.seen["GET", "archive"] == 0
        gateway.checks, gateway.damages = False, 1
        await archive.add()
        assert (gateway.damages, gateway.seen["PUT", "archive"]) == (0, 3)


async def test_damage_is_found_on_a_server_that_ignores_checksums(seaweed, monkeypatch):
    async with archive_on(seaweed, monkeypatch) as archive:
        archive.gateway.damages = 1
        await archive.add()
        assert (archive.gateway.damages, archive.gateway.seen["PUT", "archive"]) == (0, 2)


@pytest.mark.parametrize("is_later", [False, True])
@pytest.mark.parametrize(
    "refusal",
    [(400, "InvalidRequest"), (400, "BadDigest"), (403, "AccessDenied"), (501, "NotImplemented")],
)
async def test_a_refused_checksum_fails_no_write(minio, refusal, is_later):
    async with bucket_on(minio) as (gateway, store):
        if is_later:
            assert await store.create_checked("first", LARGE)
            await store.delete(["first"])
        gateway.refusal = refusal
        assert not await store.create_checked("a", LARGE)
        assert (await read(store, "a"), await keys_in(store)) == (LARGE, ["a"])


async def test_a_probe_that_meets_an_outage_fails_no_write(minio):
    async with bucket_on(minio) as (gateway, store):
        gateway.refusal = 500, "InternalError"
        assert not await store.create_checked("a", LARGE)
        assert (await read(store, "a"), await keys_in(store)) == (LARGE, ["a"])


async def test_an_sdk_without_the_algorithm_fails_no_write(minio, monkeypatch):
    s3 = cloud_config._s3

    def older(*args, algorithm, **more):
        return s3(*args, algorithm=algorithm.replace("CRC64NVME", "unknown"), **more)

    monkeypatch.setattr(cloud_config, "_s3", older)
    async with bucket_on(minio) as (gateway, store):
        assert not await store.create_checked("a", LARGE)
        assert (await read(store, "a"), gateway.seen["PUT", "probe"]) == (LARGE, 0)


async def test_probes_are_counted_among_the_requests(minio):
    async with bucket_on(minio) as (gateway, store):
        requests = Requests()
        observed = InstrumentedStore(store, requests, SystemRuntime())
        assert await observed.create_checked("a", LARGE)
        assert await observed.create_checked("b", LARGE)
        assert requests.by_result == {"ok": 2, "probe": 4}
        assert gateway.methods["PUT"] == 6


async def test_a_small_object_costs_no_probe(minio):
    async with bucket_on(minio) as (gateway, store):
        assert not await store.create_checked("a", LARGE[1:])
        assert gateway.requests == 1
