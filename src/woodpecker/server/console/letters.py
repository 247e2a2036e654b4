"""Counts the dead letters that no redrive has sent back yet."""

import asyncio
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict

from woodpecker.base.runtime.waves import both, in_pool
from woodpecker.base.text import counted
from woodpecker.errors import WoodpeckerError
from woodpecker.server.console import answers
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.letter_index import Contents, Source
from woodpecker.server.console.partitions import AT_ONCE, WAIT_S, gather_some
from woodpecker.server.findings.attention import NOTICE
from woodpecker.server.findings.need import Need
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.queues.state import QueueState
from woodpecker.streaming.client.subscriptions.admin import Lag, sum_of
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.queues.dead_letters import DEFAULT_SUFFIX, NO_CHANNEL
from woodpecker.streaming.requests import ClusterState, Locate
from woodpecker.streaming.requests.queues import ListLetterSenders

CACHED_MS = 10_000.0
OVERVIEW_S, COUNT_S = 3.0, 0.2
READ_S, SENDERS_S = 1.0, 4.0  # for a preview
MOST_CHANNELS, SHOWN = 100, 5
HIDDEN, MISSING = "hidden", "missing"

Held = tuple[str, str, str]
"""The names of a channel, of one of its queues, and of a channel that may hold the queue's letters."""


def lag_answer(lag: Lag) -> answers.Lag:
    """Convert a backlog for a response."""
    return answers.Lag(
        messages=lag.messages,
        size_bytes=lag.bytes,
        age_ms=int(lag.seconds * 1000),
        is_exact=lag.is_exact,
    )


async def count_letters(
    backend: Backend, wanted: Sequence[Held], count_for_s: float
) -> dict[Held, Lag]:
    """Count what redrives would find. What cannot be counted in time is left out."""
    found: dict[Held, Lag] = {}

    async def count(at: int) -> None:
        name, queue, holder = wanted[at]
        with suppress(WoodpeckerError):
            async with backend.service() as client:
                channel = await client.open_channel(name)
                lag = await channel._count_dead_letters(queue, holder, count_for_s)  # noqa: SLF001  not for users
            found[wanted[at]] = lag

    if wanted:
        await gather_some(backend.runtime, count, range(len(wanted)), count_for_s + WAIT_S)
    return found


async def _refresh_index(backend: Backend) -> None:
    async def refresh() -> None:
        async with backend.service() as client:
            await backend.letters.refresh(client)

    await backend.shared("the holders of letters", CACHED_MS, refresh)


def _holders(backend: Backend, source: Source, target: str | None) -> list[str]:
    """Return a queue's dead-letter channel, and those that hold its earlier letters."""
    present = [target] if target and target != NO_CHANNEL else []
    return list(dict.fromkeys([*present, *backend.letters.holders_of(source)]))


# --- a channel's page ---


async def letters_of(
    backend: Backend, name: str, queues: Mapping[str, QueueState], count_for_s: float
) -> tuple[dict[str, answers.Lag], list[answers.Letters]]:
    """Count a channel's letters that the visitor may read, by queue and by their holder too."""
    if queues:
        await _refresh_index(backend)
    wanted = {
        own: [
            (name, own, holder)
            for holder in _holders(backend, (name, own), queue.dead_letters)
            if backend.reception.allows(Action.READ, holder)
        ]
        for own, queue in queues.items()
    }
    found = await count_letters(
        backend, [one for own in wanted.values() for one in own], count_for_s
    )
    totals = {
        own: lag_answer(sum_of([found[one] for one in held]))
        for own, held in wanted.items()
        if held and all(one in found for one in held)
    }
    return totals, [
        answers.Letters(queue=own, channel=holder, lag=lag_answer(lag))
        for (_, own, holder), lag in sorted(found.items())
        if lag.messages
    ]


async def target_states(backend: Backend, queues: Iterable[QueueState]) -> dict[str, str]:
    """Return ``HIDDEN`` or ``MISSING`` for each dead-letter channel that the visitor cannot open."""
    targets = {queue.dead_letters for queue in queues if queue.dead_letters} - {NO_CHANNEL}
    seen = sorted(name for name in targets if backend.reception.allows(Action.READ, name))
    states = dict.fromkeys(targets, HIDDEN) | dict.fromkeys([*seen, NO_CHANNEL], MISSING)
    if seen:
        request = Locate(names=seen)
        for info in (await backend.ask(request, "find dead-letter channels")).channels:
            states.pop(info.name, None)
    return states


def queue_answer(queue: QueueState, states: Mapping[str, str]) -> answers.Queue:
    """Convert a queue for a response, without the name of a channel that is hidden."""
    fields, state = asdict(queue), states.get(queue.dead_letters or "", "")
    if state == HIDDEN:
        trouble = queue.trouble and "the reason concerns a channel that you may not read"
        fields |= {"dead_letters": None, "trouble": trouble}
    return answers.Queue(**fields, dead_letters_state=state)


# --- the overview ---


async def letter_needs(backend: Backend, state: ClusterState) -> list[Need]:
    """Return a notice for each of the queues with the most letters that the visitor may see."""
    names = _with_letters(state)
    if not names:
        return []
    found = await backend.shared("dead letters", CACHED_MS, lambda: _of_channels(backend, names))
    allows, needs = backend.reception.allows, list[Need]()
    hidden = set[Source]()
    for (channel, queue, holder), lag, is_former in found:
        is_seen = allows(Action.SEE_GROUP, queue, channel) and (
            not is_former or allows(Action.SEE, holder)
        )
        if not is_seen or len(needs) == SHOWN:
            hidden.add((channel, queue))
            continue
        words = ["woodpecker", "subscription", "redrive", channel, queue]
        needs.append(
            Need(
                level=NOTICE,
                text=f"Queue {queue} of {channel} has {_letters_text([lag])}"
                f"{f' in {holder}' * is_former}. Fix their cause, and then send them back.",
                command=shlex.join(words + ["--dead-letters", holder] * is_former),
            )
        )
    if hidden:
        queues = counted(len(hidden), "further queue" if needs else "queue")
        text = f"There are dead letters of {queues}."
        needs.append(Need(level=NOTICE, text=text, command="woodpecker docs queues"))
    return needs


