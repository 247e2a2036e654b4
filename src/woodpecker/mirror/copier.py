"""Runs a mirror: follows the source's topics and groups, and keeps their partitions in the pipeline.

The copier has no state of its own, so it can be killed at any time, and several can run at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from woodpecker.errors import Conflict, Unavailable, WoodpeckerError
from woodpecker.mirror.core.rules import TOMBSTONES_LOST, Selection, copy_problem
from woodpecker.mirror.core.settings import CopiedSettings
from woodpecker.mirror.groups import GroupCopier
from woodpecker.mirror.link import AT_ONCE, STOPPED, TRANSIENT, Link, topic_problem
from woodpecker.mirror.pipeline import Pipeline, Position
from woodpecker.mirror.source import SourcePartition, SourceTopic, grouped
from woodpecker.runtime.waves import in_pool, together
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.requests import ChangeChannel, Channel

TICK_MS = 50
RETRY_MS = 500
SURVEY_MS = 5_000
SETTINGS_MS = 30_000
RECHECK_MS = 60_000
REPEAT_WARNING_MS = 60_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """What a copier has done so far.

    Attributes:
        lag: The number of offsets that remain to be copied.
        open_transactions: The partitions that wait for a transaction in the source to end.
        stopped: The reason for each topic that is no longer copied.
    """

    topics: int
    partitions: int
    groups: int
    copied_bytes: int
    lag: int
    open_transactions: Sequence[str]
    promoted: Sequence[str]
    stopped: dict[str, str]


@dataclass(slots=True)
class _Followed:
    """Holds a topic that is being copied, and when its settings were read."""

    settings: CopiedSettings
    read_ms: float
    positions: list[Position]


class Copier:
    """Copies the selected topics. A topic that cannot continue is stopped, and the others go on.

    Args:
        warn: Is told of errors. One that repeats is passed on once a minute.
        allow_gaps: Whether to continue after the source has deleted what was not yet copied.
        copy_acls: Is called regularly with the names of the copied topics.
    """

    def __init__(
        self,
        link: Link,
        selection: Selection,
        warn: Callable[[str], None],
        *,
        allow_gaps: bool = False,
        copy_acls: Callable[[Collection[str]], Awaitable[None]] | None = None,
    ) -> None:
        self._link = link
        self._selection = selection
        self._on_warning = warn
        self._allow_gaps = allow_gaps
        self._copy_acls = copy_acls
        self._tasks = asyncio.TaskGroup()
        self._pipeline = Pipeline(link, self._tasks, self._on_leave)
        self._topics: dict[str, _Followed] = {}
        self._promoted: set[str] = set()
        self._stopped: dict[str, str] = {}
        self._vcids: dict[str, int] = {}
        self._groups = GroupCopier(link, warn)
        self._warned_ms: dict[str, float] = {}
        self._recheck_ms = 0.0
        self._needs_retry = False

    @property
    def progress(self) -> Progress:
        """The state of the copy, from what the copier knows without asking."""
        positions = self._positions
        return Progress(
            topics=len(self._topics),
            partitions=len(positions),
            groups=self._groups.count,
            copied_bytes=self._pipeline.copied_bytes,
            lag=sum(max(0, one.end - max(one.copied, one.start)) for one in positions),
            open_transactions=[
                str(one.there) for one in positions if one.copied >= one.stable < one.end
            ],
            promoted=sorted(self._promoted),
            stopped=dict(self._stopped),
        )

    async def run(self, *, once: bool = False) -> None:
        """Copy until no topic is left or, with ``once``, up to the ends that the source had at first.

        Raises:
            Conflict: A topic was stopped.
            InvalidRequest: A login or a permission that all topics need was refused.
        """
        try:
            async with self._tasks:
                groups = self._tasks.create_task(self._follow_groups(), name="mirror groups")
                await self._follow_topics(once=once)
                groups.cancel()
                for position in self._positions:
                    self._pipeline.remove(position)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        if self._topics:
            await self._link.patiently(self._copy_groups)
        if self._stopped:
            name, reason = min(self._stopped.items())
            raise Conflict(f"{len(self._stopped)} of the topics stopped; {name}: {reason}")

    @property
    def _positions(self) -> list[Position]:
        return [one for topic in self._topics.values() for one in topic.positions]

    # --- topics ---

    async def _follow_topics(self, *, once: bool) -> None:
        while True:
            self._needs_retry = False
            with self._retrying():
                await self._survey()
            for waited_ms in range(0, SURVEY_MS, TICK_MS):
                if self._needs_retry:
                    if waited_ms >= RETRY_MS:
                        break
                elif not self._topics or (once and all(map(_has_caught_up, self._positions))):
                    return
                await self._link.runtime.sleep_ms(TICK_MS)

    async def _survey(self) -> None:
        here = {one.name: one for one in await self._link.mirrors.topics()}
        # This comes before the source is asked, which may be gone after a forced promotion.
        await self._notice_changes_here(here)
        if self._promoted and not self._topics:
            with suppress(Unavailable):
                await self._survey_source(here)
        else:
            await self._survey_source(here)

    async def _notice_changes_here(self, here: dict[str, Channel]) -> None:
        for name, vcid in list(self._vcids.items()):
            if name not in here or here[name].vcid != vcid:
                # Deleting a topic here is the way to have it copied again.
                self._forget(name)
                del self._vcids[name]
        for name, topic in here.items():
            if name not in self._selection or name in self._promoted:
                continue
            is_new = name not in self._vcids
            if source_of(topic.attributes) is None:
                if (
                    is_new or name in self._topics or name in self._stopped
                ) and await self._link.is_promoted(topic):
                    self._forget(name)
                    self._promoted.add(name)
            elif self._stopped.get(name) == TOMBSTONES_LOST and STOPPED not in dict(
                topic.attributes
            ):
                await self._link.mirrors.change(
                    ChangeChannel(name=name, attributes=((STOPPED, TOMBSTONES_LOST),))
                )
            self._vcids[name] = topic.vcid

    async def _survey_source(self, here: dict[str, Channel]) -> None:
        there = await self._link.source.topics()

        async def follow(name: str) -> None:
            try:
                await self._follow(there.get(name), here.get(name))
            except WoodpeckerError as error:
                self._on_error(name, error)

        names = {name for name in there if name in self._selection} | set(self._topics)
        if self._link.runtime.monotonic_ms() >= self._recheck_ms:
            # A permission may have been restored. Only lost tombstones could not be found again.
            self._recheck_ms = self._link.runtime.monotonic_ms() + RECHECK_MS
            names |= self._stopped.keys() & here.keys()
            self._stopped = {
                name: why for name, why in self._stopped.items() if why == TOMBSTONES_LOST
            }
        await in_pool(follow, sorted(names - self._promoted - set(self._stopped)), AT_ONCE)
        waiting = {
            partition: position
            for name, topic in self._topics.items()
            if name in there
            for partition, position in zip(there[name].partitions, topic.positions, strict=False)
            if position not in self._pipeline
        }
        self._needs_retry |= any(map(self._pipeline.is_leaving, self._positions))
        # Each leader is asked separately, so that one that is down holds up no other.
        led = grouped(waiting, lambda one: one.leader).values()
        await together(self._resume, [{one: waiting[one] for one in own} for own in led])

    async def _follow(self, topic: SourceTopic | None, here: Channel | None) -> None:
        link, now_ms = self._link, self._link.runtime.monotonic_ms()
        if here is not None and (
            problem := topic_problem(here, topic, allow_gaps=self._allow_gaps)
        ):
            raise Conflict(problem)
        assert topic is not None
        if not topic.partitions:
            raise Unavailable(f"the source does not list the partitions of {topic.name}")
        if here is not None and STOPPED in dict(here.attributes):
            await link.mirrors.change(ChangeChannel(name=topic.name, without=(STOPPED,)))
        known = self._topics.get(topic.name)
        if (
            known
            and len(known.positions) >= len(topic.partitions)
            and now_ms - known.read_ms < SETTINGS_MS
        ):
            return
        settings = await link.settings_for(topic)
        here = await link.align(topic, here, settings)
        pairs = list((await link.pairs(topic, here)).items())
        if topic.name in self._stopped:
            return
        for note in settings.notes:
            if known is None or note not in known.settings.notes:
                self._warn(f"{topic.name}: {note}")
        positions = known.positions if known else []
        positions += [
            Position(there=one, here=own, topic_id=topic.id) for one, own in pairs[len(positions) :]
        ]
        for position in positions:
            position.tombstones_kept_ms = settings.tombstones_kept_ms
            position.allows_gaps = self._allow_gaps
        self._topics[topic.name] = _Followed(settings, now_ms, positions)
        self._vcids[topic.name] = here.vcid

    async def _resume(self, waiting: dict[SourcePartition, Position]) -> None:
        with self._retrying():
            for found in await self._link.compare({one: waiting[one].here for one in waiting}):
                name = found.there.topic
                if name not in self._topics:
                    continue
                if problem := copy_problem(found.offsets, allow_gaps=self._allow_gaps):
                    self._on_error(name, Conflict(f"partition {found.there.number}: {problem}"))
                elif found.state.is_mirrored:
                    self._pipeline.add(waiting[found.there], found)
                else:
                    self._warn(
                        f"{name} is partly promoted: `woodpecker mirror promote` finishes that"
                    )

    def _forget(self, name: str) -> None:
        self._stopped.pop(name, None)
        if topic := self._topics.pop(name, None):
            self._groups.forget()
            for position in topic.positions:
                self._pipeline.remove(position)

    # --- groups and ACLs ---

    async def _follow_groups(self) -> None:
        while True:
            await self._link.runtime.sleep_ms(SURVEY_MS)
            try:
                await self._copy_groups()
                if self._copy_acls is not None:
                    await self._copy_acls(list(self._topics))
            except WoodpeckerError as error:
                # Promotion checks the groups itself, so this need not stop the messages.
                self._warn(f"still trying: {error}")

    async def _copy_groups(self) -> None:
        placed = [one for one in self._positions if one.first_end >= 0]
        await self._groups.copy(
            {(one.there.topic, one.there.number): (one.here, one.copied) for one in placed}
        )

    # --- errors ---

    @contextmanager
    def _retrying(self) -> Iterator[None]:
        try:
            yield
        except TRANSIENT as error:
            self._on_error("", error)

    def _on_leave(self, position: Position, error: WoodpeckerError | None) -> None:
        self._needs_retry = True
        if error is not None and position.there.topic in self._topics:
            self._on_error(position.there.topic, error)

    def _on_error(self, name: str, error: WoodpeckerError) -> None:
        if isinstance(error, TRANSIENT):
            self._needs_retry = True
            self._warn(f"still trying: {error}")
        else:
            self._forget(name)
            self._stopped[name] = str(error)
            self._warn(f"stopped copying {name}: {error}")

    def _warn(self, text: str) -> None:
        now_ms = self._link.runtime.monotonic_ms()
        self._warned_ms = {
            one: at for one, at in self._warned_ms.items() if now_ms - at < REPEAT_WARNING_MS
        }
        if text not in self._warned_ms:
            self._warned_ms[text] = now_ms
            self._on_warning(text)


def _has_caught_up(position: Position) -> bool:
    # An idle partition needs a Fetch too, which renews the time at which it was complete.
    return (
        position.has_fetched
        and position.first_end <= position.copied
        and position.sent_start >= position.start
        # An empty partition must be durably marked as seen [C196].
        and (position.copied > 0 or (position.stored_ms > 0 and not position.writes))
    )
