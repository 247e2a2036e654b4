"""The archive's tables and admission rules."""

import pytest
from msgspec import structs
from tests.unit.streaming.core.kit import Pchannel

from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.codec.column import decode_column, encode_column
from woodpecker.streaming.core import erasure
from woodpecker.streaming.core.archive import merging
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.records import (
    DEFAULT_POLICY,
    ArchiveObject,
    ChangeArchives,
    Extension,
    Policy,
    Replacement,
    SetPolicy,
    Slice,
)
from woodpecker.streaming.core.batch_meta import Cut, Delete, StreamColumn, Trim
from woodpecker.streaming.node.sequencer import COLUMN_MAX_BYTES
from woodpecker.streaming.settings import DEFAULTS


def slice_of(meta, token, at=0):
    offset = meta.column.offset
    return Slice(
        token, at, 100, 10, 0, offset, offset + meta.count, meta.seq, meta.end, meta.tick,
        meta.last_tick, 0, meta.count, meta.size_bytes,
    )  # fmt: skip


def extension(log, last, *slices):
    vcid = last.column.vcid
    end_offset = last.column.offset + last.count
    before = log.fold.archives.of(vcid).end_seq
    return Extension(vcid, before, last.end, end_offset, last.end, slices)


def two_slices():
    """A channel with two batches, each in a slice of the object 7."""
    log = Pchannel(features=3)
    log.create(1)
    first, second = log.send(log.asked(count=2)), log.send(log.asked(count=3))
    slices = slice_of(first, 7), slice_of(second, 7, 100)
    change = extension(log, second, *slices)
    log.control(ChangeArchives(objects=(ArchiveObject(7, 1, 0, 200),), extensions=(change,)))
    return log, slices


def test_a_fully_copied_channel_needs_the_log_again_from_its_next_batch():
    log, _ = two_slices()
    assert archive.needed_from(log.fold) == archive.log_low(log.fold, 1) == log.fold.next_seq
    batch = log.send(log.asked())
    log.send(log.asked())
    assert archive.needed_from(log.fold) == archive.log_low(log.fold, 1) == batch.seq


def test_a_transaction_that_straddles_the_end_keeps_the_log_from_its_beginning():
    log = Pchannel(features=3)
    log.create(1)
    begin = log.send(log.asked("t", number=0, begin=True))
    plain = log.send(log.asked())
    change = structs.replace(extension(log, plain, slice_of(plain, 7)), low=begin.seq)
    log.control(ChangeArchives(objects=(ArchiveObject(7, 1, 0, 100),), extensions=(change,)))
    assert archive.needed_from(log.fold) == begin.seq
    log.send(log.asked("t", number=0, commit=True))
    assert archive.needed_from(log.fold) == begin.seq


def test_raising_the_level_marks_existing_messages_as_uncopied():
    log = Pchannel(features=2)
    created = log.create(1)
    log.create(2)
    log.send(log.asked())
    assert not log.fold.uncopied
    log.features = 3
    log.take_over()
    assert log.fold.uncopied == {1: created.seq}


def test_a_raised_start_drops_slices_and_an_object_goes_with_its_last_one():
    log, (first, second) = two_slices()
    log.control(Cut(before=first.first_seq, offset=1), vcid=1)
    assert log.fold.archives[1].slices == (first, second)
    trim = log.control(Trim(before=first.end_seq), vcid=1)
    assert log.fold.archives[1].slices == (second,)
    assert log.fold.archives[1].content_bytes == second.content_bytes
    assert log.fold.archive_objects[7] == ArchiveObject(7, 1, 0, 200, 100, trim.tick)
    log.control(Delete(), vcid=1)
    assert not log.fold.archives
    assert not log.fold.archive_objects


def test_a_compaction_that_keeps_a_slice_hides_no_dead_bytes_from_an_erasure():
    log, (first, second) = two_slices()
    trim = log.control(Trim(before=first.end_seq), vcid=1)
    kept = Replacement(1, (second.location,), (structs.replace(second, tombstones_us=1),))
    log.control(ChangeArchives(replacements=(kept,)))
    assert log.fold.archive_objects[7] == ArchiveObject(7, 1, 0, 200, 100, trim.tick)
    assert erasure.must_go(log.fold.archive_objects[7], trim.tick)


def test_a_round_that_began_at_another_end_is_refused():
    log, _ = two_slices()
    batch = log.send(log.asked())
    change = extension(log, batch)
    assert archive.may_extend(log.fold, change)
    assert not archive.may_extend(log.fold, structs.replace(change, from_seq=0))
    log.control(Delete(), vcid=1)
    assert not archive.may_extend(log.fold, structs.replace(change, from_seq=0))


