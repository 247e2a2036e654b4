"""Enforces the quotas on the modes of new channels, and on their number with every partition."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any
from weakref import WeakValueDictionary

from woodpecker.base.runtime.waves import together
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.quotas import channels_problem, limited, mode_problem
from woodpecker.streaming.core.channels.modes import asked_mode
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.requests import (
    ChangeChannel,
    CreateChannel,
    ListChannels,
    Locate,
    Request,
)
from woodpecker.streaming.requests.backup import AdoptRestore, BeginRestore, FinishRestore

AddingOne = CreateChannel | ChangeChannel | BeginRestore | FinishRestore
Adding = AddingOne | AdoptRestore
Ask = Callable[[Request[Any]], Awaitable[Any]]


class ChannelQuotas:
    """Admits the requests that add channels or partitions. Use it on one event loop.

    Requests that are still running count too. All of them reach the process of the leading
    coordinator, so concurrent requests cannot exceed a quota together.
    """

    def __init__(self) -> None:
        # A tally lives only as long as requests under its quota are running.
        self._tallies: WeakValueDictionary[str, _Tally] = WeakValueDictionary()

    async def run(self, rules: Rules, request: Adding, ask: Ask) -> Any:  # noqa: ANN401  the request's reply
        """Run the request if the quotas allow it. Raises: Refused."""
        async with AsyncExitStack() as reserved:
            if isinstance(request, AdoptRestore):
                await together(lambda one: self._admit(rules, one, ask, reserved), request.topics)
            else:
                await self._admit(rules, request, ask, reserved)
            return await ask(request)

    async def _admit(
        self, rules: Rules, request: AddingOne, ask: Ask, reserved: AsyncExitStack
    ) -> None:
        if isinstance(request, CreateChannel):
            refusal = mode_problem(rules, request.name, asked_mode(request.attributes))
            if refusal and not (await ask(Locate(names=(request.name,)))).channels:
                raise Refused(refusal)
        limits, wanted = limited(rules, request.name), request.partitions
        if not limits or wanted is None:
            return
        found = (await ask(Locate(names=(request.name,)))).channels
        if isinstance(request, ChangeChannel):
            is_growing = any(wanted > channel.partitions and not channel.topic for channel in found)
        else:
            is_growing = not found
        for names, most in limits if is_growing and wanted > 0 else ():
            tally = self._tallies.setdefault(names, _Tally(names))
            await reserved.enter_async_context(tally.reserve(request.name, wanted, most, ask))


class _Tally:
    """Counts the partitions under one quota. Requests that arrive together share one listing."""

    def __init__(self, names: str) -> None:
        self._names = names
        self._turn = asyncio.Lock()
        self._arrived = 0
        self._listed_for = 0  # the requests up to this number arrived before the last listing began
        self._stored: dict[str, int] = {}  # partitions by channel
        self._running: dict[int, tuple[str, int]] = {}  # channel and partitions by request number

    @asynccontextmanager
    async def reserve(self, name: str, wanted: int, most: int, ask: Ask) -> AsyncIterator[None]:
        """Count ``name`` with ``wanted`` partitions while the block runs. Raises: Refused."""
        self._arrived += 1
        number = self._arrived
        async with self._turn:
            if number > self._listed_for:
                await self._list(ask)
            counts = dict(self._stored)
            for other, count in (*self._running.values(), (name, wanted)):
                counts[other] = max(counts.get(other, 0), count)
            if sum(counts.values()) > most:
                raise Refused(channels_problem(self._names, most))
            self._running[number] = name, wanted
        try:
            yield
            self._note(name, wanted)
        finally:
            del self._running[number]

    async def _list(self, ask: Ask) -> None:
        arrived, start_after = self._arrived, ""
        # Requests that finish during the listing add themselves, in case it has passed their name.
        self._stored = {}
        # An exact name covers only the channel of the request itself.
        has_more = self._names.endswith("*")
        while has_more:
            page = await ask(ListChannels(prefix=self._names[:-1], start_after=start_after))
            for channel in page.channels:
                self._note(channel.name, channel.partitions)
                start_after = channel.name
            has_more = page.more
        self._listed_for = arrived

    def _note(self, name: str, partitions: int) -> None:
        self._stored[name] = max(self._stored.get(name, 0), partitions)
