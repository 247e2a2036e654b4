"""Port: a small key-value store with linearizable reads and compare-and-swap.

Versions are opaque and never repeat for a key, not even after a removal and re-creation. Keys are ASCII, parts joined
by ``/``; values at most 1 MiB. What goes wrong most often in adapters:

- The SDK repeats a conditional write whose answer was lost, and is refused by its own first try. Switch that off:
  after ``OutcomeUnknown`` the caller reads and decides by effect.
- ``Unavailable`` from a write means that it can never take effect. After a time-out or a cut connection nobody
  knows that.
- Reads lag behind. Decisions rest on each of them: a stale answer is worse than an error.

``wait_change`` is a hint, not a stream of events: it may return early, and whoever was woken reads the record.
"""

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from woodpecker.base.lazy_dataclasses import dataclass

# No record ever has this version. A write that expects it tests whether the store accepts writes.
NO_VERSION = "none"
# Nor has any this one. A store that has no conditional removal may take it to mean any version.
ANY_VERSION = "any"


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """One key's value and its version."""

    key: str
    value: bytes
    version: str


class Lease(Protocol):
    """A held lease: a hint that one process works at a time. Never the ground of a safety rule."""

    @property
    def lost(self) -> bool:
        """True once it may have passed to somebody else."""

    async def release(self) -> None:
        """Give it up at once; renewal stops. No error if it is lost already."""


class MetadataStore(Protocol):
    """Where manifests, cursors and leases live."""

    @property
    def url(self) -> str:
        """The store's URL without secrets, for messages."""

    async def get(self, key: str) -> Record | None:
        """Linearizable read. Raises: Unavailable."""

    async def put(self, key: str, value: bytes, *, expect: str | None) -> str:
        """Write if the version is ``expect`` (None: the key must be absent); return the new version.

        Raises:
            Conflict: the condition does not hold.
            OutcomeUnknown: no definite answer; the write may take effect, even later.
            Unavailable: certainly not applied.
        """

    async def remove(self, key: str, *, expect: str) -> bool:
        """Remove the key if the version is ``expect``. False: the store has no conditional removal.

        Such a store may remove the key if ``expect`` is ``ANY_VERSION``. That may take effect much
        later, so it is only for keys that are never written again.

        Raises: Conflict, OutcomeUnknown, Unavailable as in ``put``.
        """

    async def list(
        self, prefix: str, *, start_after: str = "", limit: int = 1000
    ) -> Sequence[Record]:
        """Up to ``limit`` records under ``prefix`` with keys after ``start_after``, sorted by key.

        Fewer than ``limit`` are returned only if there are no more.

        Raises: Unavailable.
        """

    async def wait_change(self, key: str, version: str | None, timeout_ms: int) -> None:
        """Return when the version of ``key`` may differ from ``version``, or after ``timeout_ms``.

        A hint for waiting readers: it may return early, and never raises for a store that is away.
        """

    async def acquire_lease(self, key: str, holder: str, ttl_ms: int) -> Lease | None:
        """Try once to become holder of the lease; renewed in the background until released.

        None: somebody else holds it. A holder that dies is followed within about 2 * ttl_ms.
        Raises: Unavailable.
        """

    @property
    def can_announce(self) -> bool:
        """Whether the store ends leases by itself, without anything being written meanwhile."""

    async def announce(self, key: str, value: bytes, ttl_ms: int) -> Lease:
        """Write a record that goes with this process: ``ttl_ms`` after its last renewal, which writes nothing.

        Only where ``can_announce``. What an earlier process announced there is written over.
        Raises: Conflict, OutcomeUnknown, Unavailable as in ``put``.
        """

    async def close(self) -> None:
        """Release connections and stop renewals."""


@runtime_checkable
class Clustered(Protocol):
    """A ``MetadataStore`` on servers, some of which may hold another copy of the records."""

    async def strangers(self) -> Sequence[str]:
        """Return a message for each endpoint that answers, but is skipped."""

    async def find_marker(self, store_id: str) -> str:
        """Return the key of that store's marker under any prefix that may be read, or ""."""

    async def has_twin(self, url: str, store_id: str) -> bool:
        """Whether other servers at ``url`` answer with another copy of that store's records."""


@runtime_checkable
class KeepsOldValues(Protocol):
    """An optional capability of a ``MetadataStore``. etcd lacks it: its history is its operator's."""

    async def scrub(self, prefixes: Sequence[str]) -> None:
        """Remove every replaced or removed value of these keys, or below those that end in a slash.

        Raises: Unavailable: some may be left, so call it again.
        """


async def scrub_records(store: MetadataStore, prefixes: Sequence[str]) -> None:
    """Scrub a store that can be scrubbed. Raises: as ``KeepsOldValues.scrub``."""
    if isinstance(store, KeepsOldValues):
        await store.scrub(prefixes)
