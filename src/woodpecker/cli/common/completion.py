"""Shell completion of log and channel names. After a timeout or an error it offers none."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

import typer

from woodpecker.errors import WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.cli.common.session import Session
    from woodpecker.log.client import Client
    from woodpecker.streaming.client.client import StreamingClient

PATIENCE_S = 2.0
FLAGS = ("store", "metadata", "buffer")


def log_names(ctx: typer.Context, incomplete: str) -> list[str]:
    """Logs whose names begin so."""

    async def work(client: Client) -> list[str]:
        return await asyncio.wait_for(client.list_logs(incomplete), PATIENCE_S)

    return _soon(lambda: _session(ctx).with_client(work, reads=True))


def channel_names(ctx: typer.Context, incomplete: str) -> list[str]:
    """Channels whose names begin so."""

    async def work(client: StreamingClient) -> list[str]:
        return await asyncio.wait_for(client.list_channels(incomplete), PATIENCE_S)

    def ask() -> list[str]:
        from woodpecker.cli.common.stream_session import with_streaming

        return with_streaming(_session(ctx), work, timeout_s=PATIENCE_S)

    return _soon(ask)


def _session(ctx: typer.Context) -> Session:
    """The global options, wherever they stand: no command has run that would have put them together."""
    from woodpecker.cli.common.session import Session

    found: dict[str, str | int | bool | None] = dict.fromkeys(FLAGS)
    at = ctx
    while at is not None:
        for name in FLAGS:
            found[name] = found[name] or at.params.get(name)
        at = at.parent  # type: ignore[assignment]  # typer's contexts have typer's parents
    return Session(found)


def _soon(ask: Callable[[], list[str]]) -> list[str]:
    try:
        return ask()
    except WoodpeckerError, TimeoutError, OSError:
        return []  # a shell that completes has no place for messages