def _letters_text(lags: Collection[Lag]) -> str:
    bound = "" if all(lag.is_exact for lag in lags) else "at least "
    return bound + counted(sum(lag.messages for lag in lags), "dead letter")


def _with_letters(state: ClusterState) -> list[str]:
    statuses = [pchannel.status for pchannel in state.pchannels if pchannel.status]
    # Each log names its likeliest channels first.
    ranked = sorted(pair for status in statuses for pair in enumerate(status.with_dead_letters))
    return [name for _, name in ranked]


async def _of_channels(backend: Backend, partitions: Sequence[str]) -> list[tuple[Held, Lag, bool]]:
    """Return the letters, the most first, and whether their queue has another channel by now.

    An outage must not hold up the overview.
    """
    found: list[tuple[Held, Lag, bool]] = []

    async def look(name: str) -> None:
        targets, failed = dict[str, str | None](), set[str]()
        with suppress(WoodpeckerError):
            async with backend.service() as client:
                for state in await (await client.open_channel(name)).subscriptions():
                    if state.queue is not None:
                        targets.setdefault(state.name, state.queue.dead_letters)
                        failed.update([state.name] if state.queue.dead else [])
        wanted = [
            (name, own, holder)
            for own, target in targets.items()
            for holder in _holders(backend, (name, own), target if own in failed else None)
        ]
        for held, lag in (await count_letters(backend, wanted, COUNT_S)).items():
            if lag.messages:
                found.append((held, lag, held[2] != targets[held[1]]))

    with suppress(TimeoutError, WoodpeckerError):
        async with asyncio.timeout(OVERVIEW_S):
            request = Locate(names=partitions[:MOST_CHANNELS])
            located, _ = await both(
                backend.ask(request, "find the channels with dead letters"), _refresh_index(backend)
            )
            named = [info.topic or info.name for info in located.channels]
            indexed = sorted(backend.letters.source_channels())[:MOST_CHANNELS]
            names = list(dict.fromkeys([*indexed, *named]))
            await gather_some(
                backend.runtime, lambda at: look(names[at]), range(len(names)), WAIT_S
            )
    return sorted(found, key=lambda row: (-row[1].messages, row[0]))


# --- previews ---


async def letters_in(backend: Backend, target: str, *, is_deleted: bool = False) -> str:
    """Say which letters the channel ``target`` holds, and which queues its deletion blocks."""
    sources, (senders, is_complete) = await both(
        _sources_in(backend, target), _senders_to(backend, target)
    )
    wanted = [(*source, target) for source in sorted(sources | senders)]
    lags = await count_letters(backend, wanted, COUNT_S)
    held = {(channel, queue): lag for (channel, queue, _), lag in lags.items() if lag.messages}
    sentences = []
    if held:
        sentences.append(
            f"The channel holds {_letters_text(held.values())} of {_queues_text(backend, held)}. "
            "A letter that is removed can no longer be sent back."
        )
    # A queue's default channel is created again for its next letter.
    if is_deleted and (blocked := [one for one in senders if one[0] + DEFAULT_SUFFIX != target]):
        sentences.append(
            f"It is the dead-letter channel of {_queues_text(backend, blocked)}, whose failed jobs "
            "will be stuck until it is created again."
        )
    if is_deleted and not is_complete:
        sentences.append("Not all queues could be checked for whether they send letters to it.")
    return " ".join(sentences)


def _queues_text(backend: Backend, sources: Collection[Source]) -> str:
    allows = backend.reception.allows
    seen = [
        f"queue {queue} of {channel}"
        for channel, queue in sorted(sources)
        if allows(Action.SEE, channel) and allows(Action.SEE_GROUP, queue, channel)
    ][:SHOWN]
    if hidden := len(sources) - len(seen):
        seen.append(counted(hidden, "further queue" if seen else "queue"))
    return " and ".join(seen)


async def _sources_in(backend: Backend, name: str) -> set[Source]:
    contents = Contents(name)
    with suppress(TimeoutError):
        async with asyncio.timeout(READ_S), backend.service() as client:
            await contents.read(client, is_thorough=True)
    return contents.sources


async def _senders_to(backend: Backend, target: str) -> tuple[set[Source], bool]:
    """Return the queues with this dead-letter channel, and whether all logs were checked."""
    found = set[Source]()

    async def look(log: str) -> None:
        request = ListLetterSenders(pchannel=log, dead_letters=target)
        async with backend.service() as client:
            listed = await ask_owner(client.environment, log, request, "list queues")
        if names := sorted(set(listed.partitions)):
            located = await backend.ask(Locate(names=names), "find queues")
            topics = {info.name: info.topic or info.name for info in located.channels}
            pairs = zip(listed.partitions, listed.queues, strict=True)
            found.update((topics[name], queue) for name, queue in pairs if name in topics)

    with suppress(TimeoutError, WoodpeckerError):
        async with asyncio.timeout(SENDERS_S):
            await in_pool(
                look, [one.pchannel for one in (await backend.cluster()).pchannels], AT_ONCE
            )
            return found, True
    return found, False
