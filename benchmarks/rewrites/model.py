"""A log's archive without its bytes, on virtual time and with the real sizes and times.

The real planner, merger, fold and rules of expiry do the work, and take no time for it. Only the
rounds and the store are imitated. An offset stands for one byte. It also runs on release 0.5.0.
"""

import asyncio
import inspect
import itertools
import random
from collections import Counter
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

from msgspec import structs

from woodpecker.log.rules.disk_space import ample_room
from woodpecker.streaming.core.archive import expiry, rules, timing
from woodpecker.streaming.core.archive.joining import JOINS_BIT
from woodpecker.streaming.core.archive.merging import sharing_objects, slice_bytes_of
from woodpecker.streaming.core.archive.records import (
    ArchiveObject,
    Extension,
    Policy,
    Replacement,
    Slice,
)
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.node.archive import merge_planner, merging
from woodpecker.streaming.node.archive.archiver import OBJECTS_PER_EXPIRY
from woodpecker.streaming.node.archive.damage import DamagedSlices
from woodpecker.streaming.node.archive.figures import ArchiveFigures
from woodpecker.streaming.node.archive.pace import ArchiveBudget
from woodpecker.streaming.node.archive.purging import Purges
from woodpecker.streaming.node.upkeep.scheduler import SLICE_ROW_BYTES
from woodpecker.streaming.node.write.pressure import spacing_bytes
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing import virtual

MB, GB, HOUR_S = 10**6, 10**9, 3600
SPLITS_BY_SIZE = "small" in inspect.signature(sharing_objects).parameters


@dataclass(frozen=True, kw_only=True)
class Topic:
    """Its partitions differ in their rates by up to ``skew``.

    Attributes:
        kept_bytes: the sum of their size limits.
        trim_s: each is trimmed at random times, this far apart on average, to what is a minute old.
    """

    partitions: int
    bytes_s: float
    skew: float = 0.1
    batch_bytes: int = 256_000
    kept_bytes: int | None = None
    age_s: int | None = None
    trim_s: float | None = None


@dataclass(frozen=True, kw_only=True)
class Load:
    """The writes of the first ``warm_s`` are not counted. ``settings`` differ from the defaults."""

    topics: tuple[Topic, ...]
    seconds: float
    warm_s: float = 0
    settings: dict = field(default_factory=dict)
    takeover_s: float | None = None
    has_class: bool = False


QUIET = Topic(partitions=3, bytes_s=300, batch_bytes=200)


def flood(partitions, kept_gb, gigabytes, warm_gb, **options):
    topic = Topic(
        partitions=partitions, bytes_s=100 * MB, kept_bytes=kept_gb and kept_gb * GB, **options
    )
    return Load(topics=(topic,), seconds=10 * gigabytes, warm_s=10 * warm_gb)


@dataclass
class Figures:
    """``written`` has the bytes by cause, and ``planned`` the slices that passes have looked at."""

    written: Counter = field(default_factory=Counter)
    most_slices: int = 0
    most_stored_bytes: int = 0
    planned: int = 0

    def per_byte(self, *causes):
        return sum(self.written[one] for one in causes or self.written) / self.written["log"]


@dataclass
class _Partition:
    vcid: int
    topic: Topic
    bytes_s: float
    unsent_bytes: float
    trim_at_s: float


