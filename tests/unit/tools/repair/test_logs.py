"""A repair gives a log the manifest that was lost, or says exactly what it cannot bring back."""

import asyncio

import pytest
from tests.kit.sim import limits
from tests.tiers import in_ci
from tests.unit.tools.repair.kit import a_store

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.log.rules.manifest import Claim
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.core.relinking import EPOCH_GAP
from woodpecker.tools.repair.finding import OldLog
from woodpecker.tools.repair.log_plan import plan_log
from woodpecker.tools.repair.store import _repair_log

pytestmark = pytest.mark.deep

CONSENT = "--accept-loss"


def block(log, segment, number=None):
    if number is None:
        return keys.segment_prefix(log.log_id, segment)
    return keys.block(log.log_id, segment, number)


def sealed(log, segment):
    return f"{keys.sealed_prefix(log.log_id)}{segment:012}"


async def a_long_life(store, **options):
    """Return the metadata after each step. Every segment has a producer of its own."""
    moments = [await store.snapshot()]
    log = await store.client.create_log("a", attributes={"owner": "ann"}, **options)

    async def write(*numbers):
        for number in numbers:
            async with log.open_writer(producer=f"p{number}", claim=(1, "ann")) as writer:
                for sequence in range(2):
                    await writer.append_many([b"x" * 300, b"y" * 300], sequence=sequence)

    for step in (
        lambda: write(0, 1),
        store.client.run_background,
        lambda: write(*range(2, 9)),
        store.client.run_background,
        lambda: log.trim(9),
        store.client.run_background,
        lambda: log.alter(linger_ms=1, attributes={"owner": "bob"}),
        lambda: write(9, 10),
    ):
        moments.append(await store.snapshot())
        await step()
    return moments


async def check_returns(store, moment, **options):
    moments = await a_long_life(store, **options)
    lost, essence = await store.manifest("a"), await store.essence("a")
    await store.put_back(moments[moment])
    findings = await store.repair()
    assert await store.essence("a") == essence
    assert not findings.warnings + findings.holds
    found = await store.manifest("a")
    assert found.epoch == lost.epoch + EPOCH_GAP
    assert found.next_segment_id == lost.next_segment_id
    assert found.has_indexed == lost.has_indexed
    assert found.pages and all(one.sealed for one in found.segments)
    assert len((await store.read())["a"]) == 35 * 300


@pytest.mark.parametrize("sealing", in_ci(["auto"], ["rewrite", "auto"]))
@pytest.mark.parametrize("moment", range(9))
@on_virtual_time
async def test_the_manifest_returns_from_any_moment(moment, sealing):
    with limits.changed(limits.TINY, when=True):
        async with a_store() as store:
            await check_returns(store, moment, sealing=sealing)


@pytest.mark.parametrize("moment", [0, 4])
async def test_the_manifest_of_a_log_in_files_returns(moment, tmp_path):
    with limits.changed(limits.TINY, when=True):
        async with a_store(tmp_path) as store:
            await check_returns(store, moment, mode="file")


@on_virtual_time
async def test_segments_keep_their_times_so_that_retention_does_not_come_early():
    async with a_store() as store:
        await store.write("a", "ab")
        (known,), old = (await store.manifest("a")).segments, await store.snapshot()
        await asyncio.sleep(100)
        await store.write("a", "cd")
        await asyncio.sleep(100)
        await store.put_back(old)
        await store.repair()
        first, second = (await store.manifest("a")).segments
        assert (first.opened_at_ms, first.closed_at_ms) == (known.opened_at_ms, known.closed_at_ms)
        assert second.opened_at_ms == second.first_timestamp_us // 1000
        assert second.closed_at_ms == store.env.runtime.now_us() // 1000


@on_virtual_time
async def test_only_a_log_of_the_service_is_claimed_and_any_leader_can_take_it():
    async with a_store() as store:
        for name in ("stream.p0", "stream.mine"):
            await store.write(name, "a")
        await store.put_back()
        await store.try_repair()
        claims = [(await store.manifest(name)).claim for name in ("stream.p0", "stream.mine")]
        assert claims == [Claim(number=0, holder=""), None]


# --- entries that are gone ---


async def check_needs_consent(store, problem, *, kept, loss):
    """``loss`` is the segment and the seq from which entries are recorded as lost."""
    before = await store.manifest("a")
    findings = await store.try_repair()
    assert problem in findings.problems[0] and CONSENT in findings.problems[0]
    assert await store.manifest("a") == before
    findings = await store.repair(accept_loss=True)
    assert any(problem in one for one in findings.warnings)
    assert any(problem in one for one in findings.unknown)
    assert await store.read() == {"a": kept}
    (recorded,) = (await store.manifest("a")).losses
    assert (recorded.segment, recorded.from_seq) == loss and problem in recorded.reason
    assert recorded.at_ms == store.env.runtime.now_us() // 1000
    await store.write("a", "z")
    assert await store.read() == {"a": kept + "z"}


