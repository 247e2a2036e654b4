"""Runs a mirror: follows the source's topics and groups, and keeps their partitions in the pipeline.

The copier has no state of its own, so it can be killed at any time, and several can run at once.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool, together
from woodpecker.errors import Conflict, Unavailable, WoodpeckerError
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.mirror.source import OFFSETS_PENDING, awaits_offsets, source_of
from woodpecker.streaming.requests import ChangeChannel, Channel
from woodpecker.tools.mirror.contents import has_diverged, keys_problem
from woodpecker.tools.mirror.core.completeness import Watch
from woodpecker.tools.mirror.core.rules import (
    DELETED,
    HALF_REVERTED,
    TOMBSTONES,
    TRUNCATED,
    Selection,
    copy_problem,
    truncation_problem,
)
from woodpecker.tools.mirror.core.settings import CopiedSettings
from woodpecker.tools.mirror.groups import GroupCopier
from woodpecker.tools.mirror.link import (
    AT_ONCE,
    TRANSIENT,
    Compared,
    Link,
    contained,
    topic_problem,
)
from woodpecker.tools.mirror.pipeline import Pipeline, Position
from woodpecker.tools.mirror.source import SourcePartition, SourceTopic, grouped
from woodpecker.tools.mirror.stops import Stops

TICK_MS = 50
RETRY_MS = 500
SURVEY_MS = 5_000
SETTINGS_MS = 30_000
# A member that is starting may refuse a valid login, until it has loaded its users.
REFUSED_MS = 30_000
REPEAT_WARNING_MS = 60_000


@dataclass(frozen=True, slots=True, kw_only=True)
class CopierProgress:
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
    watch: Watch
    positions: list[Position]
    awaits_offsets: bool


class Copier:
    """Copies the selected topics. A topic that cannot continue is stopped, and the others go on.

    Args:
        warn: Is told of errors. One that repeats is passed on once a minute.
        allow_gaps: Whether to continue after the source has deleted what was not yet copied.
        gaps_in: The topics for which to do so in any case.
        copy_acls: Is called regularly with the names of the copied topics, and before the first
            message of each. It returns the problem of each topic that lacks one of its denials.
    """

    def __init__(
        self,
        link: Link,
        selection: Selection,
        warn: Callable[[str], None],
        *,
        allow_gaps: bool = False,
        gaps_in: Collection[str] = (),
        copy_acls: Callable[[Collection[str]], Awaitable[Mapping[str, str]]] | None = None,
    ) -> None:
        self._link = link
        self._selection = selection
        self._on_warning = warn
        self._allow_gaps = allow_gaps
        self._gaps_in = gaps_in
        self._copy_acls = copy_acls
        self._tasks = asyncio.TaskGroup()
        self._pipeline = Pipeline(link, self._tasks, self._on_leave, self._warn)
        self._topics: dict[str, _Followed] = {}
        # These empty copies, given with their vcids, wait for their denials [C289].
        self._held: dict[str, int] = {}
        self._promoted: set[str] = set()
        # These ordinary topics may have been promoted, but their logs could not be asked.
        self._undecided: set[str] = set()
        self._stops = Stops(link, self._warn)
        self._vcids: dict[str, int] = {}
        self._groups = GroupCopier(link, self._warn)
        self._warned_ms: dict[str, float] = {}
        self._refused_ms: float | None = None
        self._needs_retry = False

    @property
    def progress(self) -> CopierProgress:
        """The state of the copy, from what the copier knows without asking."""
        positions = self._positions
        return CopierProgress(
            topics=len(self._topics),
            partitions=len(positions),
            groups=self._groups.count,
            copied_bytes=self._pipeline.copied_bytes,
            lag=sum(
                max(0, position.end - max(position.copied, position.start))
                for position in positions
            ),
            open_transactions=[
                str(position.there)
                for position in positions
                if position.copied >= position.stable < position.end
            ],
            promoted=sorted(self._promoted),
            stopped=self._stops.reasons,
        )

    async def run(self, *, once: bool = False) -> None:
        """Copy until no topic is left or, with ``once``, up to the ends that the source had at first.

        Raises:
            Conflict: A topic was stopped.
            InvalidRequest: A login or a permission that all topics need was refused.
            WoodpeckerError: No topic was stopped, but the last copy of groups or ACLs has failed.
        """
        try:
            async with self._tasks:
                beside = [
                    self._tasks.create_task(self._follow_groups(), name="mirror groups"),
                    self._tasks.create_task(self._follow_acls(), name="mirror ACLs"),
                    self._tasks.create_task(self._check_keys(), name="mirror keys"),
                ]
                await self._follow_topics(once=once)
                for task in beside:
                    task.cancel()
                for position in self._positions:
                    self._pipeline.remove(position)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        await self._finish()

    async def _finish(self) -> None:
        """Copy groups and ACLs once more. Then raise the gravest error, and warn of the others."""
        errors: list[WoodpeckerError] = []
        if stopped := self._stops.reasons:
            name, reason = min(stopped.items())
            errors.append(Conflict(f"{len(stopped)} of the topics stopped; {name}: {reason}"))
        for copy in (self._copy_groups, self._copy_all_acls) if self._topics else ():
            try:
                with contained():
                    await self._link.patiently(copy)
            except WoodpeckerError as error:
                errors.append(error)
        for other in errors[1:]:
            self._warn(str(other))
        if errors:
            raise errors[0]

    @property
    def _positions(self) -> list[Position]:
        return [position for topic in self._topics.values() for position in topic.positions]

    def _allows_gaps(self, name: str) -> bool:
        return self._allow_gaps or name in self._gaps_in

    # --- topics ---

    async def _follow_topics(self, *, once: bool) -> None:
        while True:
            self._needs_retry = False
            await self._try_survey()
            for waited_ms in range(0, SURVEY_MS, TICK_MS):
                if self._needs_retry:
                    if waited_ms >= RETRY_MS:
                        break
                elif self._is_done(once=once):
                    return
                await self._link.runtime.sleep_ms(TICK_MS)

    def _is_done(self, *, once: bool) -> bool:
        if self._topics and not (once and all(map(_has_caught_up, self._positions))):
            return False
        return self._stops.is_settled and self._refused_ms is None

    async def _try_survey(self) -> None:
        now_ms = self._link.runtime.monotonic_ms()
        try:
            await self._survey()
        except TRANSIENT as error:
            self._on_error("", error)
        except WoodpeckerError as error:
            if self._refused_ms is None:
                self._refused_ms = now_ms
            if now_ms - self._refused_ms >= REFUSED_MS:
                raise
            self._warn(f"still trying: {error}")
            return
        self._refused_ms = None

    async def _survey(self) -> None:
        topics = await self._link.mirrors.topics()
        here = {topic.name: topic for topic in topics if topic.name in self._selection}
        # This comes before the source is asked, which may be gone after a forced promotion.
        await self._notice_changes_here(here)
        if self._promoted and not self._topics and self._stops.is_settled:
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

        async def notice(topic: Channel) -> None:
            name = topic.name
            is_known = name in self._topics or name in self._stops.names
            if source_of(topic.attributes) is not None:
                # A promotion can be reverted.
                self._promoted.discard(name)
            elif name not in self._promoted and (is_known or name not in self._vcids):
                try:
                    if await self._link.is_promoted(topic):
                        self._forget(name)
                        self._promoted.add(name)
                except WoodpeckerError as error:
                    # A lasting error matters only if the source has the topic, which it then stops.
                    if isinstance(error, TRANSIENT):
                        self._undecided.add(name)
                        self._on_error("", error)
                    return
            self._vcids[name] = topic.vcid

        self._undecided.clear()
        await in_pool(notice, list(here.values()), AT_ONCE)

    async def _survey_source(self, here: dict[str, Channel]) -> None:
        there = await self._link.source.topics()
        copies = self._copies_among(here, there)
        for topic in copies.values():
            self._stops.adopt(topic)
        for name in {*self._stops.names, *self._topics} - there.keys() - here.keys():
            self._forget(name)

        async def follow(name: str) -> None:
            try:
                self._stops.look(name)
                with contained():
                    await self._follow(there.get(name), here.get(name))
            except WoodpeckerError as error:
                self._on_error(name, error)

        names = {name for name in there if name in self._selection}
        names.update(copies, self._topics, self._stops.names)
        names -= self._promoted | self._undecided
        await in_pool(
            follow,
            sorted(candidate for candidate in names if not self._stops.is_paused(candidate)),
            AT_ONCE,
        )
        waiting = {
            partition: position
            for name, topic in self._topics.items()
            if name in there and name not in self._held
            for partition, position in zip(there[name].partitions, topic.positions, strict=False)
            if position not in self._pipeline
        }
        self._needs_retry |= any(map(self._pipeline.is_leaving, self._positions))
        # Each leader is asked separately, so that one that is down holds up no other.
        led = grouped(waiting, lambda partition: partition.leader).values()
        await together(
            self._resume, [{partition: waiting[partition] for partition in own} for own in led]
        )
        for name in self._stops.names & self._topics.keys():
            if self._has_healed(name):
                self._stops.heal(name)
        await self._stops.save(copies)

    def _copies_among(
        self, here: dict[str, Channel], there: dict[str, SourceTopic]
    ) -> dict[str, Channel]:
        """Leave out ordinary topics, and the mirrors that other copiers fill from other clusters."""
        clusters = {topic.id.rpartition("/")[0] for topic in there.values()}
        return {
            name: topic
            for name, topic in here.items()
            if (source := source_of(topic.attributes))
            and (
                source.servers == self._link.source.servers
                or source.topic_id.rpartition("/")[0] in clusters
            )
        }

    def _has_healed(self, name: str) -> bool:
        positions = self._topics[name].positions
        if self._stops.mentions(name, TOMBSTONES) and any(
            position.is_unchecked for position in positions
        ):
            return False
        return all(position.is_working for position in positions)

    async def _follow(self, topic: SourceTopic | None, here: Channel | None) -> None:
        link, now_ms = self._link, self._link.runtime.monotonic_ms()
        if here is not None and await link.is_half_reverted(here):
            raise Conflict(HALF_REVERTED)
        # A stored reason is not taken on trust, because its cause may be gone.
        if here is not None and (problem := topic_problem(here, topic, allow_gaps=True)):
            raise Conflict(problem)
        assert topic is not None
        if not topic.partitions:
            raise Unavailable(f"the source does not list the partitions of {topic.name}")
        known = self._topics.get(topic.name)
        if (
            known
            and len(known.positions) >= len(topic.partitions)
            and now_ms - known.read_ms < SETTINGS_MS
        ):
            return
        settings = await link.settings_for(topic)
        watch = self._watch(topic, here, settings)
        here = await link.align(topic, here, settings)
        pairs = await link.pairs(topic, here)
        if self._copy_acls is not None and known is None and await link.is_empty(pairs):
            self._held[topic.name] = here.vcid
        if self._topics.get(topic.name) is not known:
            return
        for remark in settings.remarks:
            if known is None or remark not in known.settings.remarks:
                self._warn(f"{topic.name}: {remark}")
        positions = known.positions if known else []
        for position in positions:
            position.owes_mark |= watch.has_misled(position.watch, position.hole_ms)
            position.watch = watch
        allows_gaps = self._allows_gaps(topic.name)
        positions += [
            Position(
                there=partition, here=own, topic_id=topic.id, watch=watch, allows_gaps=allows_gaps
            )
            for partition, own in list(pairs.items())[len(positions) :]
        ]
        self._topics[topic.name] = _Followed(
            settings, now_ms, watch, positions, awaits_offsets(here.attributes)
        )
        self._vcids[topic.name] = here.vcid

    def _watch(self, topic: SourceTopic, here: Channel | None, settings: CopiedSettings) -> Watch:
        """Account for settings that were read just now, before ``here`` has got them."""
        kept_ms, now_ms = settings.tombstones_kept_ms, self._link.runtime.now_us() // 1000
        if known := self._topics.get(topic.name):
            return known.watch.after_reading(kept_ms, now_ms)
        return Watch(
            kept_ms,
            since_ms=now_ms,
            read_ms=now_ms,
            skips_markers=topic.is_woodpeckers,
            was_compacted=here is not None and policy_of(here.attributes).compact,
        )

    async def _resume(self, waiting: dict[SourcePartition, Position]) -> None:
        """Compare the partitions of one leader, and add them to the pipeline."""
        link, began_ms = self._link, self._link.runtime.monotonic_ms()
        topics = grouped(waiting, lambda partition: partition.topic)
        try:
            with contained():
                compared = await link.compare(
                    {partition: waiting[partition].here for partition in waiting}
                )
        except WoodpeckerError as error:
            if len(topics) == 1:
                self._on_error(next(iter(topics)), error)
            elif link.runtime.monotonic_ms() - began_ms < SURVEY_MS and await self._answers(
                waiting
            ):
                # The error of one topic fails the whole comparison.
                apart = [
                    {partition: waiting[partition] for partition in own} for own in topics.values()
                ]
                await in_pool(self._resume, apart, AT_ONCE)
            else:
                self._on_error("", Unavailable(str(error)))
            return
        for found in compared:
            try:
                with contained():
                    await self._add(waiting[found.there], found)
            except WoodpeckerError as error:
                self._on_error(found.there.topic, error)

    async def _answers(self, led: Collection[SourcePartition]) -> bool:
        try:
            await self._link.source.ids_at(next(iter(led)).leader, [])
        except WoodpeckerError:
            return False
        return True

    async def _add(self, position: Position, found: Compared) -> None:
        name = found.there.topic
        if name not in self._topics:
            return
        problem = copy_problem(found.offsets, allow_gaps=position.allows_gaps)
        # [C284] Offsets alone cannot tell a source that is back from one that was filled again.
        # Any stop counts, because its stored reason may have replaced one of these.
        may_differ = name in self._stops.reasons or self._stops.mentions(name, TRUNCATED, DELETED)
        # An old source without topic ids can be filled again while no copier is there to stop.
        may_differ |= position.topic_id.endswith("/")
        if not problem and may_differ and await has_diverged(self._link, found):
            problem = truncation_problem(found.offsets.copied)
        if problem:
            raise Conflict(f"partition {found.there.number}: {problem}")
        if not found.state.is_mirrored:
            self._warn(f"{name} is partly promoted: `woodpecker mirror promote` finishes that")
        elif name in self._topics:
            self._pipeline.add(position, found)

    def _drop(self, name: str) -> None:
        self._held.pop(name, None)
        if topic := self._topics.pop(name, None):
            self._groups.forget()
            for position in topic.positions:
                self._pipeline.remove(position)

    def _forget(self, name: str) -> None:
        self._stops.forget(name)
        self._drop(name)

    # --- keys ---

    async def _check_keys(self) -> None:
        """Check one marked partition at a time, which bounds the memory [C281]."""
        while True:
            await self._link.runtime.sleep_ms(RETRY_MS)
            for position in [
                candidate for candidate in self._positions if candidate.can_be_checked
            ]:
                if position.can_be_checked and position in self._pipeline:
                    await self._check(position)

    async def _check(self, position: Position) -> None:
        there, mark = position.there, position.stored_code
        try:
            if not position.allows_gaps:
                self._warn(
                    f"comparing the keys of {there.topic} with the source's, which has compacted "
                    "messages before they were copied"
                )
                with contained():
                    problem = await keys_problem(self._link, there, position.here)
                if problem:
                    raise Conflict(f"partition {there.number}: {problem}")
        except WoodpeckerError as error:
            self._on_leave(position, error)
        else:
            position.checked = mark

    # --- groups and ACLs ---

    async def _follow_groups(self) -> None:
        while True:
            await self._link.runtime.sleep_ms(SURVEY_MS)
            await self._try(self._copy_groups)

    async def _follow_acls(self) -> None:
        while self._copy_acls is not None:
            for _ in range(0, SURVEY_MS, RETRY_MS):
                await self._link.runtime.sleep_ms(RETRY_MS)
                if self._held:
                    break
            await self._try(self._copy_all_acls)

    async def _try(self, copy: Callable[[], Awaitable[None]]) -> None:
        try:
            with contained():
                await copy()
        except WoodpeckerError as error:
            # Promotion checks groups and ACLs itself, so this need not stop the messages.
            self._warn(f"still trying: {error}")

    async def _copy_all_acls(self) -> None:
        """Copy the ACLs, and let the topics begin that now have their denials [C289]."""
        if self._copy_acls is None:
            return
        asked = dict(self._held)

        def still_held() -> list[str]:
            return [name for name, vcid in asked.items() if self._held.get(name) == vcid]

        try:
            with contained():
                problems = await self._copy_acls(list(self._topics))
        except WoodpeckerError as error:
            for name in still_held():
                self._on_error(name, error)
            raise
        for name in still_held():
            if name in problems:
                self._on_error(name, Conflict(problems[name]))
            else:
                del self._held[name]
                self._needs_retry = True

    async def _copy_groups(self) -> None:
        """Copy all groups, and let consumers without an offset start in new topics [C1102]."""
        placed = [position for position in self._positions if position.first_end >= 0]
        # An offset is lowered to the copy's end, which must therefore have reached the start.
        awaiting = {
            name: topic.positions
            for name, topic in self._topics.items()
            if topic.awaits_offsets
            and all(
                position.first_end >= 0 and position.copied >= position.start
                for position in topic.positions
            )
        }
        await self._groups.copy(
            {
                (position.there.topic, position.there.number): (position.here, position.copied)
                for position in placed
            }
        )

        async def release(name: str) -> None:
            topic = self._topics.get(name)
            if topic is not None and topic.positions is awaiting[name]:
                request = ChangeChannel(name=name, without=(OFFSETS_PENDING[0],))
                await self._link.mirrors.change(request)
                topic.awaits_offsets = False

        await in_pool(release, list(awaiting), AT_ONCE)

    # --- errors ---

    def _on_leave(self, position: Position, error: WoodpeckerError | None) -> None:
        self._needs_retry = True
        topic = self._topics.get(position.there.topic)
        # An error from before the topic was paused is no second look.
        if error is not None and topic is not None and position in topic.positions:
            self._on_error(position.there.topic, error)

    def _on_error(self, name: str, error: WoodpeckerError) -> None:
        self._needs_retry = True
        if isinstance(error, TRANSIENT):
            self._warn(f"still trying: {error}")
        else:
            self._drop(name)
            self._stops.report(name, str(error))

    def _warn(self, text: str) -> None:
        now_ms = self._link.runtime.monotonic_ms()
        self._warned_ms = {
            warning: at
            for warning, at in self._warned_ms.items()
            if now_ms - at < REPEAT_WARNING_MS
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
        and not position.is_unchecked
        # An empty partition must be durably marked as seen [C196].
        and (position.copied > 0 or position.durable_code > 0)
    )
