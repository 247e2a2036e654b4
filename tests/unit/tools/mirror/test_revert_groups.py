"""What a revert does to groups that skipped messages or share an id, and what is shown afterwards."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.integration.access.access_kit import commit, delete_offsets, join_request, offsets
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.service_kit import batch
from tests.unit.tools.mirror.kit import ALL, Pair
from tests.unit.tools.mirror.test_readiness import group_states, keys, with_group

from woodpecker.cli.channel import mirror_promote, mirror_revert
from woodpecker.streaming.node.mirror.partitions import PartitionRequests
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.core.facts import Stage
from woodpecker.tools.mirror.core.readiness import check
from woodpecker.tools.mirror.core.revert import GroupFacts, PartitionFacts, TopicFacts, plan_revert
from woodpecker.tools.mirror.core.rules import Comparison, Selection
from woodpecker.tools.mirror.revert import Revert, copied_topics
from woodpecker.tools.mirror.survey import Scope, survey

SECOND_WAVE = Selection(["u"])


async def revert(pair, *allowed, selection=ALL, may_write=True, **options):
    """Do what the command does, and return its plan."""
    here = Pair({"localhost": pair.target}, pair.target).link.source
    reverting = Revert(pair.link, here, await copied_topics(pair.mirrors, selection))
    plan = await reverting.check(allowed, may_write=may_write, **options)
    if not plan.verdict.blocking:
        await reverting.carry_out(plan)
    return plan


def blocking(plan):
    return {one.key: one for one in plan.verdict.blocking}


async def promote(pair):
    await pair.copy()
    await pair.promote(watch_ms=0)


async def trim(pair, offset):
    await (await pair.target.context.partitions.open("t", 0)).delete_records(offset)


@pytest.mark.deep
@pytest.mark.parametrize("loss", ["trimmed", "compacted", "written"])
@on_virtual_time
async def test_a_group_that_passed_removed_messages_can_keep_the_sources_offsets(loss):
    async with with_group() as pair:
        await promote(pair)
        if loss == "trimmed":
            await trim(pair, 8)
        else:
            await pair.here.alter("t", {"cleanup.policy": "compact,delete"})
        if loss == "written":
            await pair.here.produce("t", batch(b"new"))
        await commit(pair.here, "g", "t", 10)
        found = blocking(await revert(pair, f"{loss}:t"))
        assert list(found) == ["group-skips:g"]
        assert "--keep-offsets g" in found["group-skips:g"].remedy
        plan = await revert(pair, f"{loss}:t", kept=["g", "typo"])
        assert not blocking(plan)
        assert "repeat offsets 4 to 9 of t:0" in plan.verdict.remarks[-2]
        assert "--keep-offsets typo" in plan.verdict.remarks[-1]
        assert await offsets(pair.there, "g") == {"t": 4}


@on_virtual_time
async def test_a_skip_is_found_in_a_topic_that_is_a_mirror_again_and_can_be_allowed():
    async with with_group() as pair:
        await promote(pair)
        await trim(pair, 8)
        await revert(pair, "trimmed:t")
        await commit(pair.here, "g", "t", 10)
        assert "offsets 4 to 7 of t:0" in blocking(await revert(pair))["group-skips:g"].problem
        await revert(pair, "group-skips:g")
        assert await offsets(pair.there, "g") == {"t": 10}


@on_virtual_time
async def test_a_copied_offset_that_has_expired_in_the_source_skips_nothing():
    async with with_group("u") as pair:
        await promote(pair)
        await trim(pair, 3)
        await commit(pair.here, "g", "u", 5)
        await delete_offsets(pair.there, "g", "t")
        assert not blocking(await revert(pair, "trimmed:t"))
        assert await offsets(pair.there, "g") == {"t": 4, "u": 5}


@pytest.mark.parametrize(
    ("there", "here", "skipped"),
    [
        (None, 10, "2 to 5"),
        (0, 10, "2 to 5"),
        (3, 5, "3 to 4"),
        (6, 10, ""),
        (4, 4, ""),
        (0, 2, ""),
    ],
)
def test_only_removed_messages_between_the_two_offsets_count(there, here, skipped):
    source = Comparison(start=2, stable=10, end=10, copied=10)
    partition = PartitionFacts(start=6, end=10, is_mirrored=True, source=source)
    committed = {} if there is None else {("t", 0): there}
    plan = plan_revert(
        [TopicFacts(name="t", count=1, partitions=[partition], is_mirror=True)],
        [GroupFacts(name="g", here={("t", 0): here}, there=committed)],
        (),
        may_write=True,
    )
    found = [f"offsets {skipped} of t:0" in one.problem for one in plan.verdict.blocking]
    assert found == ([True] if skipped else [])


@on_virtual_time
async def test_a_group_that_is_ahead_in_the_source_can_keep_its_offsets_there():
    async with with_group() as pair:
        await promote(pair)
        await commit(pair.here, "g", "t", 2)
        assert "--keep-offsets g" in blocking(await revert(pair))["group-ahead:g"].remedy
        assert not blocking(await revert(pair, kept=["g"]))
        assert [await offsets(one, "g") for one in (pair.there, pair.here)] == [{"t": 4}, {}]


@on_virtual_time
async def test_the_advice_after_a_trial_run_spares_the_topics_of_an_earlier_wave():
    page = (Path(__file__).parents[4] / "docs/reference/mirror-running.md").read_text()
    assert "`woodpecker mirror revert TOPIC --keep-offsets GROUP`" in page
    async with with_group("u") as pair:
        await pair.copy()
        await pair.promote(Selection(["t"]), watch_ms=0)
        for topic in "tu":
            await commit(pair.here, "g", topic, 9)
        await Consumer(pair.here, "first wave").heartbeat()
        assert not blocking(await revert(pair, selection=SECOND_WAVE, may_write=False, kept=["g"]))
        await pair.copy(SECOND_WAVE)
        assert await offsets(pair.here, "g") == {"t": 9, "u": 4}
        assert await offsets(pair.there, "g") == {"t": 4, "u": 4}


@on_virtual_time
async def test_a_reset_after_a_trial_run_leaves_other_topics_and_groups_alone():
    async with with_group("u") as pair:
        await pair.copy()
        for group, topic in ("gt", "gu", "hu"):
            await commit(pair.here, group, topic, 9)
        await commit(pair.there, "g", "u", 6)
        # This is the request that `group reset` sends.
        await commit(pair.here, "g", "u", 6)
        await pair.promote(watch_ms=0)
        assert [await offsets(pair.here, name) for name in "gh"] == [{"t": 9, "u": 6}, {"u": 9}]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@on_virtual_time
async def test_consumers_hold_up_only_the_topics_to_which_they_subscribe(protocol, capsys):
    async with with_group("u") as pair:
        await promote(pair)
        for topic in "tu":
            await commit(pair.here, "g", topic, 7)
        if protocol == "classic":
            await pair.target.connect().ask(join_request("g", "t", instance="one"))
        else:
            await Consumer(pair.here, "one").heartbeat()
        assert "here in t" in blocking(await revert(pair))["group-active-here:g"].problem
        assert not blocking(await revert(pair, selection=SECOND_WAVE))
        assert await offsets(pair.there, "g") == {"t": 4, "u": 7}
        assert await offsets(pair.here, "g") == {"t": 7}
        plan = await revert(pair, "group-active-here:g")
        mirror_revert._print(SimpleNamespace(is_json=False), plan, frozenset(), is_done=True)
        rows = [line.split() for line in capsys.readouterr().out.splitlines()]
        assert ["g", "t:0", "7", "4"] in rows


@on_virtual_time
async def test_a_group_has_moved_only_while_it_has_its_own_offsets_in_the_listed_topics():
    async with with_group() as pair:
        await pair.copy()
        member = await Consumer(pair.here, "one").heartbeat()
        await member.commit(7)
        await member.send(member_epoch=-1)
        assert await group_states(pair) == [("g", "moved")]
        await revert(pair)
        assert await group_states(pair) == [("g", "behind")]
        await pair.copy()
        assert await group_states(pair) == [("g", "caught up")]


@on_virtual_time
async def test_the_limit_that_is_advised_for_a_trimmed_copy_holds_the_whole_topic(monkeypatch):
    async with with_group() as pair:
        for _ in range(4):
            await pair.there.produce("t", batch(*[bytes(200)] * 10))
        await promote(pair)
        await trim(pair, 40)
        # So small a log keeps counting trimmed messages, so report what a larger one would.
        monkeypatch.setattr(
            PartitionRequests, "_with_size", lambda _, state: replace(state, size_bytes=10 * 210)
        )
        await revert(pair, "trimmed:t")
        pair.limits["t", "retention.bytes"] = "1000"
        (found,) = [one for one in (await pair.verdict()).findings if one.kind == "retention"]
        advised = int(found.remedy.split("well above ")[1].split()[0])
        assert 50 * 200 <= advised <= 50 * 300


@on_virtual_time
async def test_a_forced_promotion_says_that_it_restores_no_offsets():
    async with with_group() as pair:
        await pair.copy()
        await commit(pair.here, "g", "t", 7)
        await revert(pair)
        verdicts, options = [], SimpleNamespace(selection=ALL)
        await mirror_promote._promote(pair, options, verdicts.append, force=True)
        assert await offsets(pair.here, "g") == {}
        assert "`mirror revert`" in verdicts[0].remarks[0]


@on_virtual_time
async def test_a_topic_that_has_long_been_behind_points_to_the_copier():
    async with with_group() as pair:
        await pair.copy()
        await pair.there.produce("t", batch(b"more"))
        facts = (await survey(pair.link, Scope(mirrors=["t"]), Stage.COPY)).facts
        for later_ms, is_hinted in ((0, False), (125_000, True)):
            (found,) = check(replace(facts, now_ms=facts.now_ms + later_ms)).findings
            assert ("`mirror run` is running" in found.remedy) == is_hinted


@on_virtual_time
async def test_one_note_names_all_stopped_groups():
    async with with_group() as pair:
        await commit(pair.there, "h", "t", 1)
        await pair.copy()
        (note,) = (await pair.verdict()).remarks
        assert "g (6), h (9)" in note


@on_virtual_time
async def test_a_group_whose_consumers_have_moved_may_finish_a_compacted_topic_here():
    async with with_group() as pair:
        pair.limits["t", "cleanup.policy"] = "compact"
        await pair.copy()
        member = await Consumer(pair.here, "one").heartbeat()
        (found,) = (await pair.verdict()).findings
        assert "let g commit in it here" in found.remedy and "delete" not in found.remedy
        await member.commit(10)
        assert await keys(pair) == []
