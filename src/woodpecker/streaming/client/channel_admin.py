"""The methods of a channel that look at and trim its messages and administer its readers."""

import logging
from dataclasses import replace
from functools import partial
from types import EllipsisType

from woodpecker.base.runtime.waves import together
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.rules import guests
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout, origin_of
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.queues.admin import QueueAdmin
from woodpecker.streaming.client.read.backwards import last_of
from woodpecker.streaming.client.read.bounds import StartInput, parse_lasting_start
from woodpecker.streaming.client.replicas import descriptions
from woodpecker.streaming.client.replicas.descriptions import ReplicaDescription
from woodpecker.streaming.client.subscriptions.admin import (
    Lag,
    SubscriptionAdmin,
    SubscriptionProgress,
    SubscriptionState,
    sum_of,
)
from woodpecker.streaming.client.trimming import ChannelTrim, all_of, trim
from woodpecker.streaming.client.write.conditions import Since, condition_of
from woodpecker.streaming.core.channels.expiry import expire_after_s
from woodpecker.streaming.core.values import ANYTHING, Boundary, Position, Start, Where
from woodpecker.streaming.requests.finishing import FinishChannel
from woodpecker.streaming.requests.replicas import DeleteReplica, ReplicaRef

_log = logging.getLogger("woodpecker.replica")


