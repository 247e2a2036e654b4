"""A record of presence that is written once. The metadata store removes it when the process is gone.

etcd keeps the history of all that is written: beats of an idle cluster would fill it within weeks. So where the
store can, a process announces itself under a lease, whose renewals leave no trace, and reads its own record where
it would have written it. Elsewhere, and beside programs that do not know this, records change with every beat.
"""

from woodpecker.log.metadata.base import Lease, MetadataStore


class Presence:
    """Of one process, at ``key``. One event loop."""

    def __init__(self, store: MetadataStore, key: str, ttl_ms: int) -> None:
        self._store = store
        self._key = key
        self._ttl_ms = ttl_ms
        self._lease: Lease | None = None

    async def show(self, value: bytes) -> bool:
        """Make sure that the sign stands, with ``value`` if it is made now. False: the store has no such signs.

        Raises: Conflict, OutcomeUnknown, Unavailable: try again.
        """
        if not self._store.can_announce:
            return False
        if self._lease is None or self._lease.lost:
            self._lease = await self._store.announce(self._key, value, self._ttl_ms)
        return True

    async def end(self) -> None:
        """Take the sign away at once."""
        lease, self._lease = self._lease, None
        if lease is not None:
            await lease.release()