def test_a_replacement_needs_all_its_slices_and_the_same_policy():
    log, (first, second) = two_slices()
    merged = structs.replace(second, token=8, at=0, first_offset=0, first_seq=first.first_seq)
    change = Replacement(1, (first.location, second.location), (merged,), clean_offset=5)
    assert archive.may_replace(log.fold, change, DEFAULT_POLICY)
    assert not archive.may_replace(log.fold, change, Policy(compact=True))
    before = log.fold.copy()
    log.control(ChangeArchives(objects=(ArchiveObject(8, 1, 0, 100),), replacements=(change,)))
    assert (log.fold.archives[1].slices, log.fold.archives[1].clean_offset) == ((merged,), 5)
    assert list(log.fold.archive_objects) == [8]
    assert list(before.archive_objects) == [7]
    assert not archive.may_replace(log.fold, change, DEFAULT_POLICY)


def test_the_tables_survive_a_checkpoint_and_the_records_a_column():
    log, _ = two_slices()
    log.control(SetPolicy(policy=Policy(compact=True, retention_bytes=5)), vcid=1)
    log.send(log.asked())
    assert decode_checkpoint(encode_checkpoint(log.fold)) == log.fold
    assert all(decode_column(encode_column(one.column)) == one.column for one in log.log)


def test_the_rows_of_a_small_channel_share_their_numbers_after_a_checkpoint():
    log = Pchannel(features=3)
    log.create(1_000)
    batch = log.send(log.asked(vcid=1_000, count=300))
    change = extension(log, batch, slice_of(batch, 7))
    log.control(ChangeArchives(objects=(ArchiveObject(7, 1, 0, 100),), extensions=(change,)))
    stored = encode_checkpoint(log.fold)
    fold = decode_checkpoint(stored)
    assert (fold, encode_checkpoint(fold)) == (log.fold, stored)
    ((vcid, row),), (session,) = fold.archives.items(), fold.sessions.values()
    assert all(next(iter(table)) is vcid for table in (fold.vchannels, fold.offsets, fold.kept))
    assert row.end_seq is row.slices[0].end_seq is session.results[0].end


def test_the_largest_changes_are_split_into_records_that_fit_a_column():
    big = (1 << 63) - 1
    slices = [Slice(big - number, *[big] * 14, True) for number in range(archive.MOST_SLICES)]
    objects = {one.token: ArchiveObject(one.token, big, 200, big) for one in slices}
    changes = [Extension(big, big, big, big, big, (one,)) for one in slices * 4]
    changes += [Replacement(big, tuple(one.location for one in slices), tuple(slices), big)] * 2
    records = list(archive.records_of(changes, objects))
    assert [one for each in records for one in each.extensions + each.replacements] == changes
    for record in records:
        column = StreamColumn(term=big, limit=big, low=big, body=record)
        assert len(encode_column(column)) <= COLUMN_MAX_BYTES


def test_an_object_name_gives_its_leader_and_token_back():
    assert archive.parse_name(archive.name_of(ArchiveObject(255, 12, 0, 1))) == (12, 255)
    assert archive.parse_name("archive/other") is None


@pytest.mark.parametrize(
    ("compact", "size_bytes", "count", "is_merged"),
    [
        (False, 1 << 20, 8, True),
        (True, 1 << 20, 8, False),
        (True, 100, 8, True),
        (True, 1 << 20, merging.MOST, False),
        (True, 1 << 20, merging.MOST + 1, True),
    ],
)
def test_a_few_large_slices_are_left_to_the_next_compaction(compact, size_bytes, count, is_merged):
    log = Pchannel(features=3)
    log.create(1)
    log.control(SetPolicy(policy=Policy(compact=compact)), vcid=1)
    for token in range(1, count + 1):
        meta = log.send(log.asked(count=1))
        one = structs.replace(slice_of(meta, token), size_bytes=size_bytes)
        objects = (ArchiveObject(token, 1, 0, size_bytes),)
        log.control(ChangeArchives(objects=objects, extensions=(extension(log, meta, one),)))
    runs = merging.runs_without_joins(log.fold, 1, DEFAULTS, 0, lambda _: False)
    assert any(run.fate is merging.Fate.MERGE for run in runs) == is_merged


def test_the_changes_of_a_hundred_channels_share_one_record():
    places = tuple((7, at) for at in range(7))
    changes = [Extension(vcid, 0, 1, 1, 1) for vcid in range(50)]
    changes += [Replacement(vcid, places * 4, ()) for vcid in range(50)]
    (record,) = archive.records_of(changes, {})
    assert [*record.extensions, *record.replacements] == changes
