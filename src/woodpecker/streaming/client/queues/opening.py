"""The options of a shared subscription, and its creation in every partition of a channel."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import ceil
from typing import Literal

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import together
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.subscriptions.admin import SubscriptionAdmin
from woodpecker.streaming.core.queues.records import DELIVERIES_MAX, LOCK_MAX_MS
from woodpecker.streaming.core.values import Start, StartForm, Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import CreateChannel
from woodpecker.streaming.work_frames import (
    MAY_NOT_ALTER,
    NO_DEAD_LETTER_CHANNEL,
    OpenShared,
    SharedState,
)

AdminOf = Callable[[ChannelInfo], SubscriptionAdmin]

PREFETCH_MAX = 100_000
_EARLIEST = Start(form=StartForm.EARLIEST)


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedOptions:
    """The arguments of ``subscribe`` that need ``shared=True``. None means that one was not given."""

    ack_wait_s: float | None = None
    max_deliveries: int | None = None
    dead_letters: str | None = None
    ordered: Literal["key"] | None = None
    prefetch: int | None = None

    @property
    def given(self) -> list[str]:
        """The names of the options that were given."""
        return [name for name in self.__dataclass_fields__ if getattr(self, name) is not None]

    def refuse_any(self) -> None:
        """Raises: InvalidRequest: one of them was given for an ordinary subscription."""
        if given := self.given:
            raise InvalidRequest(
                f"{given[0]} is an option of shared subscriptions: add shared=True"
            )

    def request(self, name: str, start: Start | None, where: Where | None) -> OpenShared:
        """Return the request for these options, without a partition. Raises: InvalidRequest."""
        check_count("prefetch", self.prefetch, 0, PREFETCH_MAX)
        check_count("max_deliveries", self.max_deliveries, 0, DELIVERIES_MAX)
        if self.ordered not in (None, "key"):
            raise InvalidRequest(f"ordered={self.ordered!r}: give 'key', or leave it out")
        if self.dead_letters not in (None, ""):
            check_name(self.dead_letters, "channel")
        wait_s = self.ack_wait_s
        return OpenShared(
            pchannel="",
            vcid=0,
            name=check_name(name, "subscription"),
            start=start,
            ack_wait_ms=None if wait_s is None else as_ms("ack_wait_s", wait_s, 1, LOCK_MAX_MS),
            max_deliveries=self.max_deliveries,
            dead_letters=self.dead_letters,
            ordered=None if self.ordered is None else True,
            where=where,
        )


def check_count(name: str, value: object, least: int, most: int) -> None:
    """Raises: InvalidRequest: the value is neither None nor a whole number within the bounds."""
    if value is not None and (type(value) is not int or not least <= value <= most):
        raise InvalidRequest(f"{name}={value!r}: give a whole number from {least} to {most:,}")


def as_ms(name: str, seconds: object, least_ms: int, most_ms: int) -> int:
    """Convert seconds to milliseconds. Raises: InvalidRequest: it is no number within the bounds."""
    if (
        not isinstance(seconds, int | float)
        or isinstance(seconds, bool)
        or not least_ms <= seconds * 1000 <= most_ms
    ):
        raise InvalidRequest(
            f"{name}={seconds!r}: give seconds from {least_ms / 1000:g} to {most_ms // 1000:,}"
        )
    return ceil(round(seconds * 1000, 3))


async def open_everywhere(
    env: Environment, layout: Layout, request: OpenShared, admin_of: AdminOf
) -> tuple[SharedState, Sequence[ChannelInfo]]:
    """Create or configure the subscription, and return its settings and its partitions.

    The first partition gets it last. So if that one has it, a partition that lacks it was added
    later, and must be read from its beginning whatever ``start`` says [C150].
    """
    first, *others = await layout.catch_up()
    layout.check_positions(request.start or _EARLIEST)
    state, done = None, 1
    if others or layout.is_first_alone:
        with suppress(NotFound):
            state = await _open_with_target(env, first, replace(request, start=None))
    if state is None:
        if layout.is_first_alone:
            await layout.confine(request.name)
        if others and request.ordered:
            start, admins = request.start or _EARLIEST, map(admin_of, (first, *others))
            await together(lambda admin: admin.check_key_order(request.name, start), list(admins))
        await open_all(env, others, request)
        state, done = await _open_with_target(env, first, request), 1 + len(others)
    while added := await layout.added_beyond(done, request.name):
        await _inherit(env, added, request, state)
        done += len(added)
    return state, layout.partitions[:done]


async def _inherit(
    env: Environment, others: Sequence[ChannelInfo], request: OpenShared, state: SharedState
) -> None:
    """Give the other partitions the settings of the first, and the queue if they lack it."""
    whole = _inheriting(request.name, state)
    # Naming the dead-letter channel requires it to exist, which must not keep a worker from
    # joining queues that are already there.
    existing = replace(whole, start=None, dead_letters=request.dead_letters)
    is_joining = request == OpenShared(pchannel="", vcid=0, name=request.name, start=request.start)

    async def align(info: ChannelInfo) -> SharedState:
        try:
            return await _open(env, info, existing)
        except InvalidRequest as error:
            # Another user's unfinished change must not lock out a worker that asks for none.
            if is_joining and MAY_NOT_ALTER in str(error):
                return state
            raise

    found = await asyncio.gather(*map(align, others), return_exceptions=True)
    for outcome in found:
        if isinstance(outcome, BaseException) and not isinstance(outcome, NotFound):
            raise outcome
    differing = [info for info, outcome in zip(others, found, strict=True) if outcome != state]
    await open_all(env, differing, whole)


async def open_added(
    env: Environment, first: ChannelInfo, added: Sequence[ChannelInfo], name: str
) -> None:
    """Make sure that added partitions have the subscription."""
    request = OpenShared(pchannel="", vcid=0, name=name)
    try:
        await open_all(env, added, request)
    except NotFound:
        await _inherit(env, added, request, await _open(env, first, request))


def _inheriting(name: str, state: SharedState) -> OpenShared:
    return OpenShared(
        pchannel="",
        vcid=0,
        name=name,
        start=_EARLIEST,
        ack_wait_ms=state.ack_wait_ms,
        max_deliveries=state.max_deliveries,
        dead_letters=state.dead_letters,
        ordered=state.ordered,
        where=state.where,
    )


async def open_all(
    env: Environment, partitions: Sequence[ChannelInfo], request: OpenShared
) -> None:
    """Send the request to each of these partitions, and raise the first error once all have ended."""
    opening = (_open_with_target(env, info, request) for info in partitions)
    for outcome in await asyncio.gather(*opening, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome


async def _open_with_target(
    env: Environment, info: ChannelInfo, request: OpenShared
) -> SharedState:
    """Open it in one partition, and create the dead-letter channel if that is all that is missing."""
    try:
        return await _open(env, info, request)
    except NotFound as error:
        if not request.dead_letters or NO_DEAD_LETTER_CHANNEL not in str(error):
            raise
    create = CreateChannel(name=request.dead_letters, request=env.runtime.token(), exist_ok=True)
    what = f"create the dead-letter channel {request.dead_letters!r}"
    await ask_coordinator(env, create, what, changes=True)
    return await _open(env, info, request)


async def _open(env: Environment, info: ChannelInfo, request: OpenShared) -> SharedState:
    addressed = replace(request, pchannel=info.pchannel, vcid=info.vcid)
    what = f"subscription {request.name!r}"
    return await ask_owner(env, info.pchannel, addressed, what, changes=True)
