"""Makes up the fold of a large archive. Its objects do not exist, so it cannot be read.

The real rules merge and join a few sample partitions, as if that took no time. Every partition then
repeats the settled slices of a sample, and ends with those that were unsettled at some moment.
"""

import itertools
import random
import time
from dataclasses import dataclass, field
from functools import cache

from msgspec import structs

from woodpecker.streaming.core.archive.joining import JOINS_BIT, runs_of
from woodpecker.streaming.core.archive.merging import Fate
from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.tables.archive import Archive
from woodpecker.streaming.settings import DEFAULTS

BYTES_S, ROUND_BYTES, MESSAGE_BYTES = 50e6, 24 << 20, 1_000
WEIGHTS = (0.5, 0.8, 1.2, 1.5)  # the rates of the samples, relative to the average
SAMPLE_BYTES = 3 * DEFAULTS.archive_slice_bytes


@dataclass
class Sample:
    weight: float
    settled: list[int] = field(default_factory=list)  # sizes
    unsettled: list[list[int]] = field(default_factory=list)  # sizes, before each pass
    rewrites: float = 0.0  # of each settled byte, by merges and joins


def _empty_fold(partitions):
    fold = Fold(features=LEVEL, counted_from=0)
    for vcid in range(1, partitions + 1):
        fold.vchannels[vcid] = Vchannel(name=f"old-{vcid}", seq=0, tick=0)
        fold.offsets[vcid], fold.archives[vcid] = Offsets(), Archive()
    return fold


@cache
def samples_of(partitions):
    return [_follow(partitions, vcid % partitions + 1, one) for vcid, one in enumerate(WEIGHTS)]


def _follow(partitions, vcid, weight):
    """In these slices, ``digest`` holds how many bytes were rewritten to make them."""
    fold, sample, rng = _empty_fold(partitions), Sample(weight), random.Random(vcid)
    round_us, rounds = int(ROUND_BYTES / BYTES_S * 1e6), itertools.count()
    slices, settled = [], []
    while sum(sample.settled) < SAMPLE_BYTES:
        for n in itertools.islice(rounds, DEFAULTS.archive_interval_ms * 1000 // round_us):
            size, now = int(ROUND_BYTES / partitions * weight * rng.uniform(0.8, 1.2)), n * round_us
            slices.append(
                Slice(_token(rng), 0, size, 0, 0, n, n + 1, n, n + 1, now, now, 0, 1, size)
            )
        sample.unsettled.append([one.size_bytes for one in slices])
        fold.archives[vcid], slices = Archive(slices=(*settled, *slices)), []
        for run in runs_of(fold, vcid, DEFAULTS, now_us=now, first=len(settled)):
            if run.fate is Fate.SETTLED and not slices:
                settled += run.slices
            else:
                slices += (
                    [_joined(run.slices)] if run.fate in (Fate.MERGE, Fate.JOIN) else run.slices
                )
        sample.settled = [one.size_bytes for one in settled]
        assert now / 1e6 * BYTES_S * weight < 4 * SAMPLE_BYTES * partitions, "nothing settles"
    sample.rewrites = sum(one.digest for one in settled) / sum(sample.settled)
    return sample


def _joined(parts):
    size, last = sum(one.size_bytes for one in parts), parts[-1]
    return structs.replace(
        parts[0], size_bytes=size, content_bytes=size, digest=size + sum(one.digest for one in parts),
        end_offset=last.end_offset, end_seq=last.end_seq, last_tick=last.last_tick,
    )  # fmt: skip


def _merged(fold, vcid, sizes):
    while True:
        slices = (Slice(JOINS_BIT, 0, size, *[0] * 10, size) for size in sizes)
        fold.archives[vcid], left = Archive(slices=tuple(slices)), []
        for run in runs_of(fold, vcid, DEFAULTS):
            parts = [one.size_bytes for one in run.slices]
            left += [sum(parts)] if run.fate in (Fate.MERGE, Fate.JOIN) else parts
        if left == sizes:
            return sizes
        sizes = left


def _token(rng):
    return rng.getrandbits(63) | JOINS_BIT


def sizes_of(terabytes, partitions):
    """Yields for each partition the sizes of its slices, oldest first."""
    rng = random.Random(1)
    for sample in itertools.islice(itertools.cycle(samples_of(partitions)), partitions):
        repeats = terabytes * 1e12 / partitions * sample.weight / sum(sample.settled)
        count = round(repeats * len(sample.settled))
        yield [
            *itertools.islice(itertools.cycle(sample.settled), count),
            *rng.choice(sample.unsettled),
        ]


def fill(fold, vcids, terabytes, *, is_merged=False):
    """Gives empty channels their slices. The log must have a seq for each slice of a channel.

    They are at their most, just before a pass of merging, or with ``is_merged`` just after one.
    """
    rng, span_us = random.Random(2), int(terabytes * 1e12 / BYTES_S * 1e6)
    begin_us = time.time_ns() // 1000 - span_us - 600_000_000
    first_seq = max(fold.vchannels[vcid].seq for vcid in vcids) + 1
    token, at = _token(rng), 0
    planning = _empty_fold(max(vcids))
    for vcid, all_sizes in zip(vcids, sizes_of(terabytes, len(vcids)), strict=True):
        sizes = _merged(planning, vcid, all_sizes) if is_merged else all_sizes
        seqs, total = (fold.next_seq - first_seq) // len(sizes), sum(sizes)
        assert seqs, "the log is too short"
        slices, offset, tick = [], 0, begin_us
        for seq, size in zip(itertools.count(first_seq, seqs), sizes):
            if at + size > DEFAULTS.archive_object_bytes // 2:
                token, at = _token(rng), 0
            count, end = size // MESSAGE_BYTES + 1, tick + span_us * size // total
            slices.append(Slice(
                token, at, size, 60 + size // 5_000, rng.getrandbits(64), offset, offset + count,
                seq, seq + seqs, tick, end - 1, end // 1000, count, size, end_index=9,
            ))  # fmt: skip
            at, offset, tick = at + size, offset + count, end
            fold.archive_objects.put(ArchiveObject(token, begin_us, 0, at, at))
        fold.archives[vcid] = Archive(fold.next_seq, offset, 0, total, tuple(slices))
        fold.offsets[vcid] = Offsets(next=offset, newest_ms=tick // 1000)


def made_up_fold(terabytes, partitions):
    """Returns a fold whose channels have the vcids from 1 to ``partitions``."""
    fold = _empty_fold(partitions)
    fold.next_seq, fold.last_tick = int(terabytes * 1e12 / MESSAGE_BYTES), time.time_ns() // 1000
    fill(fold, list(fold.vchannels), terabytes)
    return fold