class ChannelAdmin(QueueAdmin):
    """The base of ``Channel``."""

    def __init__(self, env: Environment, lanes: Lanes, layout: Layout) -> None:
        super().__init__(env, lanes, layout)
        self._info = layout.first
        self.name = self._info.name

    async def finish(self, *, unchanged_since: Since | EllipsisType = ...) -> None:
        """Close the channel to further messages, for good. A second call has no effect.

        Later writes raise ``ChannelFinished``, and so does the commit of an open transaction. Readers
        and subscriptions end after the last message. Flush your own producers first.

        Args:
            unchanged_since: Finish it only if nothing was written after this position, boundary or
                bookmark, and no transaction is open.
        Raises:
            Conflict: The condition does not hold. Nothing was changed.
            InvalidRequest: The channel has several partitions or is a mirror, or you lack the
                permission ``manage``.
            NotFound: The channel was deleted.
            Unavailable: The service is unreachable.
            OutcomeUnknown: The channel may have been finished. It is safe to repeat the call.
        """
        request = FinishChannel(name=self.name, vcid=self._info.vcid)
        if unchanged_since is not ...:
            at = condition_of(unchanged_since, (), 0, self._env.settings).boundary(0)
            since = Position(at.seq, at.index, term=at.term)
            request = replace(request, unchanged_since=since, origin=at.origin)
        await ask_coordinator(self._env, request, f"finish channel {self.name!r}", changes=True)

    async def is_finished(self) -> bool:
        """Ask whether the channel has been finished.

        Raises:
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        return (await self._layout.read_point(self._info)).is_finished

    @property
    def expire_after_s(self) -> int | None:
        """The time without a write after which the channel is deleted, or None if it never is."""
        return expire_after_s(self._info.attributes)

    async def subscriptions(self) -> list[SubscriptionState]:
        """Return the state of each subscription in each partition, sorted by name.

        Raises:
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        found = await together(SubscriptionAdmin.all, await self._admins())
        states = [
            replace(state, partition=at, position=self._with_origin(state.position, at))
            for at, partition_states in enumerate(found)
            for state in partition_states
        ]
        return sorted(states, key=lambda state: (state.name, state.partition))

    async def lag(self, cursor: str, *, count_for_s: float = 5.0) -> Lag:
        """Measure the backlog of a subscription by counting its unacknowledged messages.

        Args:
            cursor: The name of the subscription.
            count_for_s: Stop counting after this time. The result is then a lower bound.
        Raises:
            NotFound: The subscription or the channel does not exist.
            OutOfRange: The subscription's next message has been removed.
            Unavailable: No leader answered in time.
        """
        admins = await self._admins()
        return sum_of(await together(lambda admin: admin.lag(cursor, count_for_s), admins))

    async def count(self, start: StartInput = "earliest", *, count_for_s: float = 5.0) -> Lag:
        """Count the messages from ``start`` to the end of the channel by reading them.

        Args:
            start: Where to start, as in ``consume``.
            count_for_s: Stop counting after this time. The result is then a lower bound.
        Raises:
            InvalidRequest: ``start`` is invalid.
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        begin, admins = await self._from(start)
        return sum_of(await together(lambda admin: admin.count_from(begin, count_for_s), admins))

    async def last(self, n: int, *, where: Where = ANYTHING) -> list[Message]:
        """Return the newest ``n`` messages, oldest first, or all of them if there are fewer.

        They are those with which a ``consume`` would end now, so they stop before an open Kafka
        transaction. The channel is read from its end, so the cost does not grow with its size,
        unless ``where`` skips much. Several partitions are merged by their messages' ticks.

        Args:
            n: How many messages, up to 10,000.
            where: A filter that the server applies before the messages are counted.
        Raises:
            InvalidRequest: An argument is invalid, or you may not read the channel.
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        return await last_of(self._env, self._lanes, self._layout, n, where)

    async def reset_subscription(self, cursor: str, start: StartInput) -> Boundary:
        """Move a subscription to ``start``, which takes the same values as in ``consume``.

        A consumer that has an ordinary subscription open gets ``Fenced``. The workers of a shared
        subscription continue at the new position.

        Returns:
            The new position. With several partitions, it is the position in the first one.
        Raises:
            NotFound: There is no such subscription.
            InvalidRequest: ``start`` is invalid.
            OutOfRange: ``start`` is outside the messages that the channel holds.
            Unavailable: No leader answered in time.
        """
        begin, admins = await self._from(start)
        if admins[1:] and any(queue.is_ordered for queue in await admins[0].queues(cursor)):
            await together(lambda admin: admin.check_key_order(cursor, begin), admins)
        return self._with_origin(
            (await together(lambda admin: admin.reset(cursor, begin), admins))[0]
        )

    async def trim(
        self,
        before: StartInput,
        *,
        dry_run: bool = False,
        force: bool = False,
        count_for_s: float = 5.0,
    ) -> ChannelTrim:
        """Remove the messages before a position or a time, for all readers.

        They disappear at once, and their space is freed later in the background.

        The trim stops at the holder that is furthest behind, so it keeps what a subscription, a
        queue, a replica, a sink, a Kafka group or a share group still needs. The report's
        ``held_by`` then names it.

        Args:
            before: The first message to keep, given like ``start`` in ``consume``. A transaction or
                a Kafka batch is never split.
            dry_run: Report what would be removed, and change nothing.
            force: Pass all holders. Subscriptions that were behind raise ``OutOfRange`` until
                they are reset, and a replica whose newest snapshot is behind loses its state.
            count_for_s: Stop counting the removed messages after this time. Counting reads them, so
                pass 0 for a quick trim if you do not need their number.
        Raises:
            InvalidRequest: ``before`` is invalid, the channel is a mirror, or you may not both
                manage and read it.
            OutOfRange: ``before`` is beyond the end of the channel.
            Conflict: A holder that you may not see, or a new one, needs the messages.
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        begin, admins = await self._from(before)
        trim_one = partial(trim, start=begin, dry_run=dry_run, force=force, count_for_s=count_for_s)
        result = all_of(await together(trim_one, admins))
        return replace(result, position=self._with_origin(result.position))

    async def delete_subscription(self, cursor: str) -> None:
        """Delete a subscription if it exists, so that it stops holding back retention."""
        # Partition 0 comes first, because added partitions inherit from it [C152].
        await self._admin_of(self._info).delete(cursor)
        _, *others = await self._layout.settle(cursor, waits=self._layout.is_whole)
        await together(lambda info: self._admin_of(info).delete(cursor), others)

    async def replicas(self) -> list[ReplicaDescription]:
        """Describe the replicas that have snapshots, hold messages or run, sorted by name.

        A whole channel also gives the replicas of its single partitions.

        Raises:
            NotFound: The channel was deleted.
            Unavailable: The service is unreachable.
        """
        return await descriptions.replicas_in(self._env, self._layout)

    async def delete_replica(
        self, name: str, *, force: bool = False, missing_ok: bool = False
    ) -> None:
        """Delete a replica's snapshots, and stop keeping messages for it.

        If a backup is running, that takes effect once it has ended. Parts in a log of another store
        stay there, and a warning names them.

        Args:
            name: The name of the replica.
            force: Delete it even if one of its nodes runs, or if it has the only state of a channel
                that has lost its first messages.
            missing_ok: Succeed if there is no such replica.
        Raises:
            NotFound: There is no such replica, and ``missing_ok`` is false.
            InvalidRequest: The deletion needs ``force``, or you may not change the replica.
            Unavailable: The service is unreachable.
            OutcomeUnknown: The replica may have been deleted. Repeat the call with
                ``missing_ok=True``.
        """
        if type(force) is not bool:
            raise InvalidRequest(f"force={force!r}: use True or False")
        first = self._layout.first
        ref = ReplicaRef(
            channel=first.name,
            name=check_name(name, "replica"),
            vcid=first.vcid,
            is_whole=self._layout.is_whole,
        )
        request, what = DeleteReplica(replica=ref, force=force), f"delete replica {name!r}"
        try:
            reply = await ask_coordinator(self._env, request, what, changes=True)
        except NotFound:
            if not missing_ok:
                raise
            return
        for folder in reply.left:
            _log.warning(
                "replica %r is deleted, but the service cannot reach log %r in %s: to delete its "
                "snapshots, run `woodpecker cursor delete %s %s --force` with that store",
                name, folder.log, folder.store, folder.log, guests.cursor_name(folder.prefix),
            )  # fmt: skip

    def _with_origin(self, position: Position, index: int = 0) -> Boundary:
        return position.boundary_of(origin_of(self._layout.partitions[index]))

    async def _progress(self, cursor: str) -> SubscriptionProgress:
        """Return what a subscription has finished in the first partition."""
        return await self._admin_of(self._layout.first).progress(cursor)

    async def _admins(self) -> list[SubscriptionAdmin]:
        return [self._admin_of(info) for info in await self._layout.current()]

    async def _from(self, start: StartInput) -> tuple[Start, list[SubscriptionAdmin]]:
        """Parse a position, and return it with the partitions that it applies to."""
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        admins = await self._admins()
        self._layout.check_positions(begin)
        return begin, admins
