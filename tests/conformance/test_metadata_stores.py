"""The suite of metadata stores, on all of ours."""

import itertools
from pathlib import Path
from typing import ClassVar

import pytest
from tests.conformance.patience import patient_settings
from tests.conformance.stepped import SteppedRuntime
from tests.kit.conformance.metadata_store import MetadataStoreSuite
from tests.kit.servers.etcd import EtcdCluster

from woodpecker.base.host.programs import HOW_TO_GET_ETCD, find_etcd, find_newer_etcd
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import Conflict
from woodpecker.log.metadata.etcd import EtcdMetadata
from woodpecker.log.metadata.memory import MemoryMetadata, MemoryRecords
from woodpecker.log.metadata.objects import ObjectMetadata
from woodpecker.log.metadata.sqlite import SqliteMetadata
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore

RUNTIME = SystemRuntime()


class _OwnLeases(MetadataStoreSuite):
    """For stores whose leases we time ourselves. The tests of those leases move the clock."""

    @pytest.fixture
    def runtime(self, request):
        return SteppedRuntime() if "pass_ms" in request.fixturenames else RUNTIME

    @pytest.fixture
    def pass_ms(self, runtime):
        return runtime.pass_ms


class TestMemory(_OwnLeases):
    @pytest.fixture
    def open_store(self, runtime):
        records = MemoryRecords()
        return lambda: MemoryMetadata(runtime, records)


class TestSqlite(_OwnLeases):
    @pytest.fixture
    def open_store(self, runtime, tmp_path):
        return lambda: SqliteMetadata(tmp_path / "new" / "metadata.db", runtime)


class TestObjects(_OwnLeases):
    removes: ClassVar[bool] = False

    @pytest.fixture
    def open_store(self, runtime):
        bucket = MemoryBucket()
        return lambda: ObjectMetadata(MemoryObjectStore(bucket, RUNTIME), runtime)


@pytest.mark.integration
class TestObjectsInDirectory(_OwnLeases):
    removes: ClassVar[bool] = False

    @pytest.fixture
    def open_store(self, runtime, tmp_path):
        return lambda: ObjectMetadata(LocalObjectStore(tmp_path / "objects", RUNTIME), runtime)


@pytest.mark.integration
class TestObjectsOnS3(_OwnLeases):
    removes: ClassVar[bool] = False
    has_folders: ClassVar[bool] = True  # SeaweedFS keeps objects as files
    contenders: ClassVar[int] = 2  # and has each wait for seconds when many write one key
    prefixes = itertools.count()

    @pytest.fixture
    def open_store(self, runtime, seaweed):
        url = seaweed.url(prefix=f"metadata/{next(self.prefixes)}")
        keys = {"access_key_id": seaweed.ACCESS_KEY, "secret_access_key": seaweed.SECRET_KEY}
        return lambda: ObjectMetadata(
            CloudObjectStore(patient_settings(url, **keys), RUNTIME), runtime
        )


@pytest.mark.slow
class TestObjectsOnMinio(_OwnLeases):
    removes: ClassVar[bool] = False
    has_folders: ClassVar[bool] = True  # MinIO keeps objects as folders
    prefixes = itertools.count()

    @pytest.fixture
    def open_store(self, runtime, minio):
        url = minio.url(prefix=f"metadata/{next(self.prefixes)}")
        keys = {"access_key_id": minio.ACCESS_KEY, "secret_access_key": minio.SECRET_KEY}
        return lambda: ObjectMetadata(
            CloudObjectStore(patient_settings(url, **keys), RUNTIME), runtime
        )

    @pytest.mark.xfail(strict=True, reason="it ignores If-Match for an absent object")
    async def test_put_refuses_the_version_of_a_removed_key(self, store):
        await super().test_put_refuses_the_version_of_a_removed_key(store)

    async def test_put_refuses_any_other_version(self, store):
        """MinIO ignores If-Match for an absent object, so this tries only a record that exists."""
        first = await store.put("meta/a", b"one", expect=None)
        second = await store.put("meta/a", b"two", expect=first)
        for wrong in (first, None, "no version of this store", "0", ""):
            with pytest.raises(Conflict):
                await store.put("meta/a", b"three", expect=wrong)
        assert (await store.get("meta/a")).version == second


@pytest.mark.integration
class _Etcd(MetadataStoreSuite):
    lease_ttl_ms: ClassVar[int] = 2000
    prefixes = itertools.count()

    def opener(self, cluster: EtcdCluster):
        prefix = f"woodpecker/{next(self.prefixes)}"
        return lambda: EtcdMetadata(cluster.endpoints, prefix, RUNTIME)


@pytest.mark.slow
class TestEtcd(_Etcd):
    @pytest.fixture
    def open_store(self, newer_etcd):
        return self.opener(newer_etcd)


@pytest.mark.needs_etcd34
class TestEtcd34(_Etcd):
    @pytest.fixture
    def open_store(self, system_etcd):
        return self.opener(system_etcd)


@pytest.fixture(scope="module")
def newer_etcd(tmp_path_factory: pytest.TempPathFactory):
    with _cluster(tmp_path_factory, find_newer_etcd()) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def system_etcd(tmp_path_factory: pytest.TempPathFactory):
    with _cluster(tmp_path_factory, find_etcd()) as cluster:
        yield cluster


def _cluster(tmp_path_factory: pytest.TempPathFactory, binary: Path | None) -> EtcdCluster:
    if binary is None:
        pytest.skip(HOW_TO_GET_ETCD)
    return EtcdCluster(tmp_path_factory.mktemp("etcd"), binary=binary)
