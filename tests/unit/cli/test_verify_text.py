"""What ``log verify`` says of a log that has snapshots, but no entries."""

import pytest

from woodpecker.cli.log.maintenance import _verdict_text
from woodpecker.log.integrity.verify import VerifyReport
from woodpecker.log.replicas.snapshot_checks import SnapshotId


@pytest.mark.parametrize(
    ("seq", "damaged", "text"),
    [
        (20, (), "is intact: no entries left before seq 20, 1 snapshot"),
        (
            0,
            (SnapshotId(replica="state", seq=1),),
            "has 1 damaged snapshot: no entries, 2 snapshots",
        ),
    ],
)
def test_a_log_with_snapshots_is_not_called_empty(seq, damaged, text):
    report = VerifyReport(
        digest="", entries=0, blocks=0, bytes=0, segments=0, first_seq=seq, next_seq=seq,
        repaired=(), snapshots=(SnapshotId(replica="state", seq=20),), damaged_snapshots=damaged,
    )  # fmt: skip
    assert _verdict_text(report) == text