@pytest.mark.parametrize("is_sealed", [False, True])
@pytest.mark.parametrize("was_known", [False, True])
@on_virtual_time
async def test_a_missing_start_needs_consent(is_sealed, was_known):
    async with a_store() as store:
        log = await store.write("a", "ab", "cd")
        if is_sealed:
            await store.client.run_background()
        old = await store.snapshot() if was_known else None
        await store.write("a", "e")
        await store.remove(sealed(log, 0) if is_sealed else block(log, 0))
        await store.put_back(old)
        await check_needs_consent(store, "seqs 0 to 1 were not found", kept="cde", loss=(2, 5))


@pytest.mark.parametrize("segments", [["a"], ["ab", "c"], ["a", "b", "c"]])
@on_virtual_time
async def test_an_end_mark_without_its_entries_needs_consent(segments):
    async with a_store() as store:
        log, last, kept = await store.write("a", *segments), len(segments) - 1, segments[:-1]
        await store.client.run_background()
        await store.remove(sealed(log, last))
        await store.put_back()
        text = "".join(kept)
        problem = f"from segment {last} on were not found"
        await check_needs_consent(store, problem, kept=text, loss=(last, len(text)))


@on_virtual_time
async def test_an_end_that_only_the_old_manifest_shows_needs_consent():
    async with a_store() as store:
        log = await store.write("a", "ab", "cd")
        old = await store.snapshot()
        await log.alter(linger_ms=1)
        await store.remove(block(log, 1))
        await store.put_back(old)
        await check_needs_consent(store, "seqs 2 to 3 were not found", kept="ab", loss=(1, 2))


@on_virtual_time
async def test_a_log_whose_entries_are_all_gone_uses_none_of_their_seqs_again():
    async with a_store() as store:
        log = await store.client.create_log("a")
        async with log.open_writer(producer="p") as writer:
            await writer.append_many([b"a", b"b"], sequence=0)
        old = await store.snapshot()
        await log.alter(linger_ms=1)
        await store.remove(block(log, 0))
        await store.put_back(old)
        await check_needs_consent(store, "seqs 0 to 1 were not found", kept="", loss=(0, 2))
        async with log.open_writer(producer="p") as writer:
            assert (writer.next_seq, writer.next_sequence) == (3, 1)


@on_virtual_time
async def test_a_damaged_last_segment_is_kept_up_to_the_damage_with_consent():
    async with a_store() as store:
        log = await store.write("a", "ab", "cde")
        await store.flip(block(log, 1, 2))
        await store.put_back()
        await check_needs_consent(store, block(log, 1, 2), kept="abcd", loss=(1, 4))


@on_virtual_time
async def test_a_trim_beyond_the_end_that_is_left_is_a_loss():
    async with a_store() as store:
        log = await store.write("a", "a", "bc", "def")
        await log.trim(5)
        await drop_trimmed(store.env, "a")
        await store.remove(block(log, 2, 3), block(log, 2, 2), block(log, 2, 1))
        await store.put_back()
        await check_needs_consent(store, "seqs 4 to 4 were not found", kept="", loss=(2, 4))


@pytest.mark.parametrize(
    "gone", ["a later segment", "its last block", "the one after the sealed", "a sealed block"]
)
@on_virtual_time
async def test_a_gap_in_the_middle_is_refused_even_with_consent(gone):
    async with a_store() as store:
        log = await store.write("a", "ab")
        await store.client.run_background()
        old = await store.snapshot()
        await store.write("a", "cd", "ef", "gh")
        if gone == "a sealed block":
            await store.client.run_background()
            await store.flip(sealed(log, 2), at=150)
        elif gone == "its last block":
            await store.remove(block(log, 2, 1), block(log, 2, 2))
        else:
            await store.remove(block(log, 2 if gone == "a later segment" else 1))
        await store.put_back(old)
        before, data = await store.manifest("a"), await store.listed(log.log_id)
        assert (await store.try_repair(accept_loss=True)).problems
        assert await store.manifest("a") == before
        assert set(data) <= set(await store.listed())


@on_virtual_time
async def test_a_lost_page_is_a_problem_of_its_log_alone():
    with limits.changed(limits.TINY, when=True):
        async with a_store() as store:
            await store.write("a", *"abcdef")
            await store.client.run_background()
            old, (page,) = await store.snapshot(), (await store.manifest("a")).pages
            for name in "ab":
                await store.write(name, "g")
            await store.remove(page.key)
            await store.put_back(old)
            (problem,) = (await store.try_repair(accept_loss=True)).problems
            assert "lacks a page" in problem
            assert (await store.manifest("b")).next_seq == 1


@on_virtual_time
async def test_a_trim_that_an_older_version_did_not_note_keeps_the_producers_that_remain():
    async with a_store() as store:
        log = await store.client.create_log("a")
        for producer in "pqr":
            async with log.open_writer(producer=producer) as writer:
                await writer.append_many([b"x", b"y"], sequence=0)
        await store.client.run_background()
        await log.trim(2)
        await store.client.run_background()
        register = (await store.manifest("a")).register
        await store.remove("note-anchor")
        await store.put_back()
        await check_needs_consent(store, "seqs 0 to 1 were not found", kept="xyxy", loss=(2, 6))
        assert (await store.manifest("a")).register == register


