"""The groups of a token on the Kafka port."""

import pytest
from tests.unit.kafka.acl_kit import acl, logs_in
from tests.unit.kafka.service_kit import batch, produce_request
from tests.unit.streaming.oauth_kit import PEOPLE, PODS, Issuer

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.admin.client import logins_of
from woodpecker.kafka.api.acls import ANY
from woodpecker.kafka.wire.acls_api import DescribeAclsRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.callers import caller_text
from woodpecker.streaming.core.access.grants import Rules, Who

RULES = users.with_acls(
    users.granted(Rules(secrets=("secret",)), "Group:staff", [users.make_grant("write", "t")]),
    [
        acl("%interns", "deny write topic t"),
        acl("%admins", "allow describe cluster"),
        acl("%@pods/staff", "allow describe topic u"),
    ],
)


@pytest.fixture
def people():
    return Issuer(settings=PEOPLE)


@pytest.fixture
def pods():
    return Issuer(settings=PODS)


@pytest.fixture
async def authorizer(people, pods):
    async with people.authorizer(Rules(), others=[pods]) as found:
        found.follow(RULES)
        yield found


@pytest.fixture(autouse=True)
async def two_topics(listening):
    for name in "tu":
        await listening.context.topics.create(name, 1, {})


async def topics(broker):
    return [one.name for one in (await broker.ask(MetadataRequest(topics=None))).topics]


async def test_a_new_login_changes_what_an_open_connection_may_do(broker, people):
    async def produced_as(*groups):
        await broker.log_in_with_token(people.token(sub="eve", groups=groups), {})
        answers = [await broker.ask(produce_request("t", batch(b"1"))) for _ in range(2)]
        return {one.responses[0].partition_responses[0].error_code for one in answers}

    assert await produced_as("staff") == {Error.NONE}
    assert await produced_as("staff", "interns") == {Error.TOPIC_AUTHORIZATION_FAILED}
    assert await produced_as("staff") == {Error.NONE}
    assert await produced_as("admins") == {Error.TOPIC_AUTHORIZATION_FAILED}


async def test_a_connection_does_not_pass_to_a_namesake_of_another_issuer(broker, people, pods):
    await broker.log_in_with_token(pods.token(groups=["staff"]), {})
    assert await topics(broker) == ["u"]
    with pytest.raises(InvalidRequest, match="belongs to user @pods/ann"):
        await broker.log_in_with_token(people.token(groups=["staff"]), {})


async def test_kafkas_tools_list_the_grants_and_acls_of_groups(broker, people):
    await broker.log_in_with_token(people.token(groups=["admins"]), {})
    every = dict.fromkeys(
        ("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), ANY
    )
    for asked, count in (("Group:staff", 1), ("Group:interns", 1), ("User:staff", 0)):
        answer = await broker.ask(DescribeAclsRequest(**every, principal_filter=asked))
        assert [one.principal for each in answer.resources for one in each.acls] == [asked] * count


async def test_the_console_asks_with_all_groups_of_its_visitor(broker):
    groups = frozenset({"staff", *(f"{number:036}" for number in range(300))})
    acting_as = caller_text(Who(user="eve", groups=groups))
    (login,) = logins_of("", [b"secret"], acting_as=acting_as)
    await broker.log_in(login, "nonce")
    assert await topics(broker) == ["t"]


@pytest.mark.parametrize(
    ("acting_as", "secret"),
    [
        (caller_text(Who(user="eve", groups=frozenset({"staff"}))), "wrong"),
        (caller_text(Who(user="eve", groups=frozenset({"interns"}))), "secret"),
        ("%é", "secret"),
        ("%", "secret"),
    ],
)
async def test_nobody_else_can_claim_groups(broker, acting_as, secret):
    assert not await logs_in(broker, f"_cluster:{acting_as}", secret)
