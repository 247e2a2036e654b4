"""What a copier does about one topic, group or ACL that fails, and that the others continue."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.integration.access.access_kit import commit, offsets
from tests.unit.kafka.acl_kit import acl, creating, logs_in
from tests.unit.kafka.service_kit import batch
from tests.unit.tools.mirror.kit import ALL, a_pair
from tests.unit.tools.mirror.test_acls import with_users
from tests.unit.tools.mirror.test_trouble import (  # noqa: F401  fixtures
    COMPACTED,
    begin,
    compacting,
    faults,
    fetched,
    few_idle_turns,
    stored_reason,
    write,
)

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.cli.channel.mirror_run import MirrorRun
from woodpecker.errors import Conflict, InvalidRequest, NotFound, Unavailable
from woodpecker.kafka.wire.acls_api import CreateAclsRequest, DescribeAclsRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import OffsetFetchRequest
from woodpecker.kafka.wire.records_api import ListOffsetsRequest
from woodpecker.kafka.wire.topics_api import DescribeConfigsRequest
from woodpecker.streaming.codec.kafka_records import HEAD
from woodpecker.streaming.coordinator import changing
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.mirror.source import FORMER_SERVERS, FORMER_TOPIC_ID, source_of
from woodpecker.streaming.requests import ChangeChannel
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.client_config import ClientConfig
from woodpecker.tools.mirror.copier import Copier
from woodpecker.tools.mirror.plan import plan_topics

pytestmark = pytest.mark.deep

# ruff: noqa: F811  the imported fixtures are arguments


@pytest.fixture
def prepare(monkeypatch, tmp_path):
    """Does what ``mirror run`` does before it starts its copier."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    command = MirrorRun(
        session=None,
        servers="source:9092",
        config=ClientConfig(),
        file=None,
        selection=ALL,
        with_acls=False,
        kafka=None,
        once=True,
        allow_gaps=False,
    )
    return lambda pair: command._prepare(pair.link, None)


# --- the denials of a new topic ---


@asynccontextmanager
async def with_a_new_topic():
    """``ann`` may read every topic here, but none in the source, where ``v`` is new and ``u`` grew."""
    async with with_users() as (pair, acls):
        grant, router = acl("ann", "allow read topic *"), acls.link.source.router
        await pair.target.context.access.change(lambda rules: users.with_acls(rules, [grant]))
        await router.ask_any(creating([grant, acl("ann", "deny read topic *")]))
        pair.there = pair.source.connect()
        assert await logs_in(
            pair.there, "_cluster", pair.source.context.authorizer.rules.secrets[0]
        )
        await pair.there.produce("u", batch(b"0"))
        await Copier(acls.link, ALL, pair.warnings.append).run(once=True)
        await acls.copy(["u"])
        await pair.there.create("v")
        for name in ("u", "v"):
            await pair.there.produce(name, batch(b"1"))
        yield pair, Copier(acls.link, ALL, pair.warnings.append, copy_acls=acls.copy)


async def ends(pair):
    topics = await pair.mirrors.topics()
    states = await pair.mirrors.describe(topics)
    return {one.name: state.end for one, state in zip(topics, states, strict=True)}


@on_virtual_time
async def test_only_a_new_topic_waits_for_its_denials():
    async def wait(request):
        if isinstance(request, CreateAclsRequest):
            await answers.wait()

    async with with_a_new_topic() as (pair, copier):
        pair.before_request, answers = wait, asyncio.Event()
        task = asyncio.ensure_future(copier.run(once=True))
        try:
            await asyncio.sleep(2)
            assert await ends(pair) == {"t": 0, "u": 2, "v": 0}
            answers.set()
            await asyncio.wait_for(task, 30)
        finally:
            await cancel_and_wait(task)
        assert acl("ann", "deny read topic v") in pair.target.context.authorizer.rules.acls
        assert (await ends(pair))["v"] == 1


@on_virtual_time
async def test_a_denial_that_cannot_be_stored_stops_its_new_topic(monkeypatch):
    async with with_a_new_topic() as (pair, copier):
        monkeypatch.setattr(users, "MOST_ACLS", 2)
        with pytest.raises(Conflict, match=r"1 of the topics stopped; v: .*deny ann to read"):
            await asyncio.wait_for(copier.run(once=True), 30)
        assert await ends(pair) == {"t": 0, "u": 2, "v": 0}


@on_virtual_time
async def test_a_source_that_hides_its_acls_stops_only_the_new_topic(faults):
    def refuse(request, response):
        if isinstance(request, DescribeAclsRequest):
            response.error_code = Error.CLUSTER_AUTHORIZATION_FAILED

    async with with_a_new_topic() as (pair, copier):
        faults.append(refuse)
        with pytest.raises(Conflict, match=r"1 of the topics stopped; v: .*does not list its ACLs"):
            await asyncio.wait_for(copier.run(once=True), 30)
        assert await ends(pair) == {"t": 0, "u": 2, "v": 0}


# --- the end of a run ---


def failing(group, *errors):
    """Makes the requests for a group's offsets raise these errors, one after another."""
    errors = iter(errors)

    def fail(request, _):
        is_meant = isinstance(request, OffsetFetchRequest) and request.group_id == group
        if is_meant and (error := next(errors, None)):
            raise error

    return fail


