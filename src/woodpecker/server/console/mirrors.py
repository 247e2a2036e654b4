"""Finds out when mirrored channels were last complete, and which of them need attention."""

import asyncio
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import first_few
from woodpecker.errors import WoodpeckerError
from woodpecker.server.console.answers import Mirror
from woodpecker.server.findings.attention import NOTICE, PROBLEM, span_text
from woodpecker.server.findings.need import Need
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.core.mirror.health import (
    LATE_MS,
    last_complete_ms,
    stop_reason_of,
)
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.requests import Channel
from woodpecker.streaming.requests.mirror import MirroredPartition

CURRENT, COPYING, CHECKING = "current", "copying", "checking"
LATE, STOPPED, UNKNOWN = "late", "stopped", "unknown"
AT_ONCE = 32
WAIT_S = 2.0
SHOWN = 3


async def mirrors_among(
    mirrors: Mirrors, topics: Sequence[Channel], now_ms: int
) -> dict[str, Mirror]:
    """Return the state of those topics that are mirrors, without waiting long for any leader."""
    topics = [channel for channel in topics if source_of(channel.attributes)]
    states: dict[int, MirroredPartition] = {}
    partitions: dict[str, Sequence[Channel]] = {}

    async def locate(topic: Channel) -> None:
        with suppress(WoodpeckerError):
            is_whole = topic.partitions == 1
            partitions[topic.name] = [topic] if is_whole else await mirrors.partitions(topic)

    async def describe(log: str) -> None:
        with suppress(WoodpeckerError):
            states.update(
                (partition.vcid, partition) for partition in await mirrors.describe(by_log[log])
            )

    by_log: dict[str, list[Channel]] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S):
            await in_pool(locate, topics, AT_ONCE)
    for own in partitions.values():
        for channel in own:
            by_log.setdefault(channel.pchannel, []).append(channel)
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S):
            await in_pool(describe, list(by_log), AT_ONCE)
    found = {}
    for topic in topics:
        known = [
            states[partition.vcid]
            for partition in partitions.get(topic.name, ())
            if partition.vcid in states
        ]
        reason = stop_reason_of(topic.attributes)
        found[topic.name] = mirror_of(
            known if len(known) == topic.partitions else (), reason, now_ms
        )
    return found


def mirror_of(partitions: Sequence[MirroredPartition], stop_reason: str, now_ms: int) -> Mirror:
    """Judge a topic by all its partitions, or by none if some could not be described."""
    complete_ms = last_complete_ms(partition.health for partition in partitions)
    heard_ms = max(
        (max(partition.copied_ms, partition.health.complete_ms) for partition in partitions),
        default=0,
    )
    if stop_reason or not partitions:
        state = STOPPED if stop_reason else UNKNOWN
    elif complete_ms:
        state = LATE if now_ms - complete_ms > LATE_MS else CURRENT
    elif heard_ms and now_ms - heard_ms > LATE_MS:
        state = LATE
    else:
        state = CHECKING if any(partition.health.is_marked for partition in partitions) else COPYING
    return Mirror(state=state, complete_at_ms=complete_ms or None, stop_reason=stop_reason)


def mirror_needs(mirrors: Mapping[str, Mirror], now_ms: int) -> list[Need]:
    """Return a few findings, however many topics a dead mirror leaves behind."""

    def having(*states: str) -> list[str]:
        return [name for name, mirror in mirrors.items() if mirror.state in states]

    needs, stopped = [], having(STOPPED)
    for name in stopped[:SHOWN]:
        text = f"The mirror of {name} has stopped: {mirrors[name].stop_reason}."
        needs.append(_need(PROBLEM, text, [name]))
    if others := stopped[SHOWN:]:
        needs.append(_need(PROBLEM, f"The mirror of {first_few(others)} has stopped too.", others))
    if late := having(LATE):
        oldest_ms = min(mirrors[name].complete_at_ms or 0 for name in late)
        since = f"was last complete {span_text((now_ms - oldest_ms) // 60_000)} ago"
        text = (
            f"The mirror of {first_few(late)} {since if oldest_ms else 'is not complete'}. "
            "Check that `woodpecker mirror run` is running and keeps up."
        )
        needs.append(_need(PROBLEM, text, late))
    if early := having(COPYING, CHECKING):
        needs.append(_need(NOTICE, f"The mirror of {first_few(early)} is not complete yet.", early))
    if unknown := having(UNKNOWN):
        text = f"The state of the mirror of {first_few(unknown)} could not be read in time."
        needs.append(_need(NOTICE, text, unknown))
    return needs


def _need(level: str, text: str, names: Sequence[str]) -> Need:
    words = ["woodpecker", "mirror", "status", *(names if len(names) <= SHOWN else ())]
    return Need(level=level, text=text, command=shlex.join(words))
