"""The rules of a place's catalog, without any store [C241] to [C243]."""

from dataclasses import replace

import pytest

from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.core.catalog import LASTS_MS, Catalog, Chunk, Finished, Running

NOW_MS = 10 * LASTS_MS


def finished(number, **fields):
    usual = Finished(
        name=f"day-time-{number}",
        store_id="id",
        source="url",
        started_ms=0,
        finished_ms=0,
        logs=1,
        bytes=1,
        sent_bytes=1,
        caveat="",
        index=Chunk(f"day-time-{number}", 0, 1, ""),
        is_checked=True,
    )
    return replace(usual, **fields)


def running(number, *, base=None, renewed_ms=NOW_MS):
    return Running(name=f"day-time-{number}", token=f"t{number}", renewed_ms=renewed_ms, base=base)


def history(verdicts):
    """Return a backup for each word, and the damaged names. Capitals are of a second store."""
    backups, damaged = [], set()
    for number, word in enumerate(verdicts.split(), 1):
        one = finished(
            number,
            source="other" if word.isupper() else "url",
            lacks=("a log",) if word.lower() == "incomplete" else (),
            is_checked=word != "unchecked",
        )
        backups.append(one)
        if word == "damaged":
            damaged.add(one.name)
    return tuple(backups), damaged


def number(backup):
    return backup and rules.number_of(backup.name)


def test_a_backup_builds_on_the_newest_of_its_own_store_and_begins_only_once():
    def begun(catalog, store_id="id"):
        return rules.begin(
            catalog, token="t12", label="day-time", store_id=store_id, source="url", now_ms=NOW_MS
        )

    own = finished(1), finished(2), finished(3, history="day-time-3")
    others = finished(4, store_id="other"), finished(5, source="other")
    before = Catalog(next_number=12, running=(running(11),), finished=own + others)
    after = replace(before, next_number=13, running=(running(11), running(12, base=own[2])))
    assert begun(before) == begun(after) == after
    assert begun(before, "new").running[1] == running(12)


def test_a_heartbeat_renews_only_its_own_backup_and_revives_none():
    catalog = Catalog(running=(running(1, renewed_ms=0), running(2, renewed_ms=0)))
    assert rules.renew(catalog, "day-time-2", NOW_MS).running == (catalog.running[0], running(2))
    assert rules.renew(catalog, "day-time-3", NOW_MS) == catalog


def test_backups_are_listed_in_the_order_in_which_they_began_unless_they_were_given_up():
    before = Catalog(running=(running(9), running(11)), finished=(finished(2), finished(10)))
    after = Catalog(running=(running(11),), finished=(finished(2), finished(9), finished(10)))
    assert rules.finish(before, finished(9)) == rules.finish(after, finished(9)) == after
    given_up = rules.give_up(before, "day-time-9")
    assert rules.finish(given_up, finished(9)) == replace(before, running=(running(11),))


def test_a_pruning_removes_the_named_backups_and_those_without_a_recent_heartbeat():
    alive = running(4, renewed_ms=NOW_MS - LASTS_MS + 1), running(5, renewed_ms=NOW_MS + 1)
    dead = running(6, renewed_ms=NOW_MS - LASTS_MS), running(7, renewed_ms=NOW_MS + LASTS_MS)
    before = Catalog(
        next_number=8, running=(running(3), *alive, *dead), finished=(finished(1), finished(2))
    )
    after = Catalog(next_number=8, running=alive, finished=(finished(2),))
    assert rules.remove(before, {"day-time-1", "day-time-3"}, NOW_MS) == after


def test_the_objects_of_bases_running_backups_and_later_backups_must_stay():
    bases = running(3, base=finished(1)), running(4, base=finished(2)), running(5)
    catalog = Catalog(next_number=7, running=bases, finished=(finished(2),))
    assert sorted(map(number, rules.in_use(catalog))) == [1, 2]
    assert [n for n in range(1, 9) if rules.has_ended(catalog, f"day-time-{n}")] == [1, 2, 6]


@pytest.mark.parametrize(
    ("verdicts", "keep", "replaced_by"),
    [
        ("good good", 2, {}),
        ("good good good good", 2, {1: 3, 2: 3}),
        ("good unchecked incomplete damaged", 1, {3: 4}),
        ("damaged incomplete unchecked good", 1, {1: 4, 2: 4, 3: 4}),
        ("incomplete unchecked unchecked damaged", 1, {1: 3, 2: 3}),
        ("good unchecked good unchecked good", 2, {1: 3, 2: 3}),
        ("good GOOD good GOOD GOOD", 1, {1: 3, 2: 5, 4: 5}),
    ],
)
def test_only_backups_of_the_same_store_that_are_as_good_replace_one(verdicts, keep, replaced_by):
    backups, damaged = history(verdicts)
    assert [rules.verdict_of(one, damaged) for one in backups] == verdicts.lower().split()
    removed = rules.beyond(Catalog(finished=backups), keep, damaged)
    assert [(number(old), number(new)) for old, new in removed.items()] == [*replaced_by.items()]


@pytest.mark.parametrize(
    ("verdicts", "chosen"),
    [("good good damaged incomplete", 2), ("good unchecked", 2), ("incomplete damaged", None)],
)
def test_the_newest_usable_backup_is_not_known_to_lack_anything(verdicts, chosen):
    assert number(rules.newest_usable(*history(verdicts))) == chosen


def test_an_older_backup_that_is_not_one_moment_replaces_no_good_one():
    good, torn = finished(1), finished(2, caveat="it is not one moment")
    assert rules.verdict_of(torn, ()) is rules.BackupVerdict.INCOMPLETE
    assert rules.newest_usable([good, torn], ()) == good
    assert rules.beyond(Catalog(finished=(good, torn)), 1, ()) == {}
