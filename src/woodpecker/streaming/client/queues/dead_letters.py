"""The client through which a node writes dead letters to channels on any member."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.client.write.verbatim import Verbatim, send_each
from woodpecker.streaming.core.queues.dead_letters import DEFAULT_SUFFIX, NO_CHANNEL
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.ports import Dialer, Endpoint
from woodpecker.streaming.settings import StreamSettings

TIMEOUT_S = 30.0

_Letter = tuple[bytes, bytes, str, Properties]
_Outcomes = Sequence[WoodpeckerError | None]


class DeadLetterOutlet:
    """Opens producers for a node. It connects when the first dead letter is due.

    Args:
        dialer: the member's own, which stays open after ``close``.
        address: the member's address, through which the coordinator is found.
    """

    def __init__(
        self, dialer: Dialer, address: str, runtime: Runtime, settings: StreamSettings
    ) -> None:
        self._client = StreamingClient(
            _Borrowed(dialer),
            [address],
            timeout_s=TIMEOUT_S,
            name="dead letters",
            runtime=runtime,
            settings=settings,
        )

    @asynccontextmanager
    async def producer(
        self, channel: str
    ) -> AsyncIterator[Callable[[Sequence[_Letter]], Awaitable[_Outcomes]]]:
        """Yield a function that sends letters and returns the error of each, or None.

        Raises: WoodpeckerError: the channel does not take dead letters now.
        """
        if channel == NO_CHANNEL:
            raise NotFound(
                "the queue has no channel for them, because its creator could not use the default "
                "one: choose one with `woodpecker subscription alter --dead-letters CHANNEL`"
            )
        await self._client.open()
        try:
            target = await self._client.open_channel(channel)
        except NotFound:
            if not channel.endswith(DEFAULT_SUFFIX):
                raise NotFound(
                    f"there is no channel {channel!r}: create it, or choose another one with "
                    "`woodpecker subscription alter`"
                ) from None
            target = await self._client.create_channel(channel, exist_ok=True)
        if target.compaction is not None:
            raise InvalidRequest(
                f"channel {channel!r} is compacted and would keep only one dead letter of each "
                "key: turn compaction off, or choose another one with `woodpecker subscription alter`"
            )
        async with target.producer() as producer:
            yield partial(_send, producer)

    async def close(self) -> None:
        """Release all streams."""
        await self._client.close()


async def _send(producer: Producer, letters: Sequence[_Letter]) -> _Outcomes:
    return await send_each(producer, [Verbatim(*letter) for letter in letters])


class _Borrowed:
    """A dialer that somebody else closes."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer

    def endpoint(self, address: str) -> Endpoint:
        return self._dialer.endpoint(address)

    async def close(self) -> None:
        return None
