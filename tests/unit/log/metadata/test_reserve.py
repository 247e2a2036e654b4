"""Room that is kept for changes of metadata."""

import os

import pytest

from woodpecker.log.disk.reserve import RESERVE_BYTES, DiskReserve


@pytest.fixture
def reserve(tmp_path, monkeypatch):
    """One on a disk whose free bytes the test sets."""
    made = DiskReserve(tmp_path / "reserve")
    monkeypatch.setattr(made, "_free_bytes", lambda: made.free)
    made.free = 100 * RESERVE_BYTES
    return made


def held(path) -> int:
    return os.stat(path).st_blocks * 512


def test_it_is_spent_on_a_full_disk_only_and_taken_again_as_far_as_it_is_left(reserve, tmp_path):
    reserve.keep()
    assert reserve.is_kept
    assert not reserve.spend()
    reserve.free = 0
    assert reserve.spend()
    assert held(tmp_path / "reserve") == 0
    assert not reserve.spend()
    reserve.free = 100_000
    reserve.keep()
    assert not reserve.is_kept
    assert 0 < held(tmp_path / "reserve") <= 100_000
    reserve.free = RESERVE_BYTES
    reserve.keep()
    assert reserve.is_kept
    assert held(tmp_path / "reserve") == RESERVE_BYTES


def test_a_disk_with_little_room_is_left_alone(reserve, tmp_path):
    reserve.free = RESERVE_BYTES
    reserve.keep()
    assert not (tmp_path / "reserve").exists()
    assert not reserve.spend()
