"""The share sessions of a server, and the acknowledgements in their requests."""

import asyncio
from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from woodpecker.kafka.backend.shared_partition import QueueWorker
from woodpecker.kafka.wire import share_fetch_api as api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.queues.spans import Range

EPOCH_MAX = 0x7FFFFFFF
# A gap is an offset for which the client found no record, so it is finished too.
_DISPOSITIONS = {
    api.GAP: Disposition.ACK,
    api.ACCEPT: Disposition.ACK,
    api.RELEASE: Disposition.NACK,
    api.REJECT: Disposition.REJECT,
    api.RENEW: Disposition.EXTEND,
}

Key = tuple[bytes, int]  # a topic's id, and the index of a partition


class Owner(NamedTuple):
    """Names a session. Member ids are no secret, so the user is part of the name [C760]."""

    user: str
    is_cluster: bool
    group: str
    member: str


class ShareSession:
    """Remembers the partitions from which a group member fetches, and holds its locks.

    It ends with the connection that opened it, so a connection's death releases the locks, and
    there are never more sessions than connections.

    Attributes:
        owner: Whose it is, or None once it has ended.
        fetching: Is held by the fetch that is taking messages, which may come on any connection.
        wanted: The partitions to fetch from, in the order in which the next fetch tries them.
        attached: Also has those that are no longer wanted, for as long as the client holds locks.
    """

    def __init__(self, owner: Owner | None, newest: dict[Owner, ShareSession]) -> None:
        self.owner = owner
        self.fetching = asyncio.Lock()
        self.wanted: dict[Key, None] = {}
        self.attached: dict[Key, QueueWorker] = {}
        self._newest = newest
        self._epoch = api.OPEN + 1

    def advance(self, epoch: int) -> None:
        """Count a request that continues or ends the session. Raises: KafkaRefusal."""
        if epoch != api.OPEN and self.owner is None:
            text = "this member has no session here, or the connection that opened it has closed"
            raise KafkaRefusal(Error.SHARE_SESSION_NOT_FOUND, text)
        if epoch == api.OPEN or epoch not in (self._epoch, api.CLOSE):
            text = f"the session's next epoch is {self._epoch}, not {epoch}"
            raise KafkaRefusal(Error.INVALID_SHARE_SESSION_EPOCH, text)
        self._epoch = self._epoch % EPOCH_MAX + 1

    def attach(self, key: Key, partition: QueueWorker) -> None:
        """Keep a partition, unless another connection has ended the session meanwhile."""
        if self.owner is None:
            partition.close(is_clean=True)
        else:
            self.attached[key] = partition

    def detach(self, key: Key, *, is_clean: bool = True) -> None:
        """Return the messages that the client holds in a partition."""
        if (partition := self.attached.pop(key, None)) is not None:
            partition.close(is_clean=is_clean)

    def detach_ended(self) -> None:
        """Detach from the partitions whose locks are gone, for example with their leader."""
        for key in [key for key, partition in self.attached.items() if partition.ended is not None]:
            self.detach(key)

    def tidy(self) -> None:
        """Detach from the partitions that are no longer needed, and let another one go first."""
        for key in [key for key in self.attached if key not in self.wanted]:
            if not self.attached[key].held:
                self.detach(key)
        if self.wanted:
            first = next(iter(self.wanted))
            self.wanted[first] = self.wanted.pop(first)

    def close(self, *, is_clean: bool = True) -> None:
        """End the session, if there is one, and return all messages that the client holds."""
        for key in list(self.attached):
            self.detach(key, is_clean=is_clean)
        self.wanted.clear()
        if self.owner is not None and self._newest.get(self.owner) is self:
            del self._newest[self.owner]
        self.owner = None


NO_SESSION = ShareSession(None, {})


class ShareSessions:
    """Finds the session of a member for a request on any of the server's connections."""

    def __init__(self) -> None:
        self._newest: dict[Owner, ShareSession] = {}

    def __len__(self) -> int:
        return len(self._newest)

    def open(self, owner: Owner) -> ShareSession:
        """Begin a session. The caller closes it when its connection ends."""
        session = self._newest[owner] = ShareSession(owner, self._newest)
        return session

    def find(self, owner: Owner, own: ShareSession) -> ShareSession:
        """Return the member's newest session, or ``NO_SESSION``.

        A member may have opened several, so the connection's ``own`` one comes first.
        """
        return own if own.owner == owner else self._newest.get(owner, NO_SESSION)


def dispositions_of(
    batches: Sequence[api.AcknowledgementBatch], *, may_renew: bool
) -> dict[Disposition, list[Range]]:
    """Return the ranges of offsets for each kind of acknowledgement. Raises: KafkaRefusal."""
    found: dict[Disposition, list[Range]] = {}
    reached = 0
    for batch in batches:
        first, end, types = batch.first_offset, batch.last_offset + 1, batch.acknowledge_types
        if not reached <= first < end or len(types) not in (1, end - first):
            text = "acknowledgements must ascend, with one type for a batch or for each offset"
            raise KafkaRefusal(Error.INVALID_REQUEST, text)
        for kind, run in groupby(types):
            if kind not in _DISPOSITIONS or (kind == api.RENEW and not may_renew):
                raise KafkaRefusal(
                    Error.INVALID_REQUEST, f"this request has no acknowledge type {kind}"
                )
            reached = end if len(types) == 1 else first + len(list(run))
            found.setdefault(_DISPOSITIONS[kind], []).append((first, reached))
            first = reached
    return found
