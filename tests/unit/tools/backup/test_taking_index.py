"""The index says what a backup holds and lacks, and its error says what to do about that."""

import json
from dataclasses import replace

import pytest

import woodpecker as wp
from woodpecker.log.rules.staleness import stale_error
from woodpecker.streaming.core.records import CheckpointRef
from woodpecker.tools.backup import index as indexes
from woodpecker.tools.backup.core.catalog import Chunk
from woodpecker.tools.backup.index import FORMAT, Backup, Origin, encode_index, parse_index
from woodpecker.tools.backup.problems import MOST_NAMED, Losses, advice_for, as_one, texts_of

EMPTY = Backup(logs=(), records={}, checkpoints={}, tails={})
REFS = tuple(
    CheckpointRef(seq=seq, low=1, object=f"checkpoints/{seq}", digest="d", size=5, term=2)
    for seq in (9, 4)
)
FULL = Backup(
    logs=("a", "b"),
    records={"stream/x": b"\xff\x00", "stream/y": b""},
    checkpoints={"a": REFS, "b": ()},
    tails={"a": 11, "b": 0},
    caveat="It may be inexact.",
    lacks=("log 'c' is missing",),
    short_logs=("b",),
    is_checked=True,
)


def edited(*without, **fields):
    document = json.loads(encode_index(FULL)) | fields
    return json.dumps({key: document[key] for key in document if key not in without}).encode()


def test_an_index_keeps_every_field_and_only_the_recipes_of_its_logs():
    recipes = {"a": Chunk("n-1", 2, 3, "d"), "b": Chunk("n-2", 4, 5, "e")}
    origin = Origin(store_id="id", source="url", history="n-1", started_ms=7, bytes=8)
    data = encode_index(FULL, recipes | {"c": Chunk("n-2", 6, 7, "f")}, origin)
    found = parse_index(data, "here")
    assert (found.backup, found.recipes, found.origin) == (FULL, recipes, origin)
    assert found.digest == json.loads(data)["digest"]
    assert indexes.is_index(data)


def test_an_index_of_the_first_versions_counts_as_unchecked():
    data = edited("digest", "is_checked", "tails", "caveat", "lacks", "short_logs")
    found = parse_index(data, "here")
    old = replace(EMPTY, logs=FULL.logs, records=FULL.records, checkpoints=FULL.checkpoints)
    assert (found.backup, found.recipes, found.origin) == (old, {}, Origin())


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(edited(lacks=[]), id="a changed field"),
        pytest.param(edited("digest"), id="no digest"),
        pytest.param(edited("is_checked"), id="a lost field"),
        pytest.param(edited("digest", "is_checked", woodpecker="other"), id="another document"),
        pytest.param(edited("digest", "is_checked", "logs"), id="old, without logs"),
        pytest.param(edited("digest", "is_checked", records=[]), id="old, with a wrong type"),
        pytest.param(edited()[:-1], id="cut off"),
        pytest.param(b"[]", id="a list"),
    ],
)
def test_a_damaged_index_is_refused(data):
    with pytest.raises(wp.Corrupt) as raised:
        parse_index(data, "here")
    assert raised.value.where == "here"


def test_an_index_of_a_newer_version_is_not_called_damaged():
    with pytest.raises(wp.InvalidRequest, match="newer version"):
        parse_index(edited(format=FORMAT + 1), "here")


def test_versions_that_know_no_verdicts_refuse_an_incomplete_backup():
    assert [json.loads(encode_index(one))["format"] for one in (EMPTY, FULL)] == [FORMAT] * 2


def test_an_index_is_on_disk_before_it_gets_its_name(tmp_path, monkeypatch):
    def look(_):
        seen.append({one.name: one.read_bytes() for one in tmp_path.iterdir()})

    seen, data = [], encode_index(FULL)
    monkeypatch.setattr(indexes, "sync_file", look)
    monkeypatch.setattr(indexes, "sync_directory", look)
    indexes.write_index(tmp_path / "backup.json", FULL)
    assert seen == [{"backup.part": data}, {"backup.json": data}]


def test_the_parents_of_a_new_directory_are_made(tmp_path):
    indexes.make_empty(logs := tmp_path / "a" / "b" / "logs")
    assert logs.is_dir()


def test_a_directory_that_cannot_be_used_is_an_error(tmp_path):
    (file := tmp_path / "file").touch()
    with pytest.raises(wp.InvalidRequest, match="not empty"):
        indexes.make_empty(tmp_path / "logs")
    with pytest.raises(wp.InvalidRequest, match="cannot be made"):
        indexes.make_empty(file / "logs")
    with pytest.raises(wp.InvalidRequest, match="cannot be written"):
        indexes.write_index(file / "backup.json", FULL)
    with pytest.raises(wp.InvalidRequest, match="cannot be read"):
        indexes.read_index(file / "backup.json")


def test_only_damage_brings_the_advice_to_delete_and_restore():
    harmless = [wp.Unavailable("away"), stale_error("a log is newer", where="log")]
    assert advice_for(harmless) == ""
    problems = [*harmless, wp.Corrupt("flipped", where="log")]
    assert "woodpecker docs recovery" in str(as_one("incomplete", problems, advice_for(problems)))


@pytest.mark.parametrize(
    ("first", "kind"),
    [
        *((kind, kind) for kind in (wp.Corrupt, wp.NotFound, wp.AlreadyExists, wp.InvalidRequest)),
        (wp.OutcomeUnknown, wp.Unavailable),
    ],
)
def test_one_error_names_all_problems_and_has_the_class_of_the_first(first, kind):
    error = as_one("incomplete", [first("one"), wp.Unavailable("two"), wp.Unavailable("two")])
    assert (type(error), str(error)) == (kind, "incomplete: one; two")


def test_problems_beyond_the_limit_are_counted():
    texts = tuple(f"problem {number}" for number in range(MOST_NAMED + 3))
    problems = [wp.Unavailable(text) for text in texts]
    assert texts_of(problems[:MOST_NAMED]) == texts[:MOST_NAMED]
    assert texts_of(problems) == (*texts[:MOST_NAMED], "and 3 more")


def test_a_short_log_is_restored_only_if_the_loss_is_accepted_and_then_with_a_warning(caplog):
    for is_accepted in (False, True):
        Losses("log a", is_accepted=is_accepted).check_whole(FULL, "a")
        Losses("log a", is_accepted=is_accepted).note("nothing is wrong", [])
    assert not caplog.records
    with pytest.raises(wp.Corrupt, match="--accept-loss"):
        Losses("log b", is_accepted=False).check_whole(FULL, "b")
    Losses("log b", is_accepted=True).check_whole(FULL, "b")
    assert FULL.lacks[0] in caplog.text