@on_virtual_time
async def test_a_recorded_loss_returns_with_the_note_of_a_trim():
    async with a_store() as store:
        log = await store.write("a", "a", "bc")
        await store.flip(block(log, 1, 1))
        await store.put_back()
        await store.repair(accept_loss=True)
        await log.trim(2)
        await store.client.run_background()
        lost, essence = await store.manifest("a"), await store.essence("a")
        await store.put_back()
        await store.repair()
        assert lost.losses and await store.essence("a") == essence
        assert (await store.manifest("a")).epoch > lost.epoch


@on_virtual_time
async def test_an_entry_that_is_acknowledged_during_the_repair_is_kept(monkeypatch):
    async def plan_and_append(*args, **options):
        plan = await plan_log(*args, **options)
        if writer.next_seq == 1:
            await writer.append(b"b")
        return plan

    async with a_store() as store:
        log = await store.client.create_log("a")
        async with log.open_writer() as writer:
            await writer.append(b"a")
            writer.roll()
            # The writer's segment is still empty when the repair makes its plan.
            await asyncio.sleep(1)
            old = OldLog(await store.manifest("a"), is_new=False)
            monkeypatch.setattr("woodpecker.tools.repair.store.plan_log", plan_and_append)
            await _repair_log(store.env, old, accept_loss=False, count=None)
        assert await store.read() == {"a": "ab"}


@on_virtual_time
async def test_a_log_is_not_repaired_while_its_idle_writer_cannot_be_fenced(monkeypatch):
    async def refuse(*_):
        raise wp.Unavailable("the bucket is full")

    async with a_store() as store:
        log = await store.client.create_log("a")
        async with log.open_writer() as writer:
            await writer.append(b"a")
            writer.roll()
            await asyncio.sleep(1)
            old = OldLog(await store.manifest("a"), is_new=False)
            with monkeypatch.context() as outage:
                outage.setattr(store.objects, "create", refuse)
                with pytest.raises(wp.Unavailable, match="fence segment 1"):
                    await _repair_log(store.env, old, accept_loss=False, count=None)
            assert await store.manifest("a") == old.manifest


@on_virtual_time
async def test_the_plan_says_from_which_seq_each_log_is_rebuilt():
    async with a_store() as store:
        await store.write("a", "abc")
        await store.client.run_background()
        old = await store.snapshot()
        await store.write("a", "d", "e")
        await store.write("b", "f")
        await store.put_back(old)
        assert (await store.plan()).changes == [
            "log 'a' is rolled forward with 2 segments from seq 3 on",
            "log 'b' returns with 1 segment from seq 0 on",
        ]


# --- storages and buffers ---


@pytest.mark.parametrize("has_option_notes", [False, True])
@pytest.mark.parametrize("moment", [0, 1, 2])
async def test_segments_are_found_in_every_storage_and_the_last_stays_in_use(
    tmp_path, moment, has_option_notes
):
    async with a_store(tmp_path / "store") as store:
        moments = [await store.snapshot()]
        log = await store.write("a", "ab", mode="object")
        for name, text in (("second", "cd"), ("third", "ef")):
            moments.append(await store.snapshot())
            await log.alter(storage=(tmp_path / name).as_uri())
            await store.write("a", text)
        essence = await store.essence("a")
        if not has_option_notes:
            await store.remove("note-options")
        await store.put_back(moments[moment])
        await store.repair()
        assert await store.essence("a") == essence
        assert await store.read() == {"a": "abcdef"}


@pytest.mark.parametrize("is_old", [False, True])
async def test_a_log_in_files_is_not_repaired_or_called_sound_without_its_buffer(tmp_path, is_old):
    url, buffer = "memory://" + tmp_path.name, str(tmp_path / "buffer")
    async with a_store(url, buffer=buffer) as writing, a_store(url) as store:
        await writing.write("a", "ab", mode="file")
        await writing.client.run_background()
        await writing.write("a", "c")
        if is_old:
            await store.put_back()
        (problem,) = (await store.plan()).problems
        assert "--buffer" in problem
        accepted = await store.plan(accept_loss=True)
        assert not accepted.problems and "--buffer" in accepted.unknown[-1]
        assert not (await writing.try_repair()).problems
        assert await writing.read() == {"a": "abc"}


async def test_an_open_segment_in_another_buffer_directory_is_not_taken_for_empty(tmp_path):
    url = "memory://" + tmp_path.name
    async with (
        a_store(url, buffer=str(tmp_path / "one")) as writing,
        a_store(url, buffer=str(tmp_path / "other")) as store,
    ):
        log = await writing.write("a", "ab", mode="file")
        await writing.client.run_background()
        async with log.open_writer() as writer:
            await writer.append(b"c")
            old = await store.snapshot()
        await log.alter(linger_ms=1)
        await store.put_back(old)
        (problem,) = (await store.try_repair()).problems
        assert "another buffer directory" in problem
        await store.repair(accept_loss=True)
        assert await store.read() == {"a": "ab"}
        assert (await store.manifest("a")).losses
