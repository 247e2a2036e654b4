"""Reports new subscriptions to the coordinator, which adds them to partitions that lack them.

A client that cannot reach the coordinator subscribes only to the partitions that it saw when it
opened the channel.
"""

import logging
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.node.relay import Relay
from woodpecker.streaming.requests import ScopeSubscription

# Lets the client finish first, so that its own start applies in every partition that it knows.
DELAY_MS = 10_000.0
_TEMPORARY = (ErrorCode.LATER, ErrorCode.UNAVAILABLE, ErrorCode.UNKNOWN)

_log = logging.getLogger("woodpecker.streaming")


class NewSubscriptions:
    """Sends one report for each channel, however many subscriptions were created in it."""

    def __init__(self, runtime: Runtime, relay: Relay | None) -> None:
        self._runtime = runtime
        self._relay = relay
        self._scope = Scope(runtime)
        self._due_ms: dict[int, float] = {}

    def note(self, vcid: int, channel: str) -> None:
        """Note that a subscription was created in a channel."""
        if self._relay is None:
            return
        if vcid not in self._due_ms:
            self._scope.loop(
                partial(self._report, self._relay, vcid, channel), f"subscriptions of {channel}"
            )
        self._due_ms[vcid] = self._runtime.monotonic_ms() + DELAY_MS

    async def close(self) -> None:
        """Drop the reports that are not sent yet."""
        self._relay = None
        await self._scope.close()

    async def _report(self, relay: Relay, vcid: int, channel: str) -> None:
        request = ScopeSubscription(name=channel, vcid=vcid, subscription="", completes=True)
        while vcid in self._due_ms:
            due_ms = self._due_ms[vcid]
            await self._runtime.sleep_ms(DELAY_MS)
            # Another subscription is being created, and may not have reached all partitions yet.
            if due_ms != self._due_ms[vcid]:
                continue
            try:
                await relay.assign(request)
            except Refused as error:
                _log.debug("subscriptions of channel %r were not completed: %s", channel, error)
                if error.refusal.kind in _TEMPORARY:
                    continue
            if due_ms == self._due_ms[vcid]:
                del self._due_ms[vcid]
