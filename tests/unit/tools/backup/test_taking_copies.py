"""A backup copies all that it can, and is good only if it lacks nothing [C244]."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.kit.faulty import Fault, Faults
from tests.unit.kafka.service_kit import service_on
from tests.unit.tools.backup import test_live_backup as live
from tests.unit.tools.backup.kit import send
from tests.unit.tools.backup.place_kit import ignore, site
from tests.unit.tools.backup.test_deleted_logs import before
from tests.unit.tools.backup.test_parts import ARCHIVED_S
from tests.unit.tools.backup.test_taking_cuts import add_pchannel, put, records_of, with_records
from tests.unit.tools.backup.test_taking_records import split_into
from tests.unit.tools.backup.test_verdicts import flip_in_store, verdicts

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.log.continuation import create_continuation
from woodpecker.log.export import export
from woodpecker.log.export.export_output import CannotWrite
from woodpecker.log.formats import keys, notes
from woodpecker.log.formats.records import RestoreRecord
from woodpecker.log.metadata.last_backup import load_last_backup
from woodpecker.log.upkeep.deletion import GRAVE_MS
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.codec.forks import encode_fork
from woodpecker.streaming.core.backup.history import Fork
from woodpecker.streaming.core.backup.stamps import StampRecord
from woodpecker.streaming.core.channels.modes import FIRST_RESTORED
from woodpecker.streaming.core.records import Policy
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import copying, ends, planning
from woodpecker.tools.backup.core.catalog import LASTS_MS, RENEW_MS, Catalog
from woodpecker.tools.backup.cutting import Cut, NoCut
from woodpecker.tools.backup.incremental import DAY_MS
from woodpecker.tools.backup.index import read_index
from woodpecker.tools.backup.sources import open_backup

pytestmark = pytest.mark.usefixtures("no_threads")

METER = SimpleNamespace(expect=ignore, advance=ignore)


def in_store(here):
    return here.source.inner._bucket.objects


async def newest(here):
    """Return the index of the newest backup, and the range of seqs in each of its logs."""
    place = here.place()
    source = await open_backup(place, await place.find((await here.names())[-1]))
    logs = [await source.log(name, here.runtime) for name in source.index.backup.logs]
    return source.index.backup, {log.name: (log.earliest, log.next_seq) for log in logs}


def read_only(here):
    """Return a client of the store that can hold no log."""
    return SimpleNamespace(
        environment=replace(here.store.environment, read_only=True), open_log=here.store.open_log
    )


@on_virtual_time
async def test_the_catalog_describes_a_backup_as_its_caller_was_told():
    async with site() as here:
        await here.append("a", 1)
        await here.append("b", 2)
        await asyncio.sleep(100)
        place, reports, listed = here.place(Faults(here.runtime, delay_ms=1_000)), {}, []
        started_ms = here.runtime.now_us() // 1000
        made = await backup.back_up_to(
            here.store, place, reports.__setitem__, on_listed=listed.append
        )
        assert listed == [made] == [*(await place.newest()).catalog.finished]
        assert {name: one.entries for name, one in reports.items()} == {"a": 1, "b": 2}
        assert (made.logs, made.bytes) == (2, reports["a"].bytes + reports["b"].bytes)
        assert started_ms == made.started_ms < made.finished_ms < here.runtime.now_us() // 1000
        index, _ = await newest(here)
        assert (index.is_checked, index.lacks, index.short_logs, index.caveat) == (True, (), (), "")


@on_virtual_time
async def test_the_store_records_when_a_backup_to_a_directory_began(tmp_path):
    async with site() as here:
        await asyncio.sleep(100)
        started_ms = here.runtime.now_us() // 1000
        await backup.back_up(here.store, tmp_path, ignore)
        noted = await load_last_backup(here.store.environment.catalog.store)
        assert noted.started_ms == started_ms


@on_virtual_time
async def test_a_backup_is_good_although_a_heartbeat_and_its_note_in_the_store_have_failed():
    async with site() as here:
        await here.append("log", 1)
        here.source.faults.script("create", Fault.UNAVAILABLE, key=keys.LAST_BACKUP, times=1000)
        faults = Faults(here.runtime)
        faults.script("put", Fault.HELD)
        task = asyncio.create_task(here.back_up(here.place(faults)))
        await asyncio.sleep(RENEW_MS / 2000)
        faults.is_away = True
        await asyncio.sleep(RENEW_MS / 1000)
        faults.is_away = False
        await asyncio.sleep(LASTS_MS / 1000)
        await backup.prune(here.place())
        faults.calm()
        await task
        assert await verdicts(here) == ["good"]
        assert await load_last_backup(here.store.environment.catalog.store) is None


@on_virtual_time
async def test_each_log_is_held_until_it_is_copied_and_no_longer(monkeypatch):
    async def look():
        held.append([await log.is_held() for log in logs])

    async with with_records() as (here, pchannels):
        logs, held = [await here.append("plain", 1), *pchannels], []
        live.during(monkeypatch, copying._Copier, "copy", after=look)
        await here.back_up()
        await look()
        assert held == [[False] * count + [True] * (3 - count) for count in range(4)]


@pytest.mark.parametrize("name", ["plain", "stream.p0"])
@pytest.mark.parametrize(
    ("fault", "error"), [("manifest", wp.Corrupt), ("block", wp.Corrupt), ("away", wp.Unavailable)]
)
@on_virtual_time
async def test_a_log_that_cannot_be_read_is_named_and_the_others_are_saved(
    name, fault, error, monkeypatch
):
    async def refuse(env, snapshot, *rest):
        if snapshot.manifest.name == name:
            raise wp.Unavailable("its storage is away")
        return await export.export_until(env, snapshot, *rest)

    async with with_records() as (here, _):
        await here.append("plain", 2)
        if fault == "away":
            monkeypatch.setattr(copying, "export_until", refuse)
        else:
            log = await here.store.open_log(name)
            flip_in_store(here, keys.manifest(name) if fault == "manifest" else f"{log.log_id}/")
        with pytest.raises(error, match=f"incomplete.*log '{name}' is missing") as raised:
            await here.back_up(meter=METER)
        assert ("its storage is away" in str(raised.value)) == (fault == "away")
        index, ranges = await newest(here)
        assert ranges == dict.fromkeys({"plain", "stream.p0", "stream.p1"} - {name}, (0, 2))
        assert (len(index.lacks), index.short_logs) == (1, ())


@on_virtual_time
async def test_an_outage_of_the_store_ends_the_backup_even_if_the_store_comes_back(monkeypatch):
    async def break_down():
        here.source.faults.script("get", Fault.UNAVAILABLE, key=keys.manifest("a"), times=10_000)

    async with site() as here:
        await here.append("a", 1)
        await here.append("b", 1)
        before(monkeypatch, copying._Copier, "copy", break_down)
        with pytest.raises(wp.Unavailable):
            await here.back_up()
        assert await here.names() == []


@on_virtual_time
async def test_a_directory_that_cannot_be_written_is_not_blamed_on_a_log(tmp_path):
    def occupy(*_):
        (tmp_path / "logs" / "b.wal.part").mkdir()

    async with site() as here:
        await here.append("a", 1)
        await here.append("b", 1)
        with pytest.raises(CannotWrite):
            await backup.back_up(here.store, tmp_path, occupy)
        assert not (tmp_path / "backup.json").exists()


@pytest.mark.usefixtures("without_a_cut")
@pytest.mark.parametrize("name", ["plain", "stream.p0"])
@on_virtual_time
async def test_a_log_whose_tail_is_not_certain_is_saved_and_listed_as_short(name, monkeypatch):
    async def find_tail(env, log, log_id):
        return (await plain(env, log, log_id))[0], log != name

    plain = export.find_acknowledged_tail
    monkeypatch.setattr(export, "find_acknowledged_tail", find_tail)
    async with with_records() as (here, _):
        await here.append("plain", 2)
        with pytest.raises(wp.Unavailable, match=f"'{name}' has lost its writer"):
            await here.back_up()
        index, ranges = await newest(here)
        assert (index.short_logs, len(ranges)) == ((name,), 3)


@pytest.mark.parametrize("is_trimmed", [False, True])
@on_virtual_time
async def test_a_read_only_backup_reports_what_a_trim_has_taken_from_it(is_trimmed, monkeypatch):
    async def trim():
        if is_trimmed:
            await log.trim(5)
            assert await drop_trimmed(here.store.environment, "log")

    async with site() as here:
        for _ in range(3):
            log = await here.append("log", 2)
        await log.trim(1)
        before(monkeypatch, copying._Copier, "copy", trim)
        work = backup.back_up_to(read_only(here), here.place(), ignore)
        if is_trimmed:
            with pytest.raises(wp.Unavailable, match=r"incomplete.*trimmed meanwhile"):
                await work
        else:
            await work
        index, ranges = await newest(here)
        assert ranges == {"log": (5 if is_trimmed else 1, 6)}
        assert index.short_logs == ("log",) * is_trimmed


@pytest.mark.parametrize(
    ("answers", "caveat", "end"),
    [
        (["busy"] * (planning.CUT_TRIES - 1) + [4], "", 4),
        ([3], "", 3),
        (["busy"] * planning.CUT_TRIES, "because busy", 4),
        (["busy", "final"], "because final", 4),
        ([4], "", 4),
        ([5, 4], "", 4),
    ],
)
@on_virtual_time
async def test_the_logs_end_at_a_cut_that_can_be_read_or_the_backup_says_why_not(
    answers, caveat, end, monkeypatch
):
    async def find_cut(env, values, first):
        if first["stream.p1"].end == 2:
            await here.append("stream.p1", 2)
        if isinstance(answer := left.pop(0), str):
            raise NoCut(answer, is_final=answer == "final")
        return Cut({"stream.p0": 2, "stream.p1": answer}, values)

    async def write_more():
        await here.append("stream.p1", 1)
        await put(here, codec.POLICY, Policy(balance=False))

    left = [*answers]
    monkeypatch.setattr(planning, "find_cut", find_cut)
    async with with_records() as (here, _):
        before(monkeypatch, copying._Copier, "copy", write_more)
        with (
            pytest.raises(wp.Unavailable, match=f"incomplete.*{caveat}")
            if caveat
            else nullcontext()
        ):
            await here.back_up()
        (made,) = (await here.place().newest()).catalog.finished
        index, ranges = await newest(here)
        assert index.lacks == ((made.caveat,) if caveat else ())
        assert (left, ranges) == ([], {"stream.p0": (0, 2), "stream.p1": (0, end)})
        assert index.tails == {"stream.p0": 2, "stream.p1": end}
        assert caveat in made.caveat and bool(caveat) == bool(made.caveat)
        assert (codec.POLICY.path in index.records) == bool(caveat)


@pytest.mark.usefixtures("without_a_cut")
@on_virtual_time
async def test_logs_whose_transactions_cannot_be_read_are_saved_and_listed_as_short(monkeypatch):
    async def fail(*_):
        raise wp.Corrupt("a block is damaged")

    monkeypatch.setattr(planning, "plan_together", fail)
    async with with_records() as (here, _):
        await here.append("plain", 1)
        with pytest.raises(wp.Corrupt, match="transactions may be in it in part"):
            await here.back_up()
        assert (await newest(here))[0].short_logs == ("stream.p0", "stream.p1")


@pytest.mark.usefixtures("without_a_cut")
@pytest.mark.parametrize("copies_before", [1, 2])
@pytest.mark.parametrize("kind", ["place", "directory"])
@on_virtual_time
async def test_a_backup_without_a_cut_starts_again_after_a_split(
    kind, copies_before, tmp_path, monkeypatch
):
    async def split():
        if len(told) == copies_before - 1:
            await add_pchannel(here, "p5000")
            layout = LayoutRecord(splits=(split_into("p5000"),), next_child=5001)
            await put(here, codec.LAYOUT, layout)

    def tell(name, _):
        told.append(name)

    told, names = [], ["stream.p0", "stream.p1", "stream.p5000"]
    async with with_records() as (here, _):
        live.during(monkeypatch, copying._Copier, "copy", after=split)
        if kind == "place":
            await backup.back_up_to(here.store, here.place(), tell)
            index, _ = await newest(here)
        else:
            index = await backup.back_up(here.store, tmp_path, tell)
            assert len([*(tmp_path / "logs").iterdir()]) == 3
    assert (told, [*index.logs]) == (names[:copies_before] + names, names)


@on_virtual_time
async def test_only_the_empty_logs_of_unfinished_splits_and_restores_are_left_out():
    async with with_records(1) as (here, (parent,)):
        env = here.store.environment
        await put(here, codec.LAYOUT, LayoutRecord(next_child=5003))
        for number in (5000, 5003, FIRST_RESTORED):
            await create_continuation(
                env, f"stream.p{number}", await env.catalog.read(parent.name), 2
            )
        users = "stream.p5001", f"stream.p{FIRST_RESTORED + 1}"
        for name in users:
            await here.append(name, 1)
        await here.back_up()
        assert {*(await newest(here))[0].logs} == {parent.name, "stream.p5003", *users}


@on_virtual_time
async def test_a_damaged_record_of_the_service_fails_the_backup():
    async with with_records() as (here, _):
        await put(here, codec.POLICY, Policy())
        metadata = here.store.environment.catalog.store
        found = await metadata.get(codec.POLICY.path)
        await metadata.put(found.key, found.value.replace(b"true", b"null"), expect=found.version)
        with pytest.raises(wp.Corrupt, match=codec.POLICY.path):
            await here.back_up()
        assert await here.names() == []


@pytest.mark.parametrize(
    ("key", "is_missed"),
    [(codec.TOPIC_DEFAULTS.path, True), ("stream/b/1", False), (codec.COORDINATOR.path, False)],
)
@on_virtual_time
async def test_a_record_that_vanishes_between_backups_is_missed_if_it_should_have_stayed(
    key, is_missed
):
    async with with_records() as (here, _):
        metadata = here.store.environment.catalog.store
        if await metadata.get(key) is None:
            await metadata.put(key, codec.encode(Policy(), nonce="0" * 32), expect=None)
        await here.back_up()
        del in_store(here)[key]
        if is_missed:
            with pytest.raises(wp.Corrupt, match=f"{key} is in backup .* vanished"):
                await here.back_up()
        last = await here.back_up()
        assert (await verdicts(here))[1] == ("incomplete" if is_missed else "good")
        assert bool(last.history) == is_missed


@pytest.mark.parametrize("age_ms", [GRAVE_MS - DAY_MS - 1, GRAVE_MS - DAY_MS])
@on_virtual_time
async def test_a_log_without_a_tombstone_is_missed_unless_that_may_have_expired(age_ms):
    async with site() as here:
        await here.append("log", 1)
        made = await here.back_up()
        for key in [*in_store(here)]:
            if key == keys.manifest("log") or notes.name_prefix("log") in key:
                del in_store(here)[key]
        here.runtime.clock_jump_us = (made.started_ms + age_ms) * 1000 - here.runtime.now_us()
        if age_ms < GRAVE_MS - DAY_MS:
            with pytest.raises(wp.Corrupt, match="vanished"):
                await here.back_up()
        else:
            assert not (await here.back_up()).history


@on_virtual_time
async def test_a_damaged_fork_is_found():
    fork = Fork(seq=1, last_term=1, next_term=2, offsets={1: 5}, is_loss=True)
    async with with_records() as (here, (_, log)):
        await log.objects.put("forks/1", encode_fork(fork))
        await here.back_up()
        flip_in_store(here, "forks/1")
        with pytest.raises(wp.Corrupt, match=r"incomplete.*'stream.p1' object forks/1"):
            await here.back_up()


def as_after_a_restore(record):
    return replace(record, has_archive=False)


def as_before_the_first_checkpoint_with_slices(record):
    return replace(record, checkpoints=tuple(replace(one, copied=0) for one in record.checkpoints))


@pytest.mark.deep
@pytest.mark.parametrize(
    "listing", [as_after_a_restore, as_before_the_first_checkpoint_with_slices]
)
@on_virtual_time
async def test_damage_to_any_slice_of_an_archive_names_its_channel(listing):
    marks = {f"c{number}": 123_456_789_000 + number for number in range(3)}
    async with site() as here:
        async with service_on(here.store) as service:
            await service.native.create_channel("empty")
            for name, mark in marks.items():
                await send(await service.native.create_channel(name), [mark])
            await asyncio.sleep(ARCHIVED_S)
        log = await here.store.open_log("stream.p0")
        await records_of(here).change(codec.CHECKPOINTS.key(log.log_id), listing)
        await here.back_up()
        bucket = here.source.inner._bucket
        for name, mark in marks.items():
            text = b"%d" % mark
            archives = {key: one.data for key, one in in_store(here).items() if "archive/" in key}
            ((key, data),) = [(key, data) for key, data in archives.items() if text in data]
            bucket.put(key, data.replace(text, text[::-1]), 0)
            # The second backup could share the object, and must still find the damage.
            for _ in range(2):
                with pytest.raises(wp.Corrupt, match=f"one: channel '{name}' is damaged[^;]*$"):
                    await here.back_up()
            bucket.put(key, data, 0)


@pytest.mark.deep
@on_virtual_time
async def test_a_damaged_checkpoint_is_passed_over(tmp_path):
    async def damage(ref):
        await log.objects.delete(ref.object)
        await log.objects.put(ref.object, b"damaged")

    async def listed(name):
        await live.back_up(cluster, tmp_path / name)
        return read_index(tmp_path / name / "backup.json").backup.checkpoints[log.name]

    async with live.busy_service() as (cluster, member, _):
        log, runtime = cluster.log, cluster.log._env.runtime
        await cluster.release(member)
        # The leader saves a last checkpoint.
        await asyncio.sleep(10)
        plan = await ends.plan_alone(log._env, log)
        newer, older = refs = plan.checkpoints
        for end in (older.seq, newer.seq, plan.end):
            assert (await ends.fold_at(log, end, refs, runtime)).next_seq == end
        assert await listed("both") == refs
        await damage(newer)
        assert (await ends.fold_at(log, plan.end, refs, runtime)).next_seq == plan.end
        assert await listed("older") == (older,)
        await damage(older)
        assert await ends.fold_at(log, plan.end, refs, runtime) is None
        with pytest.raises(wp.Unavailable, match="no usable checkpoint"):
            await listed("none")


@pytest.mark.deep
@on_virtual_time
async def test_checkpoints_that_appear_during_the_copy_are_listed_first(tmp_path, monkeypatch):
    async with live.busy_service() as (cluster, _, write_for):
        planned = (await ends.plan_alone(cluster.log._env, cluster.log)).checkpoints
        live.during(monkeypatch, export._Export, "_write_segments", after=lambda: write_for(10))
        await live.back_up(cluster, tmp_path)
    listed = read_index(tmp_path / "backup.json").backup.checkpoints[cluster.log.name]
    assert listed[0].seq > planned[0].seq
    assert [*listed] == sorted({*listed, *planned}, key=lambda one: -one.seq)


@pytest.mark.parametrize(("count", "more", "end"), [(1, 1, 3), (2, 0, 2), (2, 1, None)])
@on_virtual_time
async def test_an_overtaken_log_ends_later_only_with_a_caveat_and_if_that_is_known_to_be_safe(
    count, more, end
):
    # These logs cannot be folded, so nothing is known of their transactions.
    async with with_records(count) as (here, logs), planning.planning(here.store) as plan:
        await here.append(logs[0].name, more)
        later = await plan.later(logs[0])
        assert (later and later.end, bool(plan.caveat)) == (end, end == 3)


@on_virtual_time
async def test_a_store_whose_restore_has_not_finished_is_not_backed_up(tmp_path):
    async with site() as here:
        await put(here, codec.RESTORE, RestoreRecord(is_finished=False))
        here.store.environment.is_known_whole = False
        for work in (here.back_up(), backup.back_up(here.store, tmp_path, ignore)):
            with pytest.raises(wp.InvalidRequest, match="has not finished"):
                await work


@on_virtual_time
async def test_a_backup_of_records_that_are_known_to_be_old_is_kept_but_not_good():
    async with with_records() as (here, _):
        await put(here, codec.STAMP, StampRecord(problem="the records lack a topic"))
        with pytest.raises(wp.Corrupt, match=r"incomplete.*the records lack a topic"):
            await here.back_up()
        assert await verdicts(here) == ["incomplete"]


@on_virtual_time
async def test_a_cancelled_backup_leaves_no_task_hold_or_entry_in_the_catalog():
    async with site() as here:
        log, faults = await here.append("log", 1), Faults(here.runtime)
        faults.script("put", Fault.HELD, times=10)
        others = here.runtime.running()
        task = asyncio.create_task(here.back_up(here.place(faults)))
        await asyncio.sleep(10)
        await cancel_and_wait(task)
        assert (here.runtime.running(), await log.is_held()) == (others, False)
        assert (await here.place().newest()).catalog == Catalog(next_number=2)
