"""Counts the dead letters that no redrive has sent back yet."""

import asyncio
import shlex
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict

from woodpecker.base.text import counted
from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.server.console import answers
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.partitions import WAIT_S, gather_some
from woodpecker.server.findings.attention import NOTICE
from woodpecker.server.findings.need import Need
from woodpecker.streaming.client.queues.state import QueueState, total_of
from woodpecker.streaming.client.subscriptions.admin import Lag
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.requests import ClusterState, Locate

CACHED_MS = 10_000.0
OVERVIEW_S, COUNT_S = 2.0, 0.2
MOST_CHANNELS, SHOWN = 100, 5


async def letters_of(
    backend: Backend, name: str, queues: Mapping[str, answers.Queue], count_for_s: float
) -> dict[str, answers.Lag]:
    """Count the letters of a channel's queues. One that cannot be counted in time is left out."""
    failed = [
        (own, to) for own, queue in queues.items() if queue.dead and (to := queue.dead_letters)
    ]
    found: dict[str, answers.Lag] = {}

    async def count(at: int) -> None:
        queue, target = failed[at]
        with suppress(WoodpeckerError):
            async with backend.service() as client:
                channel = await client.open_channel(name)
                lag = await channel._count_dead_letters(queue, target, count_for_s)  # noqa: SLF001  not for users
            found[queue] = lag_answer(lag)

    if failed:
        await gather_some(backend.runtime, count, range(len(failed)), count_for_s + WAIT_S)
    return found


def lag_answer(lag: Lag) -> answers.Lag:
    """Convert a backlog for a response."""
    return answers.Lag(
        messages=lag.messages,
        size_bytes=lag.bytes,
        age_ms=int(lag.seconds * 1000),
        is_exact=lag.is_exact,
    )


async def letter_needs(backend: Backend, state: ClusterState) -> list[Need]:
    """Return a notice for each of the queues with the most letters that the visitor may see."""
    names = _with_letters(state)
    if not names:
        return []
    found = await backend.shared("dead letters", CACHED_MS, lambda: _of_channels(backend, names))
    seen = [row for row in found if backend.reception.allows(Action.SEE_GROUP, row[1], row[0])]
    needs = [
        Need(
            level=NOTICE,
            text=f"Queue {queue} of {channel} has {'' if lag.is_exact else 'at least '}"
            f"{counted(lag.messages, 'dead letter')}. Fix their cause, and then send them back.",
            command=shlex.join(["woodpecker", "subscription", "redrive", channel, queue]),
        )
        for channel, queue, lag in seen[:SHOWN]
    ]
    if hidden := len(found) - len(needs):
        text = (
            f"There are dead letters of {counted(hidden, 'further queue' if needs else 'queue')}."
        )
        needs.append(Need(level=NOTICE, text=text, command="woodpecker docs queues"))
    return needs


async def letters_in(backend: Backend, target: str) -> str:
    """Return a sentence about the letters that the channel ``target`` holds, or "" if none is found."""
    names = _with_letters(await backend.cluster())
    found = await _of_channels(backend, names, target) if names else []
    if not found:
        return ""
    allows = backend.reception.allows
    seen = [
        f"queue {queue} of {channel}"
        for channel, queue, _ in found
        if allows(Action.SEE, channel) and allows(Action.SEE_GROUP, queue, channel)
    ][:SHOWN]
    if hidden := len(found) - len(seen):
        seen.append(counted(hidden, "further queue" if seen else "queue"))
    bound = "" if all(lag.is_exact for _, _, lag in found) else "at least "
    letters = counted(sum(lag.messages for _, _, lag in found), "dead letter")
    return (
        f"The channel holds {bound}{letters} of {' and '.join(seen)}. "
        "A letter that is removed can no longer be sent back."
    )


def _with_letters(state: ClusterState) -> list[str]:
    statuses = [pchannel.status for pchannel in state.pchannels if pchannel.status]
    return sorted({name for status in statuses for name in status.with_dead_letters})


async def _of_channels(
    backend: Backend, partitions: Sequence[str], target: str = ""
) -> list[tuple[str, str, answers.Lag]]:
    """Return channel, queue and letters, the most first. An outage must not hold up the overview.

    With ``target``, only the queues that send their letters to that channel count.
    """
    found: list[tuple[str, str, answers.Lag]] = []

    async def look(name: str) -> None:
        parts = defaultdict[str, list[QueueState]](list)
        with suppress(NotFound):
            async with backend.service() as client:
                for state in await (await client.open_channel(name)).subscriptions():
                    if state.queue is not None and target in ("", state.queue.dead_letters):
                        parts[state.name].append(state.queue)
        queues = {own: answers.Queue(**asdict(total_of(each))) for own, each in parts.items()}
        letters = await letters_of(backend, name, queues, COUNT_S)
        found.extend((name, queue, lag) for queue, lag in letters.items() if lag.messages)

    with suppress(TimeoutError, WoodpeckerError):
        async with asyncio.timeout(OVERVIEW_S):
            request = Locate(names=partitions[:MOST_CHANNELS])
            located = await backend.ask(request, "find the channels with dead letters")
            names = sorted({info.topic or info.name for info in located.channels})
            await gather_some(
                backend.runtime, lambda at: look(names[at]), range(len(names)), WAIT_S
            )
    return sorted(found, key=lambda row: (-row[2].messages, row[:2]))
