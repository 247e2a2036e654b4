"""The interfaces through which the Kafka broker stores its groups, and finds their coordinators.

What ``ports.py`` says about refusals, terms and threads holds here too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from woodpecker.streaming.core.groups.members import ConsumerGroup, MemberRecord
from woodpecker.streaming.core.groups.records import Committed, Generation, Group
from woodpecker.streaming.core.groups.share import ShareGroup, ShareRecord


class ShareLog(Protocol):
    """Stores the share groups that belong to one log. It is a part of ``GroupLog``."""

    @property
    def share_groups(self) -> Mapping[str, ShareGroup]:
        """The share groups as written so far."""

    async def record_shares(self, records: Sequence[ShareRecord]) -> None:
        """Store changes. They are applied before anything is awaited."""

    def check_ownership(self) -> None:
        """Make a leader that was replaced find that out soon."""


class GroupLog(ShareLog, Protocol):
    """Stores the consumer groups that belong to one log, while this member leads that log.

    Writes are durable when they return. Requests can raise KafkaRefusal with NOT_LEADER_OR_FOLLOWER,
    LEADER_NOT_AVAILABLE or REQUEST_TIMED_OUT, after which a retry is safe.
    """

    @property
    def groups(self) -> Mapping[str, Group]:
        """The groups as written so far. Call ``prove`` before reporting one as missing [C7]."""

    @property
    def consumer_groups(self) -> Mapping[str, ConsumerGroup]:
        """The members of those that use the consumer protocol, as written so far."""

    async def prove(self) -> None:
        """Prove that this member led the log after the call began and ``groups`` is durable."""

    async def allow_commits(self) -> None:
        """Return when the log accepts commits, as it does once any group has members."""

    async def commit(self, group: str, offsets: Mapping[int, Committed]) -> None:
        """Commit offsets by vcid and keep the group's other offsets.

        After ``allow_commits``, they are sequenced before anything is awaited.
        A commit that changes nothing is written at most once a day.
        """

    async def record(self, group: str, generation: Generation) -> None:
        """Store a generation of the group. No client may learn of it before this returns [C6]."""

    async def record_members(self, records: Sequence[MemberRecord]) -> None:
        """Store changes to such members, in order and with no other record between them."""

    async def forget(self, group: str, vcids: Sequence[int] | None = None) -> None:
        """Delete committed offsets, or the whole group if ``vcids`` is None."""

    async def ended(self) -> None:
        """Return when this member no longer leads the log. The caller then drops its state.

        Requests that are still waiting must be answered with NOT_COORDINATOR.
        """


class Groups(Protocol):
    """Finds the coordinator and the log of each consumer group.

    The node itself deletes unused groups once the messages at their offsets are gone.
    """

    async def coordinator(self, group: str) -> str:
        """Return the name of the node that coordinates the group.

        Raises:
            KafkaRefusal: LEADER_NOT_AVAILABLE, if no node does at the moment.
        """

    async def committed(self, group: str) -> Mapping[int, Committed]:
        """Ask the group's coordinator, on whichever node, for the committed offsets by vcid.

        This waits while the coordinator moves.

        Raises:
            KafkaRefusal: LEADER_NOT_AVAILABLE.
        """

    async def stable(self, group: str) -> Mapping[int, Committed | None]:
        """Do as ``committed``, but return None where a transaction has a pending offset [C75]."""

    async def wait_for_coordinators(self) -> None:
        """Wait until every group and transactional id has a coordinator, on whichever node.

        Clients ask all brokers for a listing at once. A broker that lists what it coordinates both
        before and after this call leaves no gap for a log that is moving.

        Raises:
            KafkaRefusal: COORDINATOR_LOAD_IN_PROGRESS.
        """

    def log_of(self, group: str) -> GroupLog:
        """Return the group's log if it is led here. Raises: KafkaRefusal: NOT_LEADER_OR_FOLLOWER."""

    def watch(self, on_led: Callable[[GroupLog], None]) -> Callable[[], None]:
        """Call ``on_led`` for each group log that this member leads, now and in the future.

        The callback loads the groups and starts their timers. Return a function that stops the
        calls.
        """
