"""The way in: channels of one streaming service."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Self

from woodpecker.core.ids import check_name
from woodpecker.errors import Closed, InvalidRequest, NotFound
from woodpecker.runtime.runtime import Runtime, SystemRuntime
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.client.calls import ask_coordinator
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.environment import HOW_TO_OPEN, Environment
from woodpecker.streaming.client.lanes import Lanes
from woodpecker.streaming.client.locating import locate, partitions_of
from woodpecker.streaming.client.messages import Payload, as_bytes
from woodpecker.streaming.client.policy import (
    Compaction,
    as_attributes,
    check_applied,
    checked_amount,
    settings_in,
)
from woodpecker.streaming.client.routing import Routing
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests import (
    Broadcast,
    ChangeChannel,
    CreateChannel,
    DeleteChannel,
    ListChannels,
)
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

TIMEOUT_S = 60.0
CREATE_AT_ONCE = 128


class StreamingClient:
    """A connection to a streaming service; use it in ``async with``, or ``open`` and ``close`` it.

    It finds out by itself who serves what, and follows when that changes.
    Concurrency: any number of tasks of one event loop; not thread-safe (see ``woodpecker.blocking``).
    """

    def __init__(
        self,
        dialer: Dialer,
        addresses: Sequence[str],
        *,
        timeout_s: float = TIMEOUT_S,
        name: str = "",
        runtime: Runtime | None = None,
        settings: StreamSettings = DEFAULTS,
    ) -> None:
        """Made by ``woodpecker.streaming.connect`` and by ``woodpecker up``.

        Args:
            dialer: reaches addresses; closed with the client.
            addresses: of coordinators or nodes; one that answers is enough.
            timeout_s: for how long a call or a message is tried before it fails.
            name: shown to those it talks to.
        """
        if not addresses:
            raise InvalidRequest("give the address of at least one coordinator or node")
        if timeout_s <= 0:
            raise InvalidRequest(f"timeout_s {timeout_s:g} is not above 0")
        runtime = runtime or SystemRuntime()
        self._env = Environment(
            runtime=runtime,
            dialer=dialer,
            routing=Routing(runtime, dialer, addresses, name),
            settings=settings,
            timeout_ms=int(timeout_s * 1000),
            name=name,
        )
        self._lanes: Lanes | None = None
        self._is_closed = False

    def __repr__(self) -> str:
        state = "" if self._lanes else ", closed" if self._is_closed else ", not open"
        return f"<StreamingClient of {', '.join(self._env.routing.given)}{state}>"

    async def open(self) -> Self:
        """Begin to follow which node serves what; ``async with`` calls it. It waits for no answer. Idempotent."""
        if self._is_closed:
            raise Closed("this client is closed; connect again")
        if self._lanes is None:
            self._lanes = Lanes(self._env)
            self._env.routing.start()
        return self

    async def close(self) -> None:
        """Let go of everything. Idempotent. Close producers and subscriptions before.

        What open producers were given is waited for, up to ten seconds; what is left then is logged.
        """
        await self._env.senders.see_off()
        lanes, self._lanes = self._lanes, None
        is_first, self._is_closed = not self._is_closed, True
        if lanes is not None:
            await lanes.close()
            await self._env.routing.close()
        if is_first:
            await self._env.dialer.close()

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    @property
    def environment(self) -> Environment:
        """What its parts share; for the tools of this package."""
        return self._env

    @property
    def trouble(self) -> str:
        """What keeps a call from its answer, in words, while it is tried again; "": nothing now."""
        return self._env.routing.trouble

    # --- channels ---

    async def create_channel(
        self,
        name: str,
        *,
        exist_ok: bool = False,
        retention_age_s: int | None = None,
        attributes: dict[str, str] | None = None,
        partitions: int = 1,
        own_log: bool = False,
        compact: bool | Compaction = False,
        retention_bytes: int | None = None,
    ) -> Channel:
        """Create a channel.

        Args:
            exist_ok: open it instead if it is there; its options stay as they are.
            retention_age_s: how long messages are kept at least; None: without limit.
            attributes: free-form text kept with the channel.
            partitions: it is spread over so many logs, where there are; messages with the same key go to the
                same one, and each keeps its order. ``alter_channel`` adds more.
            own_log: each partition gets a log for itself. That suits a large channel, whose messages
                then need not be copied into an archive.
            compact: keep only the newest message of each key, and refuse messages without a key.
            retention_bytes: the size of a partition above which its oldest messages are removed.
        Raises: AlreadyExists; InvalidRequest: bad name or option; Unavailable, OutcomeUnknown.
        """
        settings = settings_in(compact)
        request = CreateChannel(
            name=check_name(name, "channel"),
            request=self._env.runtime.token(),
            exist_ok=exist_ok,
            retention_age_s=_age(retention_age_s),
            attributes=(*_texts(attributes or {}), *as_attributes(settings)),
            partitions=partitions,
            own_log=own_log,
            compact=bool(compact),
            retention_bytes=checked_amount("retention_bytes", retention_bytes) or None,
            activate=tuple(settings),
        )
        self._check()
        info = await ask_coordinator(self._env, request, f"create channel {name!r}", changes=True)
        if not exist_ok:
            check_applied(info, compact, retention_bytes)
        return await self._opened(info)

    async def create_channels(
        self,
        names: Iterable[str],
        *,
        exist_ok: bool = False,
        retention_age_s: int | None = None,
        attributes: dict[str, str] | None = None,
        partitions: int = 1,
        own_log: bool = False,
        compact: bool | Compaction = False,
        retention_bytes: int | None = None,
    ) -> list[Channel]:
        """Create many channels, as ``create_channel`` does one; much faster than one after the other.

        Returns: a handle for each name, in order.
        Raises: as ``create_channel``, for the first that fails. Names are looked at before; else those before
            it, and some after it, are there: repeat it with ``exist_ok``.
        """
        if isinstance(names, str):
            raise InvalidRequest(f"names={names!r}: give several names, or call create_channel")
        wanted = [check_name(name, "channel") for name in names]
        made: dict[int, Channel] = {}
        waiting = iter(enumerate(wanted))

        async def work() -> None:
            for number, name in waiting:
                made[number] = await self.create_channel(
                    name,
                    exist_ok=exist_ok,
                    retention_age_s=retention_age_s,
                    attributes=attributes,
                    partitions=partitions,
                    own_log=own_log,
                    compact=compact,
                    retention_bytes=retention_bytes,
                )

        spawn = self._env.runtime.spawn
        tasks = [spawn(work(), "create channels") for _ in wanted[:CREATE_AT_ONCE]]
        try:
            await asyncio.gather(*tasks)
        finally:
            await cancel_and_wait(*tasks)
        return [made[number] for number in range(len(wanted))]

    async def open_channel(self, name: str) -> Channel:
        """Open an existing channel, or one of its partitions: ``orders:3``. Raises: NotFound, Unavailable."""
        lanes = self._check()
        first, *others = await locate(self._env, name)
        return Channel(self._env, lanes, first, others)

    async def alter_channel(
        self,
        name: str,
        *,
        partitions: int | None = None,
        retention_age_s: int | None = None,
        attributes: dict[str, str] | None = None,
        compact: bool | Compaction | None = None,
        retention_bytes: int | None = None,
    ) -> Channel:
        """Change a channel; what is not given stays as it is.

        Args:
            partitions: it gets so many, never fewer. Keys go to other partitions then; what is in the channel stays
                where it is. Who has it open goes on with those there were.
            retention_age_s: how long messages are kept at least, from now on; 0: without limit.
            attributes: those that change.
            compact: turns compaction on or off. Retention by age and by size stays as it is.
            retention_bytes: as in ``create_channel``; 0: without limit.
        Raises: InvalidRequest. NotFound. AlreadyExists: another channel has the name of a new partition.
        """
        self._check()
        settings = settings_in(compact)
        request = ChangeChannel(
            name=check_name(name, "channel"),
            partitions=partitions,
            retention_age_s=0 if retention_age_s == 0 else _age(retention_age_s),
            attributes=(*_texts(attributes or {}), *as_attributes(settings)),
            compact=None if compact is None else bool(compact),
            retention_bytes=checked_amount("retention_bytes", retention_bytes),
            activate=tuple(settings),
        )
        info = await ask_coordinator(self._env, request, f"alter channel {name!r}")
        check_applied(info, compact, retention_bytes)
        return await self._opened(info)

    async def _opened(self, info: ChannelInfo) -> Channel:
        """With all of its partitions."""
        lanes = self._check()
        return Channel(self._env, lanes, info, (await partitions_of(self._env, info))[1:])

    async def list_channels(self, prefix: str = "") -> list[str]:
        """Names of the channels beginning with ``prefix``, sorted. Raises: Unavailable."""
        self._check()
        names: list[str] = []
        while True:
            request = ListChannels(prefix=prefix, start_after=names[-1] if names else "")
            page = await ask_coordinator(self._env, request, "list channels")
            names += [info.name for info in page.channels]
            if not page.more:
                return names

    async def delete_channel(self, name: str, *, missing_ok: bool = False) -> None:
        """Delete a channel with all of its messages, transactions and cursors.

        Raises: NotFound: it never was there, unless ``missing_ok``. Unavailable, OutcomeUnknown.
        """
        self._check()
        request = DeleteChannel(name=name, request=self._env.runtime.token())
        try:
            await ask_coordinator(self._env, request, f"delete channel {name!r}", changes=True)
        except NotFound:
            if not missing_ok:
                raise

    async def broadcast(
        self,
        channels: Iterable[str],
        payload: Payload,
        *,
        key: str,
        type: str = "",
        resources: Iterable[str] = (),
    ) -> dict[str, Position]:
        """Send one message to several channels: to all of them, once each, or to none.

        Args:
            channels: at most 1,000 names.
            payload: at most 64 KiB.
            key: names the broadcast: with the same key it is done once, and answered again.
            resources: two broadcasts that share one of these have one order on all channels.
        Returns: a position for each channel; one deleted meanwhile has none.
        Raises: NotFound, InvalidRequest: refused whole. Unavailable, OutcomeUnknown: repeat it with that key.
        """
        self._check()
        request = Broadcast(
            key=key,
            targets=tuple(channels),
            payload=as_bytes(payload, "a payload"),
            type=type,
            resources=tuple(resources),
        )
        done = await ask_coordinator(self._env, request, f"broadcast {key!r}", changes=True)
        return dict(done.positions)

    def _check(self) -> Lanes:
        if self._lanes is None:
            if self._is_closed:
                raise Closed("this client is closed; connect again")
            raise Closed(f"this client is not open: {HOW_TO_OPEN}")
        return self._lanes


def _age(seconds: object) -> int | None:
    """Raises: InvalidRequest."""
    if seconds is None:
        return None
    if not isinstance(seconds, int) or isinstance(seconds, bool) or not 1 <= seconds < 1 << 40:
        raise InvalidRequest(f"retention_age_s={seconds!r}: whole seconds, at least 1, or None")
    return seconds


def _texts(attributes: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Raises: InvalidRequest."""
    try:
        for name, text in attributes.items():
            (name + text).encode()
    except (TypeError, AttributeError, UnicodeEncodeError) as error:
        raise InvalidRequest(f"attributes={attributes!r}: a mapping of text to text") from error
    return tuple(attributes.items())