@pytest.mark.parametrize("has_stopped", [False, True])
@on_virtual_time
async def test_the_error_of_a_group_skips_nothing_and_hides_no_stop(faults, has_stopped):
    copied = []

    async def copy_acls(names):
        copied.append(names)
        return {}

    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"0"))
        await pair.copy()
        for group in "abc":
            await commit(pair.there, group, "t", 1)
        for side in (pair.there, pair.here) if has_stopped else ():
            await side.create("taken")
        faults.append(failing("a", *[InvalidRequest("a is refused")] * 99))
        faults.append(failing("b", Unavailable("b is loading"), Unavailable("b is loading")))
        faults.append(failing("c", *[KeyError("c")] * 99))
        with pytest.raises(Conflict if has_stopped else InvalidRequest) as caught:
            await pair.copy(copy_acls=copy_acls)
        assert (copied[-1:], await offsets(pair.here, "b")) == ([["t"]], {"t": 1})
        told = str([caught.value, *pair.warnings])
        assert "a is refused" in told and "group c: unexpected KeyError" in told


# --- an interrupted revert ---


@pytest.mark.parametrize(
    ("reverted", "is_old", "way_out"),
    [([0, 1], False, "revert"), ([1], False, "promote"), ([0], True, "revert")],
)
@on_virtual_time
async def test_an_interrupted_revert_is_not_taken_for_another_topic(
    monkeypatch, prepare, reverted, is_old, way_out
):
    revert_all = changing.revert_partitions

    async def revert_some(owners, parts, **options):
        await revert_all(owners, [parts[at] for at in reverted], **options)

    async with a_pair() as pair:
        await pair.there.create("u", partitions=2)
        selection = replace(ALL, patterns=["u"])
        await pair.copy(selection)
        (topic,) = await pair.mirrors.topics()
        await pair.mirrors.promote(topic, None)
        if is_old:
            former = (FORMER_SERVERS, FORMER_TOPIC_ID)
            await pair.mirrors.change(ChangeChannel(name="u", without=former))
            await pair.here.create("t")
        with monkeypatch.context() as patched:
            patched.setattr(changing, "revert_partitions", revert_some)
            patched.setattr(changing, "with_source", lambda old, _: old)
            await pair.mirrors.revert(topic, source_of(topic.attributes))
        (planned,) = await plan_topics(pair.link, selection)
        assert "delete" not in planned.problem
        await prepare(pair)
        with pytest.raises(Conflict, match=r"repeat `mirror revert`.*`mirror promote`") as caught:
            await pair.copy(selection)
        assert "delete" not in str(caught.value)
        if not is_old:
            assert "delete" not in (await plan_topics(pair.link, selection))[0].problem
        if way_out == "revert":
            await pair.mirrors.revert(topic, source_of(topic.attributes))
        else:
            await pair.mirrors.promote(topic, None)
        await pair.copy(selection)


# --- errors that nobody expects ---


def miscounted(request, response):
    """Makes the batch at offset 0 claim more records than it has offsets."""
    for one in fetched(request, response):
        if (data := b"".join(one.records))[:8] == bytes(8):
            one.records = [data[: HEAD.size - 1] + b"\x09" + data[HEAD.size :]]


@on_virtual_time
async def test_a_damaged_header_stops_only_the_topic_whose_keys_are_compared(faults):
    async with a_pair(COMPACTED) as pair:
        await write(pair, (b"a", b"0"))
        await pair.copy()
        await write(pair, (b"b", b"1"), (b"b", b"2"))
        await pair.there.create("u")
        faults += [compacting(1), miscounted]
        with pytest.raises(Conflict, match=r"1 of the topics stopped; t: .*damaged batch"):
            await pair.copy()


def without_offsets(request, response):
    if isinstance(request, ListOffsetsRequest):
        response.topics = [one for one in response.topics if one.name != "t"]


def without_settings(request, response):
    if isinstance(request, DescribeConfigsRequest):
        response.results = [one for one in response.results if one.resource_name != "t"]


def without_aborts(request, response):
    for one in fetched(request, response):
        one.aborted_transactions = [None]


@pytest.mark.parametrize("fault", [without_offsets, without_settings, without_aborts])
@on_virtual_time
async def test_an_unexpected_error_stops_only_its_topic(faults, prepare, fault):
    async with a_pair() as pair:
        await begin(pair)
        faults.append(fault)
        await prepare(pair)
        with pytest.raises(Conflict, match="1 of the topics stopped; t: unexpected"):
            await pair.copy()
        assert await pair.messages("u") == {0: b"0"}
        assert "unexpected" in await stored_reason(pair)


@on_virtual_time
async def test_a_topic_here_that_cannot_be_described_stops_only_itself(prepare):
    async def describe(partitions):
        if any(one.name in ("t", "own") for one in partitions):
            raise InvalidRequest("not permitted")
        return await describe_any(partitions)

    async with a_pair() as pair:
        await pair.there.create("u")
        for name in ("t", "own"):
            await pair.here.create(name)
        describe_any, pair.mirrors.describe = pair.mirrors.describe, describe
        await prepare(pair)
        with pytest.raises(Conflict, match="1 of the topics stopped; t: not permitted"):
            await pair.copy()


@on_virtual_time
async def test_a_source_without_a_selected_topic_still_ends_the_command(faults, prepare):
    async with a_pair() as pair:
        faults.append(lambda _, response: setattr(response, "topics", []))
        with pytest.raises(NotFound, match="no topic that matches"):
            await prepare(pair)
