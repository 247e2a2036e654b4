"""The values of the choice "store"."""

import asyncio
import sys
import uuid
from dataclasses import dataclass

from tests.combinations.day.feature import Feature
from tests.kit.servers.etcd import EtcdCluster

import woodpecker as wp
from woodpecker.testing.servers.process import ServerProcess, free_port


@dataclass(frozen=True)
class Location:
    store: str
    metadata: str | None = None

    @property
    def flags(self):
        return ("--store", self.store, *(("--metadata", self.metadata) if self.metadata else ()))

    def create(self):
        with wp.blocking.connect(self.store, metadata=self.metadata) as store:
            store.list_logs()


class Directory(Feature):
    mode = "file"
    checks_uploads = False

    def location(self, day, name):
        """Where a new, empty store of this kind lies."""
        return Location(str(day.directory / name / "store"))

    def check(self, day):
        status = day.shell.json("status")
        unpinned = status["by_mode"][0] if status["by_mode"] else status
        assert unpinned["modes"] == [self.mode]


class Quorum(Directory):
    mode = "quorum"

    def configure(self, day):
        day.shell.run("cluster", "mode", "quorum", "--yes")

    def check(self, day):
        # A restored store has no journals yet, so it writes to the store until it is told otherwise.
        if day.is_restored:
            self.configure(day)
        super().check(day)


class Bucket(Directory):
    """SeaweedFS, because metadata in the bucket needs compare-and-swap."""

    mode = "object"

    def prepare(self, day):
        self._server = day.fixture("seaweed")

    def location(self, day, name):
        return Location(self._server.url(prefix=f"day-{uuid.uuid4().hex}"))


class BucketWithEtcd(Directory):
    """localbucket, which is cheap and has all that segments need.

    A day that archives gets MinIO instead, because only that compares checksums.
    """

    mode = "object"

    def prepare(self, day):
        self._etcd = day.cleanup.enter_context(EtcdCluster(day.directory / "etcd"))
        self.checks_uploads = day.topic.is_archived
        if self.checks_uploads:
            self._minio = day.fixture("minio")
            return
        root, port = day.directory / "s3", free_port()
        (root / "bucket").mkdir(parents=True)
        self._endpoint = f"http://127.0.0.1:{port}"
        argv = [sys.executable, "-m", "woodpecker.bench.fast_server", str(root), f"--port={port}"]
        server = ServerProcess(argv, ready_url=self._endpoint, data_dir=root)
        day.cleanup.callback(lambda: asyncio.run(server.kill()))
        asyncio.run(server.start())

    def location(self, day, name):
        metadata = f"etcd://{self._etcd.endpoints[0]}/{name}"
        if self.checks_uploads:
            return Location(self._minio.url(prefix=f"day-{uuid.uuid4().hex}"), metadata)
        return Location(f"s3://bucket/{name}?endpoint={self._endpoint}", metadata)
