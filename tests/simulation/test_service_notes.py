"""What the bucket notes about a service, and what a repair does with and without those notes."""

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest
from tests.combinations.stateful.old_metadata import put_back, snapshot_of
from tests.simulation.old_service import LONG_S
from tests.simulation.operator_history import NOT_IN_0_3, NOT_IN_0_4, SHORT_S, live
from tests.simulation.test_old_service import stamps_out_of_reach

import woodpecker as wp
from woodpecker.app.dialing import access_of
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.log.rules import silent_writers
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.streaming.codec.records import ACCESS, KAFKA_BROKERS, STAMP, VCHANNELS
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.acls import Acl, Operation, Resource
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.access.users import with_quota, with_user, without_user
from woodpecker.streaming.core.backup import notes, topic_notes
from woodpecker.streaming.core.backup.stamps import StampRecord
from woodpecker.streaming.core.mirror.source import MirrorSource
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.notes import ServiceNotes
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.requests import ChangeChannel, CreateChannel
from woodpecker.testing.sim.objects import SimObjectStore
from woodpecker.tools.repair import service, service_evidence, service_survey
from woodpecker.tools.repair.logins import login_holds

ADD_USER, OPEN = "woodpecker user add NAME", "woodpecker cluster open"


def member_of(history):
    return history.town.sides[history.town.newest["n0"]].member


async def commands(history):
    async with history.cluster.store() as store:
        return [one.command for one in await login_holds(store.environment)]


async def recovers(history, snapshot, *, lifted_by=None, kill=True):
    await history.lose(snapshot, kill=kill)
    holds = await history.recover()
    assert await commands(history) == ([lifted_by] if lifted_by else [])
    await history.check_messages()
    return holds


async def begin(history):
    await history.create("a")
    return snapshot_of(history.town)


# --- logins ---


async def lost_users(history):
    await begin(history)
    await history.add_user()
    await recovers(history, {}, lifted_by=ADD_USER, kill=False)
    async with history.cluster.store() as store:
        with pytest.raises(wp.InvalidRequest, match="cannot be undone"):
            await access_of(store).reopen()
    await history.add_user()
    assert not await commands(history)
    await history.check()


async def a_change_just_after_a_restore(history):
    snapshot = await begin(history)
    await history.add_user()
    put_back(history.town, snapshot)
    await member_of(history).access.change(lambda rules: with_quota(rules, "a", Quota(channels=9)))
    await asyncio.sleep(5)
    await recovers(history, snapshot_of(history.town), lifted_by=ADD_USER)


async def a_removed_user(history):
    await history.add_user()
    snapshot = await begin(history)
    await history.remove_users()
    await asyncio.sleep(6)
    member, serving = member_of(history), []
    member.authorizer.watch(lambda: serving.extend(history.town.leaders()))
    with patch.object(Stamps, "_poll", lambda _: asyncio.sleep(0)):
        put_back(history.town, snapshot)
        await asyncio.sleep(3)
    assert member.authorizer.rules.users
    assert not serving


async def an_open_service_without_notes(history):
    await begin(history)
    await history.drop_notes(NOT_IN_0_4)
    holds = await recovers(history, {}, lifted_by=OPEN)
    assert not await history.admits_strangers()
    await history.lift(holds)
    await history.check()
    await recovers(history, {})
    await history.check()


async def a_user_from_an_older_version(history):
    snapshot = await begin(history)
    await history.cluster.kill()
    await history.records.change(ACCESS, lambda rules: with_user(rules, "ann"))
    stored = await history.records.change(
        STAMP, lambda last: StampRecord(number=last.number + 1, token="a" * 32)
    )
    await history.town.objects.create(stored.record.stamp.key, b"")
    history.is_protected = True
    await history.lose(snapshot)
    await history.restart_all()
    for _ in range(2):
        await recovers(history, {}, lifted_by=OPEN)


async def a_first_user_needs_the_bucket(history):
    await begin(history)
    full = patch.object(SimObjectStore, "create", side_effect=wp.Unavailable("the bucket is full"))
    with full, pytest.raises(wp.Unavailable, match=r"nothing was changed.*bucket is full"):
        await history.add_user()
    assert (await rules_of(history)).is_open
    assert await history.admits_strangers()


