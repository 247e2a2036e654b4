"""Membership in a Kafka group with the classic protocol, for all of the benchmarks' own clients."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

from woodpecker.bench.error_codes import check
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire.errors import Error

# The coordinator passes subscriptions and assignments on, so members that read nothing send this.
_FILLER = bytes(10)
_NO_TOPICS = groups.Protocol(name="range", metadata=_FILLER)
_JOIN_AGAIN = (Error.MEMBER_ID_REQUIRED, Error.REBALANCE_IN_PROGRESS)

Ask = Callable[[Any], Awaitable[Any]]
"""Sends a request to the group's coordinator, and returns its response."""

Assign = Callable[[int], Awaitable[list[bytes]]]
"""Returns an assignment for each of so many members. Only the group's leader calls it."""


class Joined(NamedTuple):
    """The result of joining. Only the leader learns the group's size, and the others get 0."""

    assignment: bytes
    group_size: int


async def _assign_nothing(group_size: int) -> list[bytes]:
    return [_FILLER] * group_size


class Membership:
    """A member's id and generation, and the requests that carry them. It has no connection."""

    def __init__(
        self,
        group: str,
        *,
        session_ms: int,
        rebalance_ms: int,
        protocol: groups.Protocol = _NO_TOPICS,
    ) -> None:
        self._group, self._protocol = group, protocol
        self._session_ms, self._rebalance_ms = session_ms, rebalance_ms
        self._id, self._generation = "", -1

    async def join(self, ask: Ask, assign: Assign = _assign_nothing) -> Joined:
        """Join until a generation has its assignments. Raises: Unavailable."""
        while True:
            joined = await ask(self._join_request())
            is_unknown = joined.error_code == Error.UNKNOWN_MEMBER_ID
            self._id = "" if is_unknown else joined.member_id or self._id
            if must_join(joined.error_code):
                continue
            self._generation = joined.generation_id
            ids = sorted(one.member_id for one in joined.members)
            shares = await assign(len(ids)) if ids else []
            synced = await ask(self._sync_request(dict(zip(ids, shares, strict=True))))
            if not must_join(synced.error_code):
                return Joined(synced.assignment, len(ids))

    def _join_request(self) -> groups.JoinGroupRequest:
        return groups.JoinGroupRequest(
            group_id=self._group,
            session_timeout_ms=self._session_ms,
            rebalance_timeout_ms=self._rebalance_ms,
            member_id=self._id,
            protocol_type="consumer",
            protocols=[self._protocol],
        )

    def _sync_request(self, shares: Mapping[str, bytes]) -> groups.SyncGroupRequest:
        return groups.SyncGroupRequest(
            group_id=self._group,
            generation_id=self._generation,
            member_id=self._id,
            assignments=[
                groups.SyncedAssignment(member_id=member, assignment=share)
                for member, share in shares.items()
            ],
        )

    def heartbeat_request(self) -> groups.HeartbeatRequest:
        """Return a heartbeat, which is valid until the member joins again."""
        return groups.HeartbeatRequest(
            group_id=self._group, generation_id=self._generation, member_id=self._id
        )

    def commit_request(self, topic: str, offsets: Mapping[int, int]) -> groups.OffsetCommitRequest:
        """Return a request that commits these offsets, which are given by partition."""
        partitions = [
            groups.CommittedPartition(partition_index=partition, committed_offset=offset)
            for partition, offset in offsets.items()
        ]
        return groups.OffsetCommitRequest(
            group_id=self._group,
            generation_id_or_member_epoch=self._generation,
            member_id=self._id,
            topics=[groups.CommittedTopic(name=topic, partitions=partitions)],
        )

    def leave_request(self) -> groups.LeaveGroupRequest:
        """Return a request to leave. It names a single member, so send it in version 2 or older."""
        return groups.LeaveGroupRequest(group_id=self._group, member_id=self._id)


def must_join(code: int) -> bool:
    """Return whether an answer tells the member to join again. Raises: Unavailable: other errors."""
    if code not in _JOIN_AGAIN:
        check(code)
    return bool(code)
