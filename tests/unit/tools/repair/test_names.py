"""Which logs a repair brings back, under which names, and what it leaves on hold."""

from dataclasses import replace

import pytest
from tests.unit.tools.repair.kit import a_store

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.log.formats.records import encode_manifest
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.repair.finding import check_all, is_placeholder
from woodpecker.tools.repair.holds import find_holds
from woodpecker.tools.repair.log_holds import resume_retention
from woodpecker.tools.repair.store import apply_repair, plan_repair

pytestmark = pytest.mark.deep


async def change_manifest(store, name, **fields):
    record = await store.records.get(keys.manifest(name))
    value = encode_manifest(replace(await store.manifest(name), **fields))
    await store.records.put(record.key, value, expect=record.version)


@pytest.mark.parametrize("is_created_again", [False, True])
@pytest.mark.parametrize("snapshot", ["empty", "alive", "being deleted", "deleted"])
@on_virtual_time
async def test_a_deleted_log_stays_deleted_and_its_successor_gets_the_name(
    snapshot, is_created_again
):
    async with a_store() as store:
        moments = {"empty": await store.snapshot()}
        await store.write("a", "old", retention_age_s=60)
        moments["alive"] = await store.snapshot()
        await change_manifest(store, "a", deleting=True)
        moments["being deleted"] = await store.snapshot()
        await store.client.delete_log("a")
        moments["deleted"] = await store.snapshot()
        expected = {"b": "other"} | ({"a": "new"} if is_created_again else {})
        for name, text in expected.items():
            await store.write(name, text)
        await store.put_back(moments[snapshot])
        assert not (await store.repair()).holds
        await store.client.run_background()
        assert await store.read() == expected
        await store.write("a", "!")
        assert (await store.read())["a"] == expected.get("a", "") + "!"


@on_virtual_time
async def test_a_log_whose_name_an_older_version_gave_away_returns_under_another():
    async with a_store() as store:
        first = await store.write("a", "first")
        (note,) = await store.listed("names/")
        data, _ = await store.objects.get(note.key)
        await store.remove("names/")
        await store.put_back()
        await store.write("a", "second")
        await store.objects.create(note.key, bytes(data))
        await store.repair()
        assert await store.read() == {"a": "second", f"recovered-{first.log_id}": "first"}


@on_virtual_time
async def test_logs_without_notes_get_names_and_the_end_marks_of_deleted_ones_do_not():
    async with a_store() as store:
        expected = {}
        for name in ("sealed", "deleted", "unsealed"):
            await store.client.run_background()
            expected[name] = f"recovered-{(await store.write(name, name)).log_id}"
        await store.client.delete_log("deleted")
        del expected["deleted"]
        await store.forget_notes()
        await store.put_back()
        await store.repair()
        assert await store.read() == {new: text for text, new in expected.items()}
        created_ms = (await store.manifest(expected["sealed"])).created_at_ms
        assert created_ms == store.env.runtime.now_us() // 1000


@on_virtual_time
async def test_data_that_may_be_another_stores_is_left_alone():
    async with a_store() as store:
        foreign = await store.write("foreign", "theirs")
        await store.forget_notes()
        await store.put_back()
        await store.write("a", "ours")
        await store.objects.create(keys.storage_marker("f" * 32), b"")
        await store.put_back()
        data = await store.listed(foreign.log_id)
        assert foreign.log_id in (await store.repair()).unknown[-1]
        assert await store.read() == {"a": "ours"}
        assert await store.listed(foreign.log_id) == data


@pytest.mark.parametrize("has_finished", [False, True])
async def test_only_a_finished_import_returns_under_its_name(tmp_path, has_finished):
    async with a_store("memory://" + tmp_path.name) as store:
        log = await store.write("a", "abc", "de", linger_ms=1)
        await log.export(str(tmp_path / "a"))
        old = await store.snapshot()
        await store.client.import_log("b", str(tmp_path / "a"))
        essence = await store.essence("b")
        if not has_finished:
            await store.remove("note-imported")
        await store.put_back(old)
        await store.repair()
        name = "b" if has_finished else f"recovered-{essence.log_id}"
        assert await store.read() == {"a": "abcde", name: "abcde"}
        assert not has_finished or await store.essence("b") == essence


