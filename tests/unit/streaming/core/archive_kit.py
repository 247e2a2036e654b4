"""Folds whose archives have made-up slices, for the rules that never read one."""

from dataclasses import replace
from itertools import groupby

from msgspec import structs

from woodpecker.streaming.core.archive.merging import Fate
from woodpecker.streaming.core.archive.records import ArchiveObject, Extension, Policy, Slice
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.settings import DEFAULTS

MB, SECOND_US, DAY_S = 1_000_000, 1_000_000, 86_400
DAY_US = DAY_S * SECOND_US
SMALL = replace(
    DEFAULTS, archive_block_bytes=100, archive_built_bytes=10_000, archive_slice_bytes=100_000
)


def slices_of(sizes, *, span_us=SECOND_US, token=1, index_bytes=100):
    """Each slice has 100 messages. The first has the offsets 0 to 100, the seqs 10 to 20 and the
    seconds 1 to 2, and each of the others begins where the one before it ends.
    """
    return tuple(
        Slice(
            token=token, at=n, size_bytes=size, index_bytes=index_bytes, digest=0,
            first_offset=100 * n, end_offset=100 * n + 100,
            first_seq=10 * n + 10, end_seq=10 * n + 20,
            first_tick=SECOND_US + n * span_us, last_tick=SECOND_US + (n + 1) * span_us,
            newest_ms=0, messages=100, content_bytes=size,
        )
        for n, size in enumerate(sizes)
    )  # fmt: skip


def a_fold(sizes, *, channels=1, level=9, age_s=None, policy=None, **shape):
    """Its channels have the vcids from 0 on, were created at seq 5, and have the same slices."""
    fold, slices = Fold(features=level, next_seq=10 * len(sizes) + 10), slices_of(sizes, **shape)
    objects = {one.token: ArchiveObject(one.token, 0, 0, sum(sizes)) for one in slices[:1]}
    fold.archive_objects.add_slices(slices, objects, 0)
    for vcid in range(channels):
        fold.vchannels[vcid] = Vchannel(name="", seq=5, tick=500, retention_age_s=age_s)
        fold.offsets[vcid] = Offsets(next=100 * len(sizes))
        fold.policies.set(vcid, policy or Policy())
        fold.archives.extend(Extension(vcid, 0, fold.next_seq, 100 * len(sizes), 0, slices))
    return fold


def change_slice(fold, number, **fields):
    """Change one slice of channel 0, and return it."""
    slices = list(fold.archives[0].slices)
    slices[number] = structs.replace(slices[number], **fields)
    change_archive(fold, slices=tuple(slices))
    return slices[number]


def change_archive(fold, **fields):
    fold.archives[0] = structs.replace(fold.archives[0], **fields)


def trim(fold, *, seq=0, offset=0):
    """Move the start of channel 0 as a record does."""
    fold.vchannels.trim(0, seq)
    fold.offsets.cut(0, offset)
    fold.archives.drop_below(0, seq, offset)


def described(runs, slices):
    """Check that the runs have each slice once and in order, and return e.g. "join 5, waiting 2"."""
    runs, words = list(runs), []
    assert tuple(one for run in runs for one in run.slices) == slices
    assert all(run.slices for run in runs)
    for fate, alike in groupby(runs, lambda run: run.fate):
        counts = [len(run.slices) for run in alike]
        is_rewritten = fate in (Fate.MERGE, Fate.JOIN)
        words += [f"{fate.name.lower()} {n}" for n in (counts if is_rewritten else [sum(counts)])]
    return ", ".join(words)
