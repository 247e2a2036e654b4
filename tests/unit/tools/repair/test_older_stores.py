"""What a repair concludes where older versions have noted no options, journals or metadata."""

import asyncio
from dataclasses import replace

import pytest
from tests.older_stores import use_older_marker
from tests.unit.tools.repair.kit import a_store
from tests.unit.tools.repair.test_names import change_manifest

import woodpecker as wp
from woodpecker.app.client import allowing_lost_metadata, connect_through
from woodpecker.log.formats import keys, notes
from woodpecker.log.integrity.notes import write_note
from woodpecker.log.integrity.noting import noted_journals
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.metadata.serials import raise_serial
from woodpecker.log.rules.ids import ZERO_DIGEST, Kind, State
from woodpecker.log.rules.manifest import Manifest, Member, Options, Sealed, Segment
from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.observability.base import SILENT
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.repair.log_holds import Journals
from woodpecker.tools.repair.log_options import last_settings, with_settings
from woodpecker.tools.repair.traces import sign_of_other_metadata

LOG = Manifest(name="a", log_id="a" * 32, created_at_ms=0, epoch=5)
OPEN = Segment(
    id=0, kind=Kind.QUORUM, state=State.OPEN, epoch=6, token="", base_seq=0, prev_digest=ZERO_DIGEST
)


def version(label, mode=Kind.OBJECT, **fields):
    return replace(LOG, attributes={"is": label}, options=Options(mode=mode), **fields)


@pytest.mark.parametrize(
    ("mode", "last", "expected"),
    [
        (Kind.OBJECT, OPEN, Kind.QUORUM),
        (Kind.QUORUM, replace(OPEN, kind=Kind.OBJECT), Kind.OBJECT),
        (Kind.OBJECT, None, Kind.OBJECT),
        (Kind.OBJECT, replace(OPEN, epoch=5), Kind.OBJECT),
        (Kind.OBJECT, replace(OPEN, sealed=Sealed(key="", size=0, checksum="")), Kind.OBJECT),
        (Kind.OBJECT, replace(OPEN, kind=Kind.FILE), Kind.OBJECT),
        (Kind.FILE, OPEN, Kind.FILE),
    ],
)
def test_a_later_unsealed_segment_shows_a_switch_between_bucket_and_journals(mode, last, expected):
    assert with_settings(LOG, version("noted", mode), last) == version("noted", expected)


@pytest.mark.parametrize(
    ("old", "moves", "recorded", "expected"),
    [
        (version("old"), [], None, "old"),
        (version("old"), [version("move", Kind.FILE)], None, "move"),
        (version("old", epoch=6), [version("move", Kind.FILE)], None, "old"),
        (version("old", segments=(OPEN,)), [version("move", Kind.FILE)], None, "move"),
        (version("old"), [version("move")], None, "move"),
        (version("old"), [version("first", Kind.QUORUM), version("last", Kind.FILE)], None, "last"),
        (version("old", segments=(OPEN,)), [version("1", Kind.FILE), version("2")], None, "old"),
        (version("old"), [version("move", Kind.FILE)], 1, "options"),
        (version("old"), [version("move", Kind.FILE, epoch=6)], 1, "move"),
        (version("old"), [], 2, "old"),
    ],
)
@on_virtual_time
async def test_the_latest_of_a_manifest_and_its_notes_has_the_options(
    old, moves, recorded, expected
):
    """With ``recorded``, the bucket has note 2 of the options, and the metadata that number."""
    async with a_store() as store:
        written = {notes.moved(one): one for one in moves}
        if recorded:
            written[notes.options(LOG, 2)] = version("options")
            await raise_serial(
                store.records, store.env.runtime, keys.OPTIONS + LOG.log_id, recorded
            )
        for key, manifest in written.items():
            await write_note(store.env, key, manifest)
            await asyncio.sleep(1)
        found = await last_settings(store.env, old, sorted(map(notes.parse, written)))
        assert found.attributes == {"is": expected}


async def with_journals(store):
    """The journals n1 and n2 are in use, n3 is drained, and only the bucket knows n4."""
    for node in ("n1", "n2", "n3", "n4"):
        await write_note(store.env, notes.journal(Member(node=node, incarnation="1")), None)
        state = NodeState.DRAINED if node == "n3" else NodeState.ACTIVE
        record = NodeRecord(node=node, boot=2, token="", incarnation="1", address="", state=state)
        if node != "n4":
            await NodeRecords(store.records, store.env.runtime).put(record, expect=None)