@on_virtual_time
async def test_a_log_that_cannot_be_checked_is_a_problem_and_the_others_are_repaired():
    async with a_store() as store:
        log = await store.write("a", "a")
        old = await store.snapshot()
        await log.alter(storage="memory://elsewhere")
        await store.write("b", "b")
        await store.flip("note-moved")
        await store.put_back(old)
        before = await store.manifest("a")
        (problem,) = (await store.try_repair()).problems
        assert "'a' cannot be checked" in problem
        assert await store.manifest("a") == before
        assert (await store.manifest("b")).next_seq == 1


@pytest.mark.parametrize("changed", ["b", "c"])
@on_virtual_time
async def test_the_quick_check_notices_an_old_manifest_and_a_forgotten_log(changed):
    async with a_store() as store:
        for name in "ab":
            await store.write(name, "x")
        old = await store.snapshot()
        await store.write(changed, "y")
        await check_all(store.env)
        await store.put_back(old)
        with pytest.raises(StaleMetadata, match=f"'{changed}'"):
            await check_all(store.env)


async def test_a_client_that_may_not_write_cannot_repair(tmp_path):
    async with a_store(tmp_path) as store:
        await store.write("a", "x", mode="object")
        await store.put_back()
        async with a_store(tmp_path, read_only=True) as reader:
            plan = await plan_repair(reader.env)
            with pytest.raises(wp.InvalidRequest, match="nothing can be repaired"):
                await apply_repair(reader.env, plan)
        with pytest.raises(wp.InvalidRequest, match="needs credentials"):
            await plan_repair(replace(store.env, has_rights=False))


@on_virtual_time
async def test_a_repair_pauses_every_retention_until_the_operator_resumes_it():
    async def held():
        return [one.log for one in await find_holds(store.env)]

    async with a_store() as store:
        await store.write("plain", "a")
        for name in ("current.1", "current.2", "deleted"):
            await store.write(name, "a", "b", retention_bytes=1)
        assert not (await store.try_repair()).holds
        old = await store.snapshot()
        await store.write("lost", "a", "b", retention_bytes=1)
        await store.put_back(old)
        await store.repair()
        await store.client.delete_log("deleted")
        await store.client.run_background()
        assert set((await store.read()).values()) == {"a", "ab"}
        with pytest.raises(wp.NotFound):
            await resume_retention(store.env, ["lost", "mistyped"])
        assert await held() == ["current.1", "current.2", "lost"]
        assert await resume_retention(store.env, ["*.2", "lost", "plain"]) == ["current.2", "lost"]
        assert await held() == ["current.1"]
        await store.client.run_background()
        assert [name for name, text in (await store.read()).items() if text == "ab"] == [
            "current.1"
        ]
        await store.try_repair()
        assert [one.key for one in await store.records.list(keys.HOLDS)] == [
            keys.HOLDS + "current.1"
        ]


@on_virtual_time
async def test_options_that_an_older_version_changed_after_a_repair_are_no_sign_of_old_metadata():
    async with a_store() as store:
        log = await store.write("a", "x")
        await log.alter(linger_ms=1)
        await store.put_back()
        await store.repair()
        options = replace((await store.manifest("a")).options, linger_ms=2)
        await change_manifest(store, "a", options=options)
        assert not (await store.plan()).changes
        old = await store.snapshot()
        await store.write("a", "y")
        await store.put_back(old)
        await store.repair()
        assert (await store.manifest("a")).options == options


@pytest.mark.parametrize("segments", [(), ("x",), ("x", "y")])
@on_virtual_time
async def test_a_log_that_awaits_its_journals_gives_up_its_name_only_if_it_has_no_data(segments):
    async with a_store() as store:
        await store.write("a", mode="object")
        created = await store.manifest("a")
        await store.write("a", *segments)
        if len(segments) > 1:
            # Older versions left nothing of an empty segment, so data may follow a gap.
            await store.remove(keys.segment_prefix(created.log_id, 0))
        assert await is_placeholder(store.env, replace(created, awaited=())) == (not segments)
        assert not await is_placeholder(store.env, created)