async def rules_of(history):
    return (await history.records.load(ACCESS)).record


async def change(history, decide):
    async with history.cluster.store() as store:
        return await access_of(store).change(decide)


READ, WRITE = (users.make_grant(right, "a") for right in ("read", "write"))
ALLOW, DENY = (Acl(Resource.TOPIC, "b", False, "ann", Operation.READ, no) for no in (False, True))


async def with_three_users(history):
    async with history.cluster.store() as store:
        for name in ("ann", "ann", "bob", "cy"):
            await access_of(store).add_key(name, grants=[READ, WRITE], with_key=True)
        await access_of(store).set_password("bob", "the first password")
    history.is_protected = True
    await change(history, lambda rules: users.granted(rules, "Group:staff", [READ]))
    await change(history, lambda rules: users.with_acls(rules, [ALLOW]))
    return await begin(history)


async def access_that_was_taken_away(history):
    snapshot = await with_three_users(history)
    before = await rules_of(history)
    # No member is there to note what the commands leave out.
    await history.cluster.kill()
    for decide in (
        lambda rules: without_user(rules, "cy"),
        lambda rules: users.without_key(rules, "ann", 1),
        lambda rules: users.revoked(rules, "ann", [WRITE]),
        lambda rules: users.revoked(rules, "Group:staff", [READ]),
        lambda rules: users.without_passwords(rules, "bob"),
        lambda rules: users.without_acls(rules, [ALLOW]),
        lambda rules: users.with_acls(rules, [DENY]),
        lambda rules: users.with_newest_secret(users.with_secret(rules, "renewed")),
    ):
        wanted = await change(history, decide)
    await recovers(history, snapshot)
    found = await rules_of(history)
    assert replace(found, secrets=wanted.secrets) == wanted
    assert set(found.secrets).isdisjoint(before.secrets)


async def a_removal_during_an_outage(history):
    snapshot = await with_three_users(history)
    with stamps_out_of_reach():
        outcome = await asyncio.gather(
            member_of(history).access.change(lambda rules: without_user(rules, "cy")),
            return_exceptions=True,
        )
        assert isinstance(outcome[0], wp.OutcomeUnknown)
        assert "cy" not in member_of(history).authorizer.rules.users
        await asyncio.sleep(20)
        pending = [member_of(history)._pending_notes._sample()]
    await asyncio.sleep(20)
    pending.append(member_of(history)._pending_notes._sample())
    await recovers(history, snapshot)
    assert (pending, list((await rules_of(history)).users)) == ([1, 0], ["ann", "bob"])


async def users_that_are_added_before_the_repair(history):
    snapshot = await with_three_users(history)
    await change(history, lambda rules: without_user(rules, "cy"))
    await history.lose(snapshot)
    await change(history, lambda rules: with_user(rules, "dee", grants=[READ]))
    await history.recover()
    assert list((await rules_of(history)).users) == ["ann", "bob", "dee"]


async def users_without_a_note(history):
    snapshot = await with_three_users(history)
    await change(history, lambda rules: without_user(rules, "cy"))
    await history.lose(snapshot)
    await history.drop_notes([notes.ACCESS])
    await history.repair_once()
    await history.restart_all()
    assert "--confirm-users" in str((await history.repair_once()).problems)
    await history.restart_all()
    assert not history.town.leaders()
    await change(history, lambda rules: without_user(rules, "cy"))
    await history.recover()
    await history.check_messages()
    assert list((await rules_of(history)).users) == ["ann", "bob"]


# --- settings of topics ---


async def protected_topics(history):
    for name in ("early", "later", "no-longer"):
        await history.create(name, 1, protected=name != "later")
    await history.client.alter_channel("no-longer", protected=False)
    # The next coordinator writes what an older version has not noted.
    await history.drop_notes([notes.PROTECTED])
    await history.restart()
    snapshot = await begin(history)
    await history.client.alter_channel("later", protected=True)
    await history.create("new", 1, protected=True)
    for kept in (snapshot, {}):
        await recovers(history, kept)
        names = await history.client.list_channels()
        found = [one for one in names if (await history.client.open_channel(one)).protected]
        assert found == ["early", "later", "new"]