class Log:
    """Plays a leader, its sequencer and its store for a ``Merger``."""

    name, acked, refusal = "model", 1 << 62, None

    def __init__(self, load):
        self.runtime, self.rng = virtual.VirtualRuntime(0), random.Random(0)
        known = {name: one for name, one in load.settings.items() if hasattr(DEFAULTS, name)}
        self.settings = replace(DEFAULTS, **known)
        self.fold, self.found = Fold(features=LEVEL, counted_from=0), Figures()
        self.sequencer = self.archive = self
        memory = SimpleNamespace(reserve=lambda *_: nullcontext())
        self.context = SimpleNamespace(
            archive_budget=ArchiveBudget(self.settings), budget=SimpleNamespace(memory=memory)
        )
        self.disk, self.log = SimpleNamespace(room=ample_room()), SimpleNamespace(objects=None)
        self.counts = SimpleNamespace(add=lambda *_: None)
        self.damaged = DamagedSlices(self.name, self.fold, self.runtime, 0)
        self.tokens, self.partitions = itertools.count(JOINS_BIT), []
        for topic in load.topics:
            self._create(topic)
        self.take_over()

    def _create(self, topic):
        weights = [1 + topic.skew * self.rng.uniform(-1, 1) for _ in range(topic.partitions)]
        limit = topic.kept_bytes and topic.kept_bytes // topic.partitions
        for vcid, weight in enumerate(weights, len(self.partitions) + 1):
            self.fold.vchannels[vcid] = Vchannel(
                name="", seq=0, tick=0, retention_age_s=topic.age_s
            )
            self.fold.offsets[vcid] = Offsets()
            self.fold.policies.set(vcid, Policy(retention_bytes=limit))
            bytes_s, unsent = topic.bytes_s * weight / sum(weights), self.rng.random()
            first_trim_s = self.rng.random() * (topic.trim_s or float("inf"))
            self.partitions.append(
                _Partition(vcid, topic, bytes_s, unsent * topic.batch_bytes, first_trim_s)
            )

    def take_over(self):
        self.leader_tick, budget = self.clock_us, self.context.archive_budget
        self.scrub_tick = 0
        self.figures = ArchiveFigures(self.fold, self.runtime, self.damaged, budget)
        self.merger = _Merger(self, compacted=False)

    @property
    def clock_us(self):
        return self.runtime.now_us()

    age_clock_us = clock_us

    def round_bytes(self):
        """Return the size of a busy log's portion, if the log has the whole tail buffer."""
        channels, settings = len(self.partitions), self.settings
        objects = 1
        if hasattr(timing, "round_objects"):
            tail = timing.Buffered(seqs=range(0), size_bytes=settings.tail_bytes, free_bytes=0)
            objects = timing.round_objects(channels, tail, settings)
        return objects * settings.archive_object_bytes * 3 // 4

    def copy(self, seconds):
        """Archive what was written in the last seconds."""
        settings, sizes = self.settings, {}
        for one in self.partitions:
            one.unsent_bytes += one.bytes_s * seconds * self.rng.uniform(0.8, 1.2)
            batches, one.unsent_bytes = divmod(one.unsent_bytes, one.topic.batch_bytes)
            if batches:
                sizes[one.vcid] = int(batches * one.topic.batch_bytes)
        self.found.written["log"] += sum(sizes.values())
        small = {vcid for vcid, size in sizes.items() if size < settings.archive_block_bytes}
        options = {"small": small} if SPLITS_BY_SIZE else {}
        first_tick = self.clock_us - int(seconds * 1e6)
        for vcids in sharing_objects(self.fold, sizes, settings.archive_apart_bytes, **options):
            new, changes = self._new(), []
            for vcid in vcids:
                if new.size_bytes + sizes[vcid] > settings.archive_object_bytes:
                    self._record(changes, [new], "rounds")
                    new, changes = self._new(), []
                changes.append(self._extension(vcid, sizes[vcid], first_tick, new))
            self._record(changes, [new], "rounds")

    def _extension(self, vcid, size_bytes, first_tick, new):
        begin, most_bytes = (
            self.fold.offsets[vcid].next,
            slice_bytes_of(self.fold, vcid, self.settings),
        )
        end = begin + size_bytes
        slices = [
            _add(new, at, min(at + most_bytes, end), first_tick, self.clock_us)
            for at in range(begin, end, most_bytes)
        ]
        self.fold.offsets[vcid] = structs.replace(self.fold.offsets[vcid], next=end)
        return Extension(vcid, begin, end, end, 0, tuple(slices))

    def remove(self, now_s):
        """Apply the limits, and make the trims that are due."""
        fold = self.fold
        for one in self.partitions:
            expired = expiry.expiry_of(fold, one.vcid, self.clock_us, range(0))
            if cut := expiry.cut_of(fold, one.vcid, expired):
                self._cut(one.vcid, cut.offset)
            if now_s >= one.trim_at_s:
                one.trim_at_s = now_s + one.topic.trim_s * self.rng.uniform(0.5, 1.5)
                self._cut(one.vcid, fold.offsets[one.vcid].next - int(60 * one.bytes_s))

    def _cut(self, vcid, offset):
        if offset > self.fold.offsets[vcid].start:
            self.fold.offsets.cut(vcid, offset)
            self.fold.starts[vcid] = offset, 0
            dropped = self.fold.archives.drop_below(vcid, 0, offset)
            self.fold.archive_objects.drop_slices(dropped, self.clock_us)
            self.fold.changes.note(vcid)

    def _new(self):
        return SimpleNamespace(token=next(self.tokens), size_bytes=0)

    @contextmanager
    def new_object(self):
        yield self._new()

    async def has_spare_room(self, _):
        return True

    async def read_many(self, slices):
        return dict.fromkeys(one.location for one in slices)

    async def write(self, *_):
        pass

    def rewrite(self, vcid, old, new, cause, start=0):
        begin = max(old[0].first_offset, start)
        made = _add(new, begin, old[-1].end_offset, old[0].first_tick, old[-1].last_tick)
        self.found.written[cause] += made.size_bytes
        return Replacement(vcid, tuple(one.location for one in old), (made,))

    def rewrite_alone(self, vcid, old, cause, start=0):
        new = self._new()
        self._record([self.rewrite(vcid, old, new, cause, start)], [new])

    def replace(self, changes, objects, policies):
        assert all(rules.may_replace(self.fold, one, policies[one.vcid]) for one in changes)
        self._record(changes, objects)
        return changes

    def _record(self, changes, objects, cause=None):
        fold, tick = self.fold, self.clock_us
        rows = {one.token: ArchiveObject(one.token, 0, 0, one.size_bytes) for one in objects}
        for change in changes:
            fold.changes.note(change.vcid)
            fold.archive_objects.add_slices(change.slices, rows, tick)
            if isinstance(change, Extension):
                fold.archives.extend(change)
            else:
                fold.archive_objects.drop_slices(fold.archives.replace(change), tick)
        if cause:
            self.found.written[cause] += sum(one.size_bytes for one in objects)


