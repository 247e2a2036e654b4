"""The suite of object stores, on all of ours, with the real servers that can be had."""

import asyncio
import itertools
from typing import ClassVar

import pytest
import pytest_asyncio
from tests.conformance.patience import patient_settings
from tests.kit.conformance.object_store import (
    KEY,
    CreatingStoreSuite,
    ObjectStoreSuite,
    listing,
)
from tests.kit.servers.azurite import AzuriteServer, install_azurite
from tests.kit.servers.forbidding import ForbiddingProxy
from tests.kit.servers.gcs import GcsServer

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import NotFound, Unavailable
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore

RUNTIME = SystemRuntime()
# Woodpecker deletes only the records of expired broadcasts from a bucket, and allows for this there.
IGNORES_IF_MATCH = pytest.mark.xfail(strict=True, reason="it ignores If-Match for an absent object")


@pytest.fixture(scope="module")
def azurite(tmp_path_factory):
    try:
        program = asyncio.run(install_azurite())
    except (NotFound, Unavailable) as error:
        pytest.skip(str(error))
    server = AzuriteServer(tmp_path_factory.mktemp("azurite"), program)
    asyncio.run(server.start())
    yield server
    asyncio.run(server.stop())


class TestMemory(ObjectStoreSuite):
    @pytest.fixture
    def open_store(self):
        bucket = MemoryBucket()
        return lambda: MemoryObjectStore(bucket, RUNTIME)


class TestLocal(ObjectStoreSuite):
    @pytest.fixture
    def open_store(self, tmp_path):
        return lambda: LocalObjectStore(tmp_path / "new" / "objects", RUNTIME)


@pytest.mark.integration
class TestS3(ObjectStoreSuite):
    has_folders: ClassVar[bool] = True  # SeaweedFS keeps objects as files
    prefixes = itertools.count()

    @pytest.fixture
    def open_store(self, seaweed):
        url = seaweed.url(prefix=f"conformance/{next(self.prefixes)}")
        keys = {"access_key_id": seaweed.ACCESS_KEY, "secret_access_key": seaweed.SECRET_KEY}
        return lambda: CloudObjectStore(patient_settings(url, **keys), RUNTIME)


@pytest.mark.slow
class TestMinio(ObjectStoreSuite):
    prefixes = itertools.count()

    @pytest.fixture
    def open_store(self, minio):
        url = minio.url(prefix=f"conformance/{next(self.prefixes)}")
        keys = {"access_key_id": minio.ACCESS_KEY, "secret_access_key": minio.SECRET_KEY}
        return lambda: CloudObjectStore(patient_settings(url, **keys), RUNTIME)

    async def test_facts_agree_between_head_and_list(self, store):
        """Its listings have milliseconds, which the header Last-Modified cannot carry."""
        await store.create(KEY, b"12345")
        head, (listed,) = await store.head(KEY), await listing(store, "logs/")
        assert (head.key, head.size, listed.size) == (KEY, 5, 5)
        assert head.modified_ms == listed.modified_ms // 1000 * 1000

    @IGNORES_IF_MATCH
    async def test_replace_refuses_an_absent_object(self, store):
        await super().test_replace_refuses_an_absent_object(store)

    @IGNORES_IF_MATCH
    async def test_replace_refuses_a_deleted_object_and_an_etag_from_before(self, store):
        await super().test_replace_refuses_a_deleted_object_and_an_etag_from_before(store)


@pytest.mark.slow
class TestAzure(ObjectStoreSuite):
    prefixes = itertools.count()

    @pytest.fixture
    def open_store(self, azurite):
        url = azurite.url(prefix=f"conformance/{next(self.prefixes)}")
        keys = {"account": azurite.ACCOUNT, "account_key": azurite.ACCOUNT_KEY}
        return lambda: CloudObjectStore(patient_settings(url, **keys), RUNTIME)


@pytest.mark.slow
class TestGcs(ObjectStoreSuite):
    @pytest_asyncio.fixture
    async def gcs(self, tmp_path):
        server = GcsServer(tmp_path / "gcs")
        await server.start()
        yield server
        await server.stop()

    @pytest.fixture
    def open_store(self, gcs):
        return lambda: CloudObjectStore(patient_settings(gcs.url("conformance")), RUNTIME)


@pytest.mark.integration
class ForbiddingSuite(CreatingStoreSuite):
    """Services with a header of their own in place of conditions."""

    has_folders: ClassVar[bool] = True  # SeaweedFS is behind them
    scheme: str
    prefixes = itertools.count()

    @pytest_asyncio.fixture
    async def service(self, seaweed):
        proxy = ForbiddingProxy(seaweed.endpoint, f"x-{self.scheme}-forbid-overwrite")
        await proxy.start()
        yield proxy
        await proxy.stop()

    @pytest.fixture
    def open_store(self, seaweed, service):
        url = f"{self.scheme}://bucket/{self.scheme}/{next(self.prefixes)}"
        keys = {"access_key_id": seaweed.ACCESS_KEY, "secret_access_key": seaweed.SECRET_KEY}
        settings = patient_settings(url, endpoint=service.endpoint, **keys)
        return lambda: CloudObjectStore(settings, RUNTIME)


class TestAlibabaOss(ForbiddingSuite):
    scheme = "oss"


class TestTencentCos(ForbiddingSuite):
    scheme = "cos"
