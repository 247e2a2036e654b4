"""The adapters of one simulated client, whose logs are of kind ``object``."""

from woodpecker.app.store.marker import check_store
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest
from woodpecker.log.environment import Environment
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.rules.ids import Kind
from woodpecker.log.segments.base import SegmentStore
from woodpecker.log.segments.object.store import ObjectSegments
from woodpecker.log.storage.base import ObjectStore
from woodpecker.observability.base import Observer


class SimAdapters:
    """What ``app/client.py`` puts together for a real client."""

    def __init__(
        self,
        *,
        runtime: Runtime,
        observer: Observer,
        objects: ObjectStore,
        records: MetadataStore,
    ) -> None:
        self._runtime = runtime
        self._observer = observer
        self._objects = objects
        self._records = records
        self._in_bucket = ObjectSegments(objects, runtime)

    async def open(self) -> Environment:
        """Reach the store; for ``Client``."""
        await check_store(
            self._objects, self._records, new_id=self._runtime.token(), may_create=True
        )
        return Environment(
            url=self._objects.url,
            runtime=self._runtime,
            observer=self._observer,
            catalog=Catalog(self._records, self._runtime),
            adapters=self,
        )

    async def close(self) -> None:
        """For ``Client``."""
        await self._in_bucket.close()
        await self._records.close()
        await self._objects.close()

    @property
    def default_kind(self) -> Kind:
        return Kind.OBJECT

    def objects(self, storage: str) -> ObjectStore:
        return self._objects

    def segments(self, kind: Kind, storage: str) -> SegmentStore:
        self.check_kind(kind, storage)
        return self._in_bucket

    def check_kind(self, kind: Kind, storage: str) -> None:
        if kind is not Kind.OBJECT:
            raise InvalidRequest(
                f"the simulator has no disks or nodes for mode '{kind}': use 'object'"
            )

    def next_kind(self, kind: Kind, storage: str) -> Kind:
        return kind

    async def admit(self, storage: str) -> str:
        return storage
