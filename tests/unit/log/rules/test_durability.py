"""What people are told that a message survives is the weakest that holds."""

import pytest

from woodpecker.log.rules.durability import promise
from woodpecker.log.rules.ids import Kind


@pytest.mark.parametrize(
    ("kinds", "journals", "said"),
    [
        ([Kind.OBJECT], 0, "loss of all machines"),
        ([Kind.FILE], 3, "lost with that disk"),
        ([Kind.OBJECT, Kind.QUORUM], 3, "survives the loss of one, and the loss of all disks once"),
        ([Kind.FILE, Kind.QUORUM], 3, "lost with that disk"),
        ([Kind.QUORUM], 2, "producing would stop"),
        ([Kind.QUORUM], 1, "nothing new is acknowledged"),
        ([], 3, "No segment is open"),
    ],
)
def test_the_promise(kinds, journals, said) -> None:
    assert said in promise(kinds, journals)


@pytest.mark.parametrize("kind", Kind)
@pytest.mark.parametrize("journals", [2, 3])
def test_a_directory_is_never_safer_than_its_disk(kind, journals):
    said = promise([kind], journals, in_bucket=False)
    assert "lost with that disk" in said
    assert "bucket" not in said


def test_mode_file_beside_a_bucket_depends_on_the_buffer():
    assert "disk of the buffer" in promise([Kind.FILE], 0, in_bucket=True)
