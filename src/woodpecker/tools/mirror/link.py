"""Joins a source to this service, with the steps that copying, status and promotion share."""

import traceback
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import together
from woodpecker.errors import (
    InvalidRequest,
    NotFound,
    NotWritten,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.kafka.api.offsets import EARLIEST, LATEST
from woodpecker.kafka.backend.topics import change_request, create_request
from woodpecker.kafka.topics import topic_settings
from woodpecker.kafka.topics.values import NAME_RULE, is_name
from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.channels.modes import MODE
from woodpecker.streaming.core.channels.topic_attributes import settings_of
from woodpecker.streaming.core.features import FINISHES
from woodpecker.streaming.core.mirror import health
from woodpecker.streaming.core.mirror.source import (
    ADDED,
    OFFSETS_PENDING,
    SERVERS,
    SOURCE_FINISHED,
    WITHOUT_CUTS,
    MirrorSource,
    former_source_of,
    source_of,
)
from woodpecker.streaming.core.records import MOST_PARTITIONS
from woodpecker.streaming.requests import Channel, Locate
from woodpecker.streaming.requests.mirror import MirroredPartition
from woodpecker.streaming.requests.modes import CheckMode
from woodpecker.tools.mirror.core.rules import (
    HALF_REVERTED,
    NOT_A_MIRROR,
    Comparison,
    identity_problem,
)
from woodpecker.tools.mirror.core.settings import CopiedSettings, changes, without_mode
from woodpecker.tools.mirror.source import Source, SourcePartition, SourceTopic, grouped

# NotFound means that a topic was deleted here, which the next listing shows.
TRANSIENT = (Unavailable, OutcomeUnknown, NotWritten, NotFound)
AT_ONCE = 32  # topics or groups
TRIES = 12  # about eight seconds of pauses

Pairs = Mapping[SourcePartition, Channel]


@dataclass(frozen=True, slots=True)
class Compared:
    """A partition in the source and here."""

    there: SourcePartition
    here: Channel
    state: MirroredPartition
    offsets: Comparison


@dataclass(frozen=True, slots=True)
class Link:
    """Holds the clients of both clusters. With ``keeps_modes``, a new copy gets its topic's mode."""

    source: Source
    mirrors: Mirrors
    runtime: Runtime
    keeps_modes: bool = True

    async def patiently[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat ``attempt`` while leaders change. A source that never answered fails at once."""
        if not self.source.router.brokers:
            await self.source.topics()
        return await with_retries(self.runtime, attempt, Unavailable, tries=TRIES)

    async def settings_for(self, topic: SourceTopic) -> CopiedSettings:
        """Return the settings of a topic's copy. Raises: InvalidRequest: we cannot have this topic."""
        if not is_name(topic.name):
            raise InvalidRequest(NAME_RULE)
        if len(topic.partitions) > MOST_PARTITIONS:
            raise InvalidRequest(f"a topic can have at most {MOST_PARTITIONS} partitions")
        settings = await self.source.settings(topic.name)
        if not self.keeps_modes:
            settings = without_mode(settings)
        try:
            topic_settings.check(settings.values)
        except KafkaRefusal as refusal:
            raise InvalidRequest(refusal.message) from None
        return settings

    async def check_mode(self, settings: CopiedSettings) -> None:
        """Check that a new copy can have its mode. Raises: InvalidRequest, Unavailable."""
        if not (mode := settings.values.get(MODE)):
            return
        env, request = self.mirrors.environment, CheckMode(mode=mode.strip().lower())
        if problem := (await ask_coordinator(env, request, "check the mode")).problem:
            raise InvalidRequest(
                f"it has {MODE}={mode}, which only `mirror run --no-modes` leaves out, and {problem}"
            )

    async def align(
        self, topic: SourceTopic, here: Channel | None, settings: CopiedSettings
    ) -> Channel:
        """Create a topic's copy, or give it the source's partitions, settings and address."""
        count, servers = len(topic.partitions), self.source.servers
        marks = [WITHOUT_CUTS] if settings.has_grown else []
        if not (here and SOURCE_FINISHED in here.attributes) and await self._must_finish(topic):
            marks.append(SOURCE_FINISHED)
        if here is None:
            await self.check_mode(settings)
            new = create_request(
                topic.name, count, settings.values, topic.replication_factor, self.runtime.token()
            )
            new = replace(new, attributes=(*new.attributes, *marks, OFFSETS_PENDING))
            return await self.mirrors.create(new, MirrorSource(servers=servers, topic_id=topic.id))
        changed = changes(settings_of(here.attributes, here.retention_age_s), settings.values)
        request = change_request(topic.name, changed)
        if lacking := [one for one in ((SERVERS, servers), *marks) if one not in here.attributes]:
            request = replace(request, attributes=(*request.attributes, *lacking))
        if count > here.partitions:
            # The source has grown already, so a refusal would only stop the copy.
            request = replace(request, partitions=count, force=True)
        is_needed = changed or request.attributes or request.partitions
        return await self.mirrors.change(request) if is_needed else here

    async def _must_finish(self, topic: SourceTopic) -> bool:
        if not await self.source.is_finished(topic):
            return False
        # A service that cannot finish channels would refuse even a forced promotion.
        env, request = self.mirrors.environment, Locate(names=())
        found = await ask_coordinator(env, request, "ask for the feature level")
        return found.feature_level >= FINISHES

    async def pairs(self, topic: SourceTopic, here: Channel) -> Pairs:
        """Match the partitions that exist on both sides."""
        return dict(zip(topic.partitions, await self.mirrors.partitions(here), strict=False))

    async def is_promoted(self, here: Channel) -> bool:
        """Return whether an ordinary topic once was a mirror, and all of it is writable."""
        (first,) = await self.mirrors.describe([here])
        return first.promoted_at >= 0 and not await self.is_half_reverted(here)

    async def is_half_reverted(self, here: Channel) -> bool:
        """Return whether a topic has mirrored partitions, although it names no source [C287]."""
        if source_of(here.attributes):
            return False
        states = await self.mirrors.describe(await self.mirrors.partitions(here))
        return any(state.is_mirrored for state in states)

    async def is_empty(self, pairs: Pairs) -> bool:
        """Return whether nothing has been copied to any of these partitions."""
        return not any(
            partition.end for partition in await self.mirrors.describe(list(pairs.values()))
        )

    async def compare(self, pairs: Pairs) -> list[Compared]:
        """Look up the offsets of these partitions on both sides."""
        led = grouped(pairs, lambda partition: partition.leader).values()
        found = await together(
            self._compare, [{partition: pairs[partition] for partition in own} for own in led]
        )
        return sorted(
            (comparison for own in found for comparison in own),
            key=lambda comparison: comparison.there,
        )

    async def _compare(self, pairs: Pairs) -> list[Compared]:
        # Producers and copiers keep running. In this order, they cannot make the copy seem to end
        # below the source's start or beyond its end, or make a transaction seem open.
        there = list(pairs)
        starts = await self.source.offsets(there, EARLIEST)
        states = await self.mirrors.describe(list(pairs.values()))
        ends = await self.source.offsets(there, LATEST)
        stables = await self.source.offsets(there, LATEST, committed=True)
        epochs = {
            partition: state.leader_epoch for partition, state in zip(there, states, strict=True)
        }
        epoch_ends = await self.source.epoch_ends(epochs)
        found = []
        for at, (partition, state) in enumerate(zip(there, states, strict=True)):
            offsets = Comparison(
                start=starts[at],
                stable=stables[at],
                end=max(ends[at], stables[at]),
                copied=state.end if state.promoted_at < 0 else state.promoted_at,
                epoch=state.leader_epoch,
                epoch_end=epoch_ends[at],
                was_seen=state.complete_ms > 0,
                is_unchecked=state.health.is_marked,
                is_added=ADDED in pairs[partition].attributes,
            )
            found.append(Compared(partition, pairs[partition], state, offsets))
        return found


@contextmanager
def contained(prefix: str = "") -> Iterator[None]:
    """Turn any exception into a WoodpeckerError, for which one topic or group is left behind.

    A source can send what no check has foreseen, and would send it again after a restart.
    """
    try:
        yield
    except WoodpeckerError:
        raise
    except Exception as error:
        frame = traceback.extract_tb(error.__traceback__)[-1]
        raise WoodpeckerError(
            f"{prefix}unexpected {type(error).__name__} in {frame.name}, line {frame.lineno}: {error}; "
            "if it repeats, report it as a bug"
        ) from error


def topic_problem(here: Channel, topic: SourceTopic | None, *, allow_gaps: bool = False) -> str:
    """Say why a topic here cannot continue as the copy of ``topic``, or return "" if it can.

    Promoted topics must be left out. With ``allow_gaps``, a reason that a copier has stored does not count.
    """
    mirrored = source_of(here.attributes)
    if mirrored is None:
        return HALF_REVERTED if former_source_of(here.attributes) else NOT_A_MIRROR
    stopped = "" if allow_gaps else health.stop_reason_of(here.attributes)
    return identity_problem(mirrored.topic_id, None if topic is None else topic.id) or stopped