def _add(new, begin, end, first_tick, last_tick):
    size = end - begin
    made = Slice(
        new.token, new.size_bytes, size, 60 + size // 5_000, 0, begin, end, begin, end,
        first_tick, last_tick, 0, size, size, end_index=1,
    )  # fmt: skip
    new.size_bytes += size
    return made


class _Merger(merging.Merger):
    async def _replacement(self, job, _found, new, _pace):
        cause = "merges" if job.is_merge else "joins" if job.is_join else "moves"
        return [self._leader.rewrite(job.vcid, job.old, new, cause)]


@dataclass
class _Join:
    log: Log
    pace: object
    vcid: int
    old: tuple
    policy: Policy
    is_release: bool = False

    async def run(self):
        self.log.rewrite_alone(self.vcid, self.old, "joins" if len(self.old) > 1 else "moves")


async def _purge(purges, vcid, one, start, *_):
    purges._leader.rewrite_alone(vcid, (one,), "purges", start)
    purges._trimmed[vcid].due_ms, purges._trimmed[vcid].done = None, start


async def _count(planner, slices):
    planner._leader.found.planned += slices


async def _live(load):
    log, bytes_s = Log(load), sum(one.bytes_s for one in load.topics)
    settings, interval_s = log.settings, log.settings.archive_interval_ms / 1000
    round_s = min(log.round_bytes() / bytes_s, interval_s)
    pass_s = min(OBJECTS_PER_EXPIRY * settings.archive_object_bytes / bytes_s, interval_s)
    passed_s = saved_s = 0.0
    for number in range(1, int(load.seconds / round_s) + 1):
        await asyncio.sleep(round_s)
        now_s = number * round_s
        if now_s - round_s <= load.warm_s:
            log.found = Figures()
        if load.takeover_s and now_s - round_s <= load.takeover_s < now_s:
            log.take_over()
        log.copy(round_s)
        found, slices = log.found, log.fold.archives.count_slices()
        found.most_slices = max(found.most_slices, slices)
        stored_bytes = log.fold.archive_objects.stored_bytes
        found.most_stored_bytes = max(found.most_stored_bytes, stored_bytes)
        size_bytes = SLICE_ROW_BYTES * slices
        due_s = max(max(settings.checkpoint_bytes, spacing_bytes(size_bytes)) / bytes_s, 1)
        if now_s - saved_s >= min(due_s, settings.checkpoint_age_ms / 1000):
            found.written["checkpoints"] += size_bytes
            saved_s = now_s
        if now_s - passed_s >= pass_s:
            log.remove(now_s)
            await log.merger.run()
            passed_s = now_s
    return log


def play(load):
    """Return the log as it is in the end."""
    classes = AsyncMock(return_value={0} if load.has_class else set())
    with (
        patch.object(merge_planner, "storages_with_class", classes),
        patch.object(merge_planner.MergePlanner, "_count", _count),
        patch.object(merging, "Join", _Join),
        patch.object(Purges, "purge", _purge),
    ):
        return virtual.run(_live(load))