async def a_cleanup_policy_and_a_mirror(history):
    await begin(history)
    await history.client.create_channel("table", compact=True)
    attributes = MirrorSource(servers="source:9092", topic_id="t").attributes
    await history.cluster.ask(CreateChannel(name="copy", request="r", attributes=attributes))
    await history.lose({})
    await history.drop_notes([topic_notes.PREFIX])
    assert "'copy' has lost its source" in str((await history.repair_once()).problems)
    await history.recover()
    table = (await history.records.load(VCHANNELS.key("table"))).record
    assert dict(table.attributes)["kafka.cleanup.policy"] == "compact"
    for name in ("table", "copy"):
        await history.client.delete_channel(name)
    await history.check_messages()


# --- ids and the default retention ---


async def register(history, *nodes):
    for node in nodes:
        env, kept = history.client.environment, member_of(history).notes
        await BrokerList(history.records, env, node, None, kept).register([("", node, 9092)])
    await asyncio.sleep(1)
    return notes.only_ids((await history.records.load(KAFKA_BROKERS)).record)


async def the_ids(history):
    snapshot = await begin(history)
    before = await register(history, "x", "y")
    # No stamp reveals this restore, so only the brokers' own start can keep the ids.
    put_back(history.town, snapshot)
    assert await register(history, "y", "x") == before
    await recovers(history, {})
    assert await register(history) == before


async def a_damaged_note(history):
    await history.set_default()
    (key,) = notes.settings_in(history.town.bucket.objects)
    await history.town.objects.delete([key])
    await history.town.objects.create(key, b"damage")
    await history.restart()
    await recovers(history, {})
    await history.check()


async def a_default_that_was_raised(history):
    await history.set_default(1000 * SHORT_S)
    snapshot = await begin(history)
    await history.set_default()
    await recovers(history, snapshot)
    await history.check()


async def a_default_without_notes(history):
    await history.add_user()
    await history.set_default(1000 * SHORT_S)
    snapshot = await begin(history)
    await history.set_default()
    await history.drop_notes(NOT_IN_0_4)
    await recovers(history, snapshot)
    history.default_ms = None
    await history.check()


async def a_topic_that_has_left_the_default(history):
    await history.set_default(1000 * LONG_S)
    await history.create("a", retention_age_s=LONG_S)
    await history.cluster.ask(ChangeChannel(name="a", default_retention=True))
    snapshot = snapshot_of(history.town)
    await history.client.alter_channel("a", retention_age_s=LONG_S)
    await history.set_default(1000 * SHORT_S)
    await recovers(history, snapshot)


