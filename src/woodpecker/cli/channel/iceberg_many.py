"""Runs a sink for each channel that a pattern selects. One that fails does not stop the others."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.scope import Scope
from woodpecker.cli.common.exits import in_shell_words
from woodpecker.cli.common.output import counted, warn
from woodpecker.errors import NotFound, Unavailable, WoodpeckerError
from woodpecker.tables.iceberg import TableGone

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.tools.mirror.core.rules import Selection

PLACEHOLDER = "{channel}"
LIST_EVERY_S = 10.0
FIRST_PAUSE_MS = 10_000.0
MAX_PAUSE_MS = 300_000.0

Copy = Callable[[str], Awaitable[object]]


def table_for(template: str, channel: str) -> str:
    """Return the table of a channel. A dot in its name would begin another namespace."""
    return template.replace(PLACEHOLDER, re.sub(r"\W", "_", channel))


async def copy_once(client: StreamingClient, selection: Selection, copy: Copy) -> None:
    """Copy each channel. Raises: NotFound, or an error of the kind that the first failure had."""
    names = await client.list_channels()
    if unmatched := selection.unmatched(names):
        raise NotFound(f"no channel matches {unmatched[0]!r}: see `woodpecker channel list`")
    chosen = [name for name in names if name in selection]
    errors = await asyncio.gather(*(_failure_of(copy, name) for name in chosen))
    if failed := {name: error for name, error in zip(chosen, errors, strict=True) if error}:
        first = next(iter(failed.values()))
        if isinstance(first, WoodpeckerError):
            share = f"{len(failed)} of {counted(len(chosen), 'channel')}"
            first.args = (f"{share} could not be copied, as told above: {', '.join(failed)}",)
        raise first


async def keep_copying(client: StreamingClient, selection: Selection, copy: Copy) -> None:
    """Copy the channels that exist or appear, until the call is cancelled."""
    runtime = client.environment.runtime
    sinks: dict[str, asyncio.Task[None]] = {}

    async def restart(name: str) -> None:
        backoff = Backoff(runtime, first_ms=FIRST_PAUSE_MS, limit_ms=MAX_PAUSE_MS)
        while True:
            # Another try would create the table again, and copy the whole channel into it.
            if isinstance(await _failure_of(copy, name), TableGone):
                warn(f"channel {name!r} is left out until this command is started again")
                return
            await backoff.pause()
            if name not in names:
                del sinks[name]
                return

    names = await client.list_channels()
    for pattern in selection.unmatched(names):
        warn(f"no channel matches {pattern!r} yet")
    scope = Scope(runtime)
    try:
        while True:
            for name in names:
                if name in selection and name not in sinks:
                    sinks[name] = scope.loop(partial(restart, name), f"sink of {name}")
            await runtime.sleep_ms(LIST_EVERY_S * 1000)
            try:
                names = await client.list_channels()
            except Unavailable as error:
                warn(f"cannot look for new channels: {error}")
    finally:
        await scope.close()


async def _failure_of(copy: Copy, name: str) -> Exception | None:
    try:
        await copy(name)
    except Exception as error:  # noqa: BLE001  even a bug that one topic meets must spare the others
        code = error.code if isinstance(error, WoodpeckerError) else type(error).__name__
        warn(f"the sink of channel {name!r} has stopped: {code}: {in_shell_words(error)}")
        return error
    return None
