"""The stored members of groups that use Kafka's consumer protocol."""

from functools import reduce

from msgspec.structs import replace
from tests.compatibility.golden.group_samples import MEMBER

from woodpecker.kafka.api.consumer_groups import IDS_MAX_BYTES, PATTERN_MAX_BYTES
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.codec.column import MAX_NUMBER, encode_column
from woodpecker.streaming.core.batch_meta import StreamColumn
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.members import ConsumerGroup, after_record, member_records

NAMES = tuple(f"{number:0200}" for number in range(100))
PARTITIONS = tuple((MAX_NUMBER, 100_000 + number) for number in range(2_000))
LARGEST = replace(
    MEMBER,
    client="c" * IDS_MAX_BYTES,
    pattern="p" * PATTERN_MAX_BYTES,
    names=NAMES,
    topics=tuple((name, MAX_NUMBER, 100_000) for name in NAMES),
    assigned=PARTITIONS,
    revoking=PARTITIONS,
)


def test_each_record_of_the_largest_member_fits_a_column():
    for record in member_records("g", LARGEST):
        assert len(encode_column(StreamColumn(term=1, limit=1, low=1, body=record))) < 1 << 16


def test_a_member_changes_only_with_its_last_record():
    before = reduce(after_record, member_records("g", MEMBER), ConsumerGroup())
    records = list(member_records("g", LARGEST))
    cut_off = reduce(after_record, records[:-1], before)
    assert cut_off.members == before.members
    assert reduce(after_record, records, cut_off).members == {MEMBER.id: LARGEST}


def test_a_checkpoint_between_the_records_of_a_member_loses_nothing():
    fold = Fold(features=3, counted_from=0)
    for record in [*member_records("g", MEMBER), next(member_records("g", LARGEST))]:
        fold.consumer_groups.apply(record, fold.groups, 1)
    assert decode_checkpoint(encode_checkpoint(fold)) == fold