async def a_retention_that_only_the_journals_have(history):
    await history.switch_mode()
    await history.create("a", 1, retention_age_s=LONG_S // 2)
    await history.wait()
    snapshot = snapshot_of(history.town)
    # Journals confirm a dead writer's last entries themselves [L56], but only after some seconds,
    # and those of older versions never do.
    with patch.object(silent_writers, "confirmed", lambda *_: NO_BLOCK):
        await history.keep_longer("a")
        await recovers(history, snapshot)


# --- stores of earlier releases ---


async def an_upgrade_after_a_split(history):
    await begin(history)
    await history.split("a")
    await history.drop_notes(NOT_IN_0_3)
    await history.upgrade()
    await recovers(history, {})
    await history.check()


async def an_upgrade_after_a_trim(history):
    async with history.cluster.store() as store:
        log = await store.create_log("trimmed", mode="quorum")
        async with log.open_writer() as writer:
            await writer.append_many([b"a", b"b"])
        await log.trim(1)
    await history.drop_notes(NOT_IN_0_3)
    await history.upgrade()
    await recovers(history, {})


@pytest.mark.parametrize("lacking", [(), ("/checkpoints/",)])
def test_a_service_whose_logs_have_no_names_stays_stopped_and_closed(lacking):
    async def scenario(history):
        await begin(history)
        await history.add_user()
        await history.lose({})
        await history.drop_notes((*NOT_IN_0_3, *lacking))
        # Without their number, the repair waits for the journals even though all of them run.
        waits = None, "more entries in journals"
        for journals, problem in (waits, waits, (3, "holds channels")):
            assert problem in (await history.repair_once(journals=journals)).problems[0]
            await history.restart_all()
            assert not history.town.leaders()
            assert OPEN in await commands(history)
        assert await commands(history) == [OPEN]

    live(scenario)


# --- a healthy service ---


async def fifty_repairs(history):
    async def come_and_go(name):
        while not is_over:
            await history.create(name)
            await history.rng.choice((history.grow, history.keep_longer))(name)
            await history.delete(name)
            await asyncio.sleep(history.rng.random())

    is_over = False
    await history.create("a", 4)
    work = [come_and_go("b"), come_and_go("c"), history.split("a")]
    tasks = [asyncio.create_task(one) for one in work]
    for _ in range(50):
        findings = await history.repair_once()
        assert not findings.changes + findings.problems + findings.holds
    is_over = True
    await asyncio.gather(*tasks)
    await history.check()


async def examine_once(env):
    survey = await service_evidence.survey_service(env)
    return survey, bool(survey.channels)


def nothing(*_):
    return asyncio.sleep(0)


MUTANTS = [
    (a_change_just_after_a_restore, (AccessRecords, "_is_laxer", lambda *_: False)),
    (a_removed_user, ("woodpecker.streaming.metadata.access.CHECK_S", 0)),
    (a_user_from_an_older_version, (notes, "keeps_notes", lambda _: True)),
    (access_that_was_taken_away, (ServiceNotes, "note_access", nothing)),
    (a_removal_during_an_outage, (ServiceNotes, "follow", nothing)),
    (users_that_are_added_before_the_repair, (ServiceNotes, "amend_access", nothing)),
    (protected_topics, (ServiceNotes, "note_protected", nothing)),
    (the_ids, (BrokerList, "_earlier_ids", nothing)),
    (
        a_default_that_was_raised,
        (service_survey, "safe_defaults", lambda *_: notes.TopicDefaults()),
    ),
    (a_topic_that_has_left_the_default, (service, "keeping_age", lambda topic, _: topic)),
    (an_upgrade_after_a_split, ("woodpecker.cli.cluster.upgrade._write_notes", nothing)),
    (a_retention_that_only_the_journals_have, (service, "_close_segments", nothing)),
    (fifty_repairs, (service, "examine_service", examine_once)),
]
OTHERS = [
    an_upgrade_after_a_trim,
    lost_users,
    a_first_user_needs_the_bucket,
    users_without_a_note,
    a_cleanup_policy_and_a_mirror,
    an_open_service_without_notes,
    a_damaged_note,
    a_default_without_notes,
]


@pytest.mark.parametrize("scenario", [*dict(MUTANTS), *OTHERS])
def test_a_repair_does_not_guess(scenario):
    live(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "mutation"), MUTANTS)
def test_a_mutant_is_caught(scenario, mutation, monkeypatch):
    monkeypatch.setattr(*mutation)
    with pytest.raises(AssertionError):
        live(scenario)


@pytest.mark.parametrize("forgotten", ["topic", "log"])
def test_a_backup_of_old_metadata_fails_until_the_repair(forgotten, tmp_path):
    async def scenario(history):
        await begin(history)
        before = snapshot_of(history.town)
        async with history.cluster.store() as store:
            if forgotten == "topic":
                await history.create("later")
            else:
                async with (await store.create_log("later")).open_writer() as writer:
                    await writer.append(b"entry")
        await history.lose(before)
        with pytest.raises(wp.Corrupt, match="woodpecker repair"):
            await history.cluster.back_up(tmp_path / "refused")
        await history.recover()
        await history.cluster.back_up(tmp_path / "good")

    live(scenario)
