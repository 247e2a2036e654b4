"""The rule that divides a disk's free space."""

import pytest

from woodpecker.log.rules import disk_space
from woodpecker.log.rules.disk_space import Copy, DiskSpace, PartlyDead, room_on
from woodpecker.log.rules.space import Extent, Layout

MIB = 1 << 20


def disk(free_mib, aside_mib=0):
    return DiskSpace(
        total_bytes=1 << 40,
        free_bytes=free_mib * MIB,
        headroom_bytes=128 * MIB,
        aside_bytes=aside_mib * MIB,
    )


def log(*sizes_mib, safe=1000):
    """Each segment has 100 entries, and the last one is open."""
    *closed, open_mib = sizes_mib
    extents = tuple(
        Extent(base_seq=100 * at, end_seq=100 * at + 100, size_bytes=size * MIB)
        for at, size in enumerate(closed)
    )
    end = 100 * len(closed)
    return Layout(
        trim_point=0, safe=safe, closed=extents, open_from=end, tail=end + 100, open_bytes=open_mib * MIB
    )  # fmt: skip


@pytest.mark.parametrize(
    "space", [disk(4096 + 128), DiskSpace(total_bytes=0, free_bytes=0, headroom_bytes=0)]
)
def test_a_large_disk_and_one_without_a_size_are_like_a_bucket(space):
    room, ample = room_on(space), disk_space.ample_room()
    assert (room.step_bytes, room.round_bytes) == (ample.step_bytes, ample.round_bytes)
    assert (room.is_short, room.is_full, room.rate_bytes_s) == (False, False, 0)


def test_steps_and_rates_shrink_with_the_space_until_producers_are_refused():
    rooms = [
        room_on(disk(free), reserve_bytes=72 * MIB, writers=2) for free in (1800, 360, 208, 200)
    ]
    assert [one.step_bytes // MIB for one in rooms] == [100, 10, 1, 1]
    assert [one.rate_bytes_s // MIB for one in rooms] == [200, 20, 1, 1]
    assert [(one.is_tight, one.is_full) for one in rooms] == [
        (False, False), (False, False), (True, False), (True, True),
    ]  # fmt: skip


def test_joins_fit_the_step():
    assert [disk_space.may_join(room_on(disk(1728)), 30 * MIB, count) for count in (3, 4)] == [
        True,
        False,
    ]
    assert disk_space.may_join(disk_space.ample_room(), 1000 * MIB, 1000)


def test_the_reserve_is_what_remains_to_be_copied_of_the_largest_segment():
    def copying_mib(needed_from, backlog_mib):
        found = disk_space.copying_bytes(
            log(200, 40, 10), needed_from, backlog_mib * MIB, 256 * MIB
        )
        return found // MIB

    assert [copying_mib(0, 250), copying_mib(50, 150), copying_mib(100, 50)] == [200, 100, 40]
    assert copying_mib(0, 125) == 100, "half of the messages were deleted"
    assert disk_space.reserve_of(log(200, 40, 10, safe=100), MIB, seals_by_copying=True) == 51 * MIB


def test_a_round_leaves_half_the_headroom_to_moves_unless_it_finishes_a_segment():
    assert disk_space.may_begin_round(disk(70), 2 * MIB, 250 * MIB)
    assert not disk_space.may_begin_round(disk(65), 2 * MIB, 250 * MIB)
    assert disk_space.may_begin_round(disk(65), 2 * MIB, 50 * MIB)
    allowed = [kind for kind in Copy if disk_space.may_copy(disk(30), 16 * MIB, kind)]
    assert allowed == [Copy.REWRITE]


def test_the_emptiest_objects_that_fit_are_rewritten_once_nothing_awaits_deletion():
    objects = [PartlyDead(live, 32 * MIB, live * MIB, is_due=False) for live in (31, 20, 4, 12)]

    def chosen(free_mib, deleting_mib=0):
        space = disk(free_mib)
        return [*disk_space.to_rewrite(objects, space, room_on(space), deleting_mib * MIB)]

    assert [chosen(11), chosen(20), chosen(40), chosen(128)] == [[], [4], [4, 12], [4, 12, 20]]
    assert chosen(128, deleting_mib=40) == []
    assert chosen(1000) == [], "so few dead bytes can wait"


def test_the_space_that_is_set_aside_never_takes_the_last_bytes_and_never_shrinks():
    spaces = disk(500), disk(26), disk(10), disk(0, aside_mib=32)
    assert [disk_space.set_aside_bytes(one, 100 * MIB) // MIB for one in spaces] == [48, 10, 0, 32]
    assert disk_space.lent_to_copies(disk(1, aside_mib=48)) == disk(41, aside_mib=8)


def test_the_space_that_is_set_aside_follows_what_is_stored():
    sizes = 0, MIB // 4, MIB, 3 * MIB, 1 << 40
    found = [disk_space.set_aside_bytes(disk(500), one) // MIB for one in sizes]
    assert found == [8, 8, 24, 48, 48]


def test_the_space_for_releasing_a_linked_file_leaves_producers_half_of_what_is_usable():
    spaces = disk(4000), disk(376), disk(228, aside_mib=148), disk(170), disk(26)
    found = [disk_space.set_aside_bytes(one, 1 << 40, 256 * MIB) // MIB for one in spaces]
    assert found == [48 + 256, 48 + 100, 48 + 100, 48, 10]


@pytest.mark.parametrize("stored_kib", [1200, 1535, 2047, 2559])
def test_what_a_small_store_sets_aside_is_enough_to_copy_all_of_it(stored_kib):
    size_bytes = stored_kib << 10
    aside_mib = disk_space.set_aside_bytes(disk(500), size_bytes) // MIB
    lent = disk_space.lent_to_copies(disk(0, aside_mib))
    assert disk_space.may_begin_round(lent, MIB, size_bytes)
    assert disk_space.may_copy(lent, size_bytes, Copy.BULK)


@pytest.mark.parametrize(
    ("free_mib", "aside_mib", "stored_mib", "stays"),
    [(500, 48, 100, False), (200, 48, 100, True), (200, 8, 0, False), (200, 48, 0, True)],
)
def test_it_outlasts_a_stop_only_where_a_nearly_full_disk_has_something_to_free(
    free_mib, aside_mib, stored_mib, stays
):
    space = disk(free_mib, aside_mib)
    assert disk_space.keeps_aside_when_stopped(space, room_on(space), stored_mib * MIB) is stays
