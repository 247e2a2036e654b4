"""The client that creates, opens, lists and deletes the channels of one streaming service."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from types import EllipsisType
from typing import Literal, Self

from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.senders import closing_after, raise_if
from woodpecker.errors import (
    AlreadyExists,
    Closed,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unconfirmed,
)
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.client import deleting
from woodpecker.streaming.client.broadcasts import send_broadcast
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.connection.routing import Routing
from woodpecker.streaming.client.describing import ChannelDescription, describe_channels
from woodpecker.streaming.client.environment import HOW_TO_OPEN, Environment
from woodpecker.streaming.client.layout import Layouts
from woodpecker.streaming.client.locating import locate, partitions_of
from woodpecker.streaming.client.messages import Payload, PropertyInput, as_bytes, as_properties
from woodpecker.streaming.client.options import checked_timeout_ms
from woodpecker.streaming.client.policy import (
    Compaction,
    as_attributes,
    checked_amount,
    expiry_in,
    mode_in,
    protection_in,
    settings_in,
)
from woodpecker.streaming.client.replicas.descriptions import ReplicaDescription, describe_replicas
from woodpecker.streaming.core.records import topic_if_first
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests import (
    ChangeChannel,
    CreateChannel,
    ListChannels,
)
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

TIMEOUT_S = 60.0
CREATE_AT_ONCE, PARTITIONS_AT_ONCE = 128, 1_024


class StreamingClient:
    """A connection to a streaming service, as returned by ``woodpecker.streaming.connect``.

    Use it in ``async with``, or call ``open`` and ``close``. The client finds the leader of each
    channel and follows changes of leader by itself.

    Any number of tasks of one event loop may share a client. For threads, use
    ``woodpecker.blocking.streaming``.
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
        inspects: bool = False,
    ) -> None:
        """Internal: use ``woodpecker.streaming.connect`` or ``Standalone.connect`` instead.

        Args:
            dialer: Opens connections, and is closed with the client.
            addresses: Addresses of coordinators or nodes. One that responds is enough.
            timeout_s: How long a call or a message is retried before it fails.
            name: The name that this client shows to the service.
            inspects: Whether it only shows messages, so that its reads do not count as deliveries.
        """
        if not addresses:
            raise InvalidRequest("give the address of at least one coordinator or node")
        timeout_ms = checked_timeout_ms(timeout_s)
        runtime = runtime or SystemRuntime()
        self._env = Environment(
            runtime=runtime,
            dialer=dialer,
            routing=Routing(runtime, dialer, addresses, name),
            settings=settings,
            timeout_ms=timeout_ms,
            name=name,
            inspects=inspects,
        )
        self._lanes: Lanes | None = None
        self._layouts = Layouts(self._env)
        self._can_expire = False
        self._is_closed = False

    def __repr__(self) -> str:
        state = "" if self._lanes else ", closed" if self._is_closed else ", not open"
        return f"<StreamingClient of {', '.join(self._env.routing.given)}{state}>"

    async def open(self) -> Self:
        """Start to discover the service's members, without waiting for an answer.

        ``async with`` calls this method. A second call has no effect.
        """
        if self._is_closed:
            raise Closed("this client is closed; connect again")
        if self._lanes is None:
            self._lanes = Lanes(self._env)
            self._env.routing.start()
        return self

    async def close(self) -> None:
        """Close all connections. A second call has no effect.

        Close your producers and subscriptions first. If a producer is still open, the client waits
        up to ten seconds for its queued messages. Once it is closed, it raises ``OutcomeUnknown``
        if any are left, or else the failures that ``Producer.close`` would have raised.
        """
        unwritten = await self._env.senders.flush_before_close()
        lanes, self._lanes = self._lanes, None
        is_first, self._is_closed = not self._is_closed, True
        if lanes is not None:
            await lanes.close()
            await self._env.routing.close()
            await self._layouts.close()
        if is_first:
            await self._env.dialer.close()
        raise_if(unwritten)

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, *exc: object) -> None:
        with closing_after(exc[1]):
            await self.close()

    @property
    def environment(self) -> Environment:
        """Internal: the state that the client's parts share, for the tools of this package."""
        return self._env

    @property
    def trouble(self) -> str:
        """The reason why a call is being retried, or an empty string if there is none."""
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
        protected: bool = False,
        mode: str | None = None,
        expire_after_s: int | None = None,
    ) -> Channel:
        """Create a channel and return it.

        Args:
            name: The name of the channel.
            exist_ok: If the channel exists, open it and leave its options unchanged. If you give a
                limit, an expiry or ``compact``, it must keep at least as much as a new channel would.
                If you give ``protected``, it must be protected.
            retention_age_s: Messages older than this may be removed. With None, there is no age
                limit.
            attributes: Your own keys and values to store with the channel, as strings.
            partitions: The number of partitions, which are spread over the service's logs. Messages
                with the same key go to the same partition, and each partition keeps its order.
                ``alter_channel`` can add more.
            own_log: Give each partition a log of its own. This suits a large channel, whose
                messages then need not be copied into an archive.
            compact: Keep only the newest message of each key, and refuse messages without a key.
                Pass a ``Compaction`` to change the default settings.
            retention_bytes: The size of a partition above which its oldest messages are removed.
            protected: Refuse to delete the channel until ``alter_channel`` turns this off.
            mode: Where new messages are written first: ``"quorum"`` or ``"file"`` for low latency,
                or ``"object"`` for low cost. It cannot be changed later. With None, the channel
                follows the cluster's mode.
            expire_after_s: Delete the whole channel once nothing has been written to it for this
                long, unless it is protected or a holder needs its messages. It must have one
                partition.
        Raises:
            AlreadyExists: The channel exists, and ``exist_ok`` is false, or it keeps less or is
                less protected than you ask for.
            InvalidRequest: The name or an option is invalid, or the cluster cannot serve the mode.
            Unavailable: The service is unreachable.
            OutcomeUnknown: The channel may have been created. Repeat the call with
                ``exist_ok=True``.
        """
        settings = settings_in(compact)
        request = CreateChannel(
            name=check_name(name, "channel"),
            request=self._env.runtime.token(),
            exist_ok=exist_ok,
            retention_age_s=_age(retention_age_s),
            attributes=(
                *_texts(attributes or {}),
                *as_attributes(settings),
                *protection_in(protected or None),
                *mode_in(mode),
                *expiry_in(expire_after_s),
            ),
            partitions=partitions,
            own_log=own_log,
            compact=bool(compact),
            retention_bytes=checked_amount("retention_bytes", retention_bytes) or None,
            activate=tuple(settings),
        )
        self._check()
        await self._check_expiry(expire_after_s)
        announcements = self._layouts.announcements
        try:
            info = await ask_coordinator(
                self._env, request, f"create channel {name!r}", changes=True
            )
        except AlreadyExists:
            asks = retention_age_s or retention_bytes or compact or protected or expire_after_s
            if exist_ok and topic_if_first(name) and not asks:
                return await self.open_channel(name)
            raise
        return self._handle(name, await partitions_of(self._env, info), announcements)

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
        protected: bool = False,
        mode: str | None = None,
        expire_after_s: int | None = None,
    ) -> list[Channel]:
        """Create many channels concurrently, and return them in the order of ``names``.

        This is much faster than calling ``create_channel`` in a loop, and has the same options and
        errors. All names are validated before any channel is created. If the call fails for any
        reason other than an invalid name, some of the channels may have been created. That includes
        ``Unavailable``, although in most other calls this error means that nothing changed. Repeat
        the call with ``exist_ok=True``.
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
                    protected=protected,
                    mode=mode,
                    expire_after_s=expire_after_s,
                )

        at_once = CREATE_AT_ONCE
        # An invalid number is left for ``create_channel`` to report.
        if isinstance(partitions, int) and partitions * at_once > PARTITIONS_AT_ONCE:
            at_once = max(1, PARTITIONS_AT_ONCE // partitions)
        async with Scope(self._env.runtime) as scope:
            tasks = [scope.task(work(), "create channels") for _ in wanted[:at_once]]
            await asyncio.gather(*tasks)
        return [made[number] for number in range(len(wanted))]

    async def _check_expiry(self, expire_after_s: int | None) -> None:
        # A feature level is never lowered, so one request serves all later channels.
        if expire_after_s and not self._can_expire:
            await deleting.require_level(self._env, "expire_after_s")
            self._can_expire = True

    async def open_channel(self, name: str) -> Channel:
        """Open an existing channel, or one of its partitions with a name such as ``orders:3``.

        Raises:
            NotFound: There is no such channel.
            Unavailable: The service is unreachable.
        """
        self._check()
        announcements = self._layouts.announcements
        return self._handle(name, await locate(self._env, name), announcements)

    async def alter_channel(
        self,
        name: str,
        *,
        partitions: int | None = None,
        retention_age_s: int | None = None,
        attributes: dict[str, str] | None = None,
        compact: bool | Compaction | None = None,
        retention_bytes: int | None = None,
        protected: bool | None = None,
        expire_after_s: int | None = None,
        force: bool = False,
        if_vcid: int | None = None,
    ) -> Channel:
        """Change the given options of a channel, and return a new handle to it.

        Args:
            name: The name of the channel.
            partitions: The new number of partitions, which cannot be lower than before. Keys then
                map to other partitions, but existing messages do not move. Subscriptions cover a
                new partition from its first message, and open handles and readers find it.
            retention_age_s: The age from which messages may be removed. 0 removes the age limit.
            attributes: The attributes to add or replace. The others are kept.
            compact: Turn compaction on or off. This does not change retention by age or size.
            retention_bytes: The size limit of each partition. 0 removes the limit.
            protected: Turn the protection against deleting the channel on or off.
            expire_after_s: The idle time after which the channel is deleted, which may include the
                time before this call. 0 means never.
            force: Add the partitions even if an ordered queue has unfinished jobs. A key's new jobs
                may then run before its waiting ones.
            if_vcid: Treat the channel as missing unless this is its ``vcid``. A channel that is
                deleted and created again gets a new one.
        Raises:
            InvalidRequest: An option is invalid, or an ordered queue has unfinished jobs.
            NotFound: There is no such channel.
            AlreadyExists: A new partition would get a name, such as ``orders:3``, that a separate
                channel already has.
        """
        self._check()
        settings = settings_in(compact)
        request = ChangeChannel(
            name=check_name(name, "channel"),
            partitions=partitions,
            retention_age_s=0 if retention_age_s == 0 else _age(retention_age_s),
            attributes=(
                *_texts(attributes or {}),
                *as_attributes(settings),
                *protection_in(protected),
                *expiry_in(expire_after_s),
            ),
            compact=None if compact is None else bool(compact),
            retention_bytes=checked_amount("retention_bytes", retention_bytes),
            activate=tuple(settings),
            force=force is True,
            vcid=_vcid(if_vcid),
        )
        await self._check_expiry(expire_after_s)
        announcements = self._layouts.announcements
        try:
            info = await ask_coordinator(
                self._env, request, f"alter channel {name!r}", changes=True
            )
        except OutcomeUnknown as error:
            raise Unconfirmed(str(error)) from error
        found = await partitions_of(self._env, info)
        if partitions is not None:
            self._layouts.extend(found)
        return self._handle(name, found, announcements)

    def _handle(self, name: str, partitions: Sequence[ChannelInfo], announcements: int) -> Channel:
        """Return a handle to what ``name`` stands for: a whole channel, or one partition."""
        lanes, first = self._check(), partitions[0]
        if first.name == name and not first.topic:
            return Channel(
                self._env, lanes, first, layout=self._layouts.whole(partitions, announcements)
            )
        return Channel(self._env, lanes, first)

    async def list_channels(self, prefix: str = "") -> list[str]:
        """Return the sorted names of the channels that start with ``prefix``.

        Raises:
            InvalidRequest: The prefix has a ``*``, which no name has.
            Unavailable: The service is unreachable.
        """
        self._check()
        deleting.check_no_pattern(prefix)
        names: list[str] = []
        while True:
            request = ListChannels(prefix=prefix, start_after=names[-1] if names else "")
            page = await ask_coordinator(self._env, request, "list channels")
            names += [info.name for info in page.channels]
            if not page.more:
                return names

    async def describe_channels(
        self,
        prefix: str = "",
        *,
        order: Literal["name", "last_message"] = "name",
        limit: int = 1_000,
        after: ChannelDescription | None = None,
    ) -> list[ChannelDescription]:
        """Describe one page of the channels that start with ``prefix`` and that you may see.

        The facts come from counters, so the size of the channels does not matter. A page with fewer
        than ``limit`` descriptions is the last one.

        Args:
            prefix: How the names begin.
            order: With ``"last_message"``, the channel that was written last comes first, and
                those without messages come last. Each page then costs a look at all channels with
                the prefix.
            limit: The size of the page, up to 10,000.
            after: The last description of the previous page.
        Raises:
            InvalidRequest: An argument is invalid, or the cluster needs an upgrade.
            Unavailable: The service, or the leader of one of the channels, is unreachable.
        """
        self._check()
        return await describe_channels(self._env, prefix, order, limit, after)

    async def replicas(self) -> list[ReplicaDescription]:
        """Describe the replicas of all channels that you may read, sorted by channel and name.

        Raises:
            Unavailable: The service is unreachable.
        """
        self._check()
        return await describe_replicas(self._env)

    async def delete_channel(
        self,
        name: str,
        *,
        missing_ok: bool = False,
        if_vcid: int | None = None,
        unchanged_since: str | Position | EllipsisType = ...,
        erase: bool = False,
    ) -> None:
        """Delete a channel with all its messages, transactions, subscriptions and snapshots.

        Args:
            name: The name of the channel.
            missing_ok: Succeed if there is no such channel.
            if_vcid: As in ``alter_channel``.
            unchanged_since: Delete the channel only if nothing was written beyond this position or
                bookmark. The channel must have one partition.
            erase: Return only once the channel's bytes have left the store, even if it was deleted
                earlier. The call then waits for up to 15 minutes, whatever the client's timeout.
        Raises:
            NotFound: There is no such channel, and ``missing_ok`` is false.
            Conflict: The channel has changed since ``unchanged_since``.
            InvalidRequest: The channel is protected.
            Unavailable: The service is unreachable.
            OutcomeUnknown: The channel may have been deleted, or something still keeps the bytes
                that are to be erased. Repeat the call with ``missing_ok=True``.
        """
        self._check()
        try:
            await deleting.delete(self._env, name, _vcid(if_vcid), unchanged_since, erase=erase)
        except NotFound:
            if not missing_ok:
                raise

    async def delete_channels(self, *, prefix: str, erase: bool = False) -> list[str]:
        """Delete all channels that ``list_channels(prefix)`` returns, and return their sorted names.

        After an error, some may be deleted. The call is safe to repeat.

        Args:
            prefix: The start of their names. It must not be empty.
            erase: As in ``delete_channel``. It also covers what an interrupted call has deleted.
        Raises:
            InvalidRequest: The prefix is empty. Or some channels are left, because they are
                protected or you may not delete them. All others are deleted.
            Conflict: New channels with this prefix keep appearing.
            Unavailable, OutcomeUnknown: The service did not answer.
        """
        self._check()
        return await deleting.delete_under(self._env, prefix, erase=erase)

    async def broadcast(
        self,
        channels: Iterable[str],
        payload: Payload,
        *,
        key: str | None = None,
        type: str = "",
        resources: Iterable[str] = (),
        barrier: bool = False,
        properties: PropertyInput | None = None,
        remember_s: int | None = None,
    ) -> dict[str, Position]:
        """Send one message to several channels, so that all of them get it once or none does.

        Consumers find its id and key in ``Message.broadcast``.

        Args:
            channels: Names that stand for up to 1,000 partitions. ``orders:0`` means one partition,
                and ``orders`` means all, although it is also the ``name`` of ``partition(0)``.
            payload: Up to 64 KiB of bytes.
            key: An id for this broadcast. Repeating a key returns the first result, and sends the
                message only to a channel that was deleted and created again since. Without a key,
                only the retries within this call are recognized.
            type: The type of the message.
            resources: Names of your choice. Broadcasts that share one of them appear in the same
                order in every channel.
            barrier: Make it a barrier. Barriers have the same order in all partitions, and each
                names the partitions that get it, so that a reader can apply it once for all.
            properties: Up to 1,000 properties of the message, with 32 KiB in total.
            remember_s: Forget ``key`` this long after the broadcast is done. Choose more than the
                time for which you may retry. With None, it is remembered forever.
        Returns:
            The message's position in each channel, by name. A channel that was deleted during the
            call is left out.
        Raises:
            NotFound, InvalidRequest: The broadcast was refused, and no channel got the message.
            Unavailable, OutcomeUnknown: The service did not answer. Repeat the call with the same
                key. Without a key, a repeat after ``OutcomeUnknown`` may send it a second time.
                A barrier also raises that error if it is parked until an operator resumes it.
        """
        self._check()
        done = await send_broadcast(
            self._env,
            channels,
            as_bytes(payload, "a payload"),
            key=key,
            type=type,
            resources=resources,
            barrier=barrier,
            properties=as_properties(properties),
            remember_s=remember_s,
        )
        return {
            name: position.of(done.origins.get(name)) for name, position in done.positions.items()
        }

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


def _vcid(vcid: object) -> int:
    """Return 0, which matches any channel, only for None. Raises: InvalidRequest."""
    if vcid is None:
        return 0
    if not isinstance(vcid, int) or isinstance(vcid, bool) or not 1 <= vcid < 1 << 63:
        raise InvalidRequest(f"if_vcid={vcid!r}: give the vcid of a channel, or None")
    return vcid


def _texts(attributes: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Raises: InvalidRequest."""
    try:
        for name, text in attributes.items():
            (name + text).encode()
    except (TypeError, AttributeError, UnicodeEncodeError) as error:
        raise InvalidRequest(f"attributes={attributes!r}: a mapping of text to text") from error
    return tuple(attributes.items())