@on_virtual_time
async def test_journals_are_awaited_unless_they_have_answered_or_were_retired():
    async with a_store() as store:
        await with_journals(store)
        await use_older_marker(store.objects)
        with pytest.raises(wp.InvalidRequest, match="at least 3"):
            await Journals.load(store.env, 2)
        counted, uncounted = await Journals.load(store.env, 3), await Journals.load(store.env)
        assert counted.are_counted and not uncounted.are_counted
        assert not counted.missing(LOG, ["n1", "n2"], has_used=True)
        assert counted.missing(LOG, ["n1"], has_used=True) == "the journals of n2, n4"
        assert uncounted.missing(LOG, ["n1", "n2"], has_used=True)
        assert not uncounted.missing(LOG, ["n1", "n2"], has_used=True, is_old=False)
        assert not uncounted.missing(replace(LOG, awaited=()), ["n1"], has_used=False, is_old=False)


@pytest.mark.parametrize("accept_loss", [False, True])
@on_virtual_time
async def test_only_an_accepted_loss_forgets_the_journals_that_have_not_returned(accept_loss):
    async with a_store() as store:
        await with_journals(store)
        await store.try_repair(accept_loss=accept_loss)
        left = [one.node for one in await noted_journals(store.env)]
        assert left == ["n1", "n2", "n3", "n4"][: 3 if accept_loss else 4]


@pytest.mark.deep
@pytest.mark.parametrize("first", ["intact", "damaged"])
async def test_other_metadata_is_adopted_only_on_request_or_after_a_real_loss(tmp_path, first):
    path, other = tmp_path / "store", {"metadata": (tmp_path / "other").as_uri()}
    async with a_store(path) as store:
        await store.write("a", "x", mode="object")
        await store.remove("pairing/")
    if first == "damaged":
        (path / "metadata.sqlite").write_bytes(b"damage" * 1_000)
    with allowing_lost_metadata():
        async with a_store(path, **other) as store:
            if first == "intact":
                with pytest.raises(wp.InvalidRequest, match=r"metadata\.sqlite holds it"):
                    await store.plan()
            await store.repair(new_metadata=first == "intact")
    async with a_store(path, **other) as store:
        assert await store.read() == {"a": "x"}
    if first == "intact":
        with pytest.raises(StaleMetadata, match="has replaced"):
            await wp.connect(path).open()


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("has_records", [False, True])
@on_virtual_time
async def test_an_older_bucket_without_any_record_may_never_have_held_the_metadata(
    has_records, is_older, monkeypatch
):
    bucket, runtime = MemoryBucket(), VirtualRuntime()
    objects, options = MemoryObjectStore(bucket, runtime), {"background": False, "observer": SILENT}
    monkeypatch.setattr(MemoryObjectStore, "url", "s3://bucket/wal")
    async with connect_through(objects, objects.url, runtime=runtime, **options) as client:
        if is_older:
            await use_older_marker(objects)
        if not has_records:
            await objects.delete([key for key in bucket.objects if key.startswith("meta/")])
        sign = await sign_of_other_metadata(client.environment)
        assert bool(sign) == (is_older and not has_records)


@pytest.mark.deep
@pytest.mark.parametrize("last", ["file", "object", "unsealed", "of journals", "in mode quorum"])
async def test_a_log_of_a_directory_waits_only_if_something_suggests_journals(tmp_path, last):
    async with a_store(tmp_path) as store:
        log = await store.write("a", "a", mode="object")
        old = await store.snapshot()
        await log.alter(mode="file" if last == "file" else "object")
        await store.write("a", "b")
        if last != "unsealed":
            await store.client.run_background()
        if last in ("of journals", "unsealed"):
            # Journals leave no end mark in the bucket.
            await store.remove(keys.block(log.log_id, 1, 1))
        await store.forget_notes()
        await use_older_marker(store.objects)
        await store.put_back(old)
        if last == "in mode quorum":
            await change_manifest(store, "a", options=Options(mode=Kind.QUORUM))
        findings = await store.try_repair()
        if last in ("of journals", "in mode quorum"):
            assert [one.kind for one in findings.holds] == ["journals"]
            assert not findings.warnings
        else:
            (warning,) = findings.warnings
            assert "--journals" in warning
            assert await store.read() == {"a": "ab"}
