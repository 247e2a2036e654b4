"""The methods of a channel that only shared subscriptions have."""

import asyncio
from functools import partial

from woodpecker.base.runtime.waves import together
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.locating import locate
from woodpecker.streaming.client.queues.opening import SharedOptions, open_all
from woodpecker.streaming.client.queues.redrive import Redrive, Redriving, count_letters
from woodpecker.streaming.client.queues.state import QueueState, state_of, total_of
from woodpecker.streaming.client.subscriptions.admin import Lag, SubscriptionAdmin, sum_of
from woodpecker.streaming.core.queues.dead_letters import DEFAULT_SUFFIX, NO_CHANNEL
from woodpecker.streaming.core.write.admission import gone
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import QueueReport


class QueueAdmin:
    """The methods of ``Channel`` that administer shared subscriptions."""

    def __init__(self, env: Environment, lanes: Lanes, layout: Layout) -> None:
        self._env = env
        self._lanes = lanes
        self._layout = layout

    async def describe_queue(self, cursor: str) -> QueueState:
        """Return the settings and counts of a shared subscription, summed over the partitions.

        Raises:
            NotFound: The subscription or the channel does not exist.
            InvalidRequest: The subscription is not shared, or you lack a permission.
            Unavailable: No leader answered in time.
        """
        return total_of([state_of(report) for _, report in await self._reports(cursor)])

    async def alter_queue(
        self,
        cursor: str,
        *,
        ack_wait_s: float | None = None,
        max_deliveries: int | None = None,
        dead_letters: str | None = None,
    ) -> QueueState:
        """Change the given settings of a shared subscription, and return its new state.

        ``subscribe`` describes the settings. The errors include those of ``describe_queue``.

        Raises:
            OutcomeUnknown: The change may have reached only some partitions. Repeat the call.
        """
        options = SharedOptions(
            ack_wait_s=ack_wait_s, max_deliveries=max_deliveries, dead_letters=dead_letters
        )
        request = options.request(cursor, None, None)
        known = [info for info, _ in await self._reports(cursor)]
        await open_all(self._env, known, request)
        if self._layout.is_whole:
            # Partitions that are being added may have inherited the previous settings [C152].
            await self._layout.settle(cursor, waits=True)
            vcids = {info.vcid for info in known}
            added = [info for info, _ in await self._reports(cursor) if info.vcid not in vcids]
            await open_all(self._env, added, request)
        return await self.describe_queue(cursor)

    async def _count_dead_letters(self, cursor: str, target: str, count_for_s: float) -> Lag:
        """Count the letters in the channel ``target`` that ``redrive`` would find."""
        first = self._layout.first
        try:
            holders = [self._admin_of(info) for info in await locate(self._env, target)]
        except NotFound:
            return Lag(messages=0, bytes=0, seconds=0.0, is_exact=True)
        count = partial(
            count_letters,
            channel=first.topic or first.name,
            subscription=cursor,
            count_for_s=count_for_s,
        )
        return sum_of(await together(count, holders))

    async def redrive(
        self, cursor: str, *, dead_letters: str | None = None, accept_missing: bool = False
    ) -> Redrive:
        """Send the dead letters of a shared subscription back to it.

        It delivers their messages again with the same ids, also if the channel no longer has them.
        No other reader gets them again. Dead letters that an earlier call sent back are left out,
        and so are those that arrive during this call. The errors include those of
        ``describe_queue``.

        Args:
            cursor: The name of the subscription.
            dead_letters: The channel to read the dead letters from. The default is the
                subscription's current dead-letter channel.
            accept_missing: Whether later calls stop counting the letters that this one skips.
        Raises:
            InvalidRequest: There is no dead-letter channel, you may not reset the subscription, too
                many redriven jobs wait, or this handle does not cover all partitions. Also if an
                original is gone and you may not write to the channel.
            NotFound: The subscription has given up jobs, but no redrive has found a letter.
            OutcomeUnknown: Some letters may have been sent back. Repeat the call.
            Fenced: Another redrive of this subscription has started.
        """
        first = self._layout.first
        if not self._layout.is_whole and (first.topic or first.partitions > 1):
            raise InvalidRequest(
                f"dead letters go back to a whole channel: open {first.topic or first.name!r}"
            )
        reports = await self._reports(cursor)
        state = total_of([state_of(report) for _, report in reports])
        target = dead_letters or state.dead_letters
        if target == NO_CHANNEL:
            raise InvalidRequest(
                f"subscription {cursor!r} has no dead-letter channel yet: choose one with "
                "`woodpecker subscription alter`, and its rejected messages go there"
            )
        if not target:
            raise InvalidRequest(
                f"subscription {cursor!r} has no dead-letter channel, so nothing was kept"
            )
        # Partitions may have been added since this handle was opened.
        sources = await locate(self._env, first.name)
        if sources[0].vcid != first.vcid:
            raise NotFound(gone(first.vcid).message)
        try:
            holders = [self._admin_of(info) for info in await locate(self._env, target)]
        except NotFound:
            if dead_letters or not (accept_missing or target.endswith(DEFAULT_SUFFIX)):
                raise
            holders = []  # the default channel is created for the first letter
        numbers = {info.vcid: number for number, info in enumerate(sources)}
        by_number = {numbers[info.vcid]: one for info, one in reports if info.vcid in numbers}
        run = Redriving(self._env, sources, cursor, by_number)
        return await run.run(holders, accept_missing=accept_missing)

    def _admin_of(self, info: ChannelInfo) -> SubscriptionAdmin:
        return SubscriptionAdmin(self._env, self._lanes.consume(info.pchannel), info)

    async def _reports(self, name: str) -> list[tuple[ChannelInfo, QueueReport]]:
        """Return the partitions that have the queue."""
        if not isinstance(name, str) or not name:
            raise InvalidRequest(f"a subscription name must be a non-empty str, not {name!r}")
        infos = await self._layout.current()
        lists = await asyncio.gather(*(self._admin_of(info).queues(name) for info in infos))
        found = [(info, report) for info, ones in zip(infos, lists, strict=True) for report in ones]
        if found:
            return found
        first = self._layout.first
        if any(state.cursor == name for state in await self._admin_of(first).states()):
            raise InvalidRequest(
                f"subscription {name!r} is not shared, so it has no workers, settings or dead letters"
            )
        raise NotFound(
            f"channel {first.name!r} has no subscription {name!r}: "
            f"see `woodpecker subscription list {first.name}`"
        )
