"""Changing ACLs and passwords through Kafka's protocol. tests/kafka has the table of decisions."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest
from tests.unit.kafka.acl_kit import SHA_256, SHA_512, acl, acls, creating, logs_in, upsertion
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on

from woodpecker.base.security import passes
from woodpecker.kafka.api.acls import ANY, creation_of
from woodpecker.kafka.api.configs import SET, TOPIC
from woodpecker.kafka.connection.connection import LINGER_S
from woodpecker.kafka.wire import topics_api as api
from woodpecker.kafka.wire.acls_api import AclFilter, CreateAclsRequest, DeleteAclsRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.passwords_api import (
    AlterPasswordsRequest,
    DescribePasswordsRequest,
    PasswordDeletion,
)
from woodpecker.streaming.core.access.users import make_grant
from woodpecker.streaming.core.channels.expiry import EXPIRE_AFTER
from woodpecker.streaming.core.refusals import Refused
from woodpecker.testing.virtual import on_virtual_time

EVERY = AclFilter(
    resource_type_filter=ANY, pattern_type_filter=ANY, operation=ANY, permission_type=ANY
)


async def connect(service, *login):
    client = service.connect()
    assert await logs_in(client, *login)
    return client


@asynccontextmanager
async def secured():
    """Yield a service, an administrator's connection, and the key of ann, who may write to t."""
    async with a_store() as store, service_on(store) as service:
        grants = [make_grant("write", "t")]
        key = await service.context.access.add_key("ann", grants=grants, with_key=True)
        admin = await connect(service, "_cluster", service.context.authorizer.rules.secrets[0])
        yield service, admin, key.removeprefix("ann:")


async def errors(client, request):
    return [one.error_code for one in (await client.ask(request)).results]


def setting(*upsertions):
    return AlterPasswordsRequest(upsertions=upsertions)


@on_virtual_time
async def test_a_deny_overrides_a_grant_on_an_open_connection_until_it_is_deleted():
    async with secured() as (service, admin, key):
        await admin.create("t")
        ann, events = await connect(service, "ann", key), []
        service.context.authorizer.on_event = events.append
        assert (await ann.produce("t", batch(b"1"))).error_code == Error.NONE
        await admin.ask(creating(acls("*", "deny write topic t")))
        refused = await ann.produce("t", batch(b"2"))
        assert refused.error_code == Error.TOPIC_AUTHORIZATION_FAILED
        assert "deny * to write topic 't'" in refused.error_message
        (result,) = (await admin.ask(DeleteAclsRequest(filters=[EVERY]))).filter_results
        deny, grant = result.matching_acls
        assert (deny.principal, deny.error_code) == ("User:*", Error.NONE)
        assert "woodpecker user revoke" in grant.error_message
        await ann.produce("t", batch(b"3"))
        assert await service.values("t") == [b"1", b"3"]
        assert [event.what for event in events] == ["add ACL", "write", "remove ACL"]


@on_virtual_time
async def test_what_is_not_enforced_is_refused_by_name_and_a_refused_deny_stops_the_allows():
    allow, deny = map(creation_of, acls("bob", "allow read topic *; deny read topic t"))
    unsupported = {
        "DelegationToken": {"resource_type": 6},
        "TwoPhaseCommit": {"operation": 15},
        "--oauth-groups-claim": {"principal": "Group:staff"},
        "Role:staff": {"principal": "Role:staff"},
        "single *": {"principal": "Group:*"},
        "ANONYMOUS": {"principal": "User:ANONYMOUS"},
        "%staff": {"principal": "User:%staff"},
        "192.0.2.0/24": {"host": "192.0.2.0/24"},
        "t:1": {"resource_name": "t:1"},
        "LITERAL or PREFIXED": {"resource_pattern_type": ANY},
    }
    async with secured() as (service, admin, _):
        for name, fields in unsupported.items():
            answer = await admin.ask(CreateAclsRequest(creations=[allow, replace(deny, **fields)]))
            assert [name in one.error_message for one in answer.results] == [True, True]
        assert service.context.authorizer.rules.acls == ()
        request = CreateAclsRequest(creations=[allow, replace(allow, operation=15)])
        assert await errors(admin, request) == [Error.NONE, Error.INVALID_REQUEST]


@on_virtual_time
async def test_an_anonymous_client_cannot_close_an_open_service():
    async with a_service() as service:
        for request in (creating([acl("*", "deny all topic *")]), setting(upsertion("a", "b"))):
            assert await errors(service.connect(), request) == [Error.SECURITY_DISABLED]
        assert service.context.authorizer.is_open


@on_virtual_time
async def test_each_mechanism_has_its_own_password():
    async with secured() as (service, admin, _):
        await admin.ask(setting(upsertion("bob", "one"), upsertion("bob", "t:wö", SHA_512, 5000)))
        (bob,) = (await admin.ask(DescribePasswordsRequest())).results
        assert [one.iterations for one in bob.credential_infos] == [4096, 5000]
        first = await connect(service, "bob", "one")
        second = await connect(service, "bob", "t:wö", SHA_512)
        assert not await logs_in(service.connect(), "bob", "one", SHA_512)
        assert service.context.authorizer.basic("bob:t:wö").who.user == "bob"
        with pytest.raises(Refused, match="no user 'bobby' with"):
            service.context.authorizer.basic("bobby:t:wö")
        deleting = AlterPasswordsRequest(
            deletions=[PasswordDeletion(name="bob", mechanism=SHA_256)]
        )
        assert await errors(admin, deleting) == [Error.NONE]
        await asyncio.sleep(LINGER_S + 0.1)
        assert (first.is_closed, second.is_closed) == (True, False)
        assert await errors(admin, deleting) == [Error.RESOURCE_NOT_FOUND]


@on_virtual_time
async def test_a_bad_password_fails_only_its_own_user():
    good = upsertion("good", "secret")
    bad = [{"iterations": 4095}, {"iterations": 16385}, {"salt": b""}, {"mechanism": SHA_512}]
    given = [replace(good, name=f"u{at}", **fields) for at, fields in enumerate(bad)]
    given += [replace(good, name=name) for name in ("_cluster", "twice", "twice")]
    async with secured() as (service, admin, _):
        assert await errors(admin, setting(*given, replace(good, name="m", mechanism=0), good)) == [
            *[Error.UNACCEPTABLE_CREDENTIAL] * 5,
            Error.DUPLICATE_RESOURCE,
            Error.UNSUPPORTED_SASL_MECHANISM,
            Error.NONE,
        ]
        assert list(service.context.authorizer.rules.users) == ["ann", "good"]


@on_virtual_time
async def test_a_user_who_changes_their_own_password_gets_the_answer_before_the_disconnect():
    async with secured() as (service, admin, key):
        await service.context.access.set_password("ann", "old")
        await admin.ask(creating([acl("ann", "allow alter cluster")]))
        assert await logs_in(service.connect(), "ann", key)
        ann = await connect(service, "ann", "old")
        assert await errors(ann, setting(upsertion("ann", "new"))) == [Error.NONE]
        await asyncio.sleep(LINGER_S + 0.1)
        assert ann.is_closed
        assert await logs_in(service.connect(), "ann", "new")


@pytest.mark.parametrize("name", ["team/orders", "_svc", "CN=lee, O=a%2Fb"])
@on_virtual_time
async def test_a_user_keeps_their_name_from_kafka(name):
    async with secured() as (service, admin, _):
        await admin.create("t")
        assert await errors(admin, setting(upsertion(name, "secret", SHA_512))) == [Error.NONE]
        assert await errors(admin, creating([acl(name, "allow write topic t")])) == [Error.NONE]
        client = await connect(service, name, "secret", SHA_512)
        assert (await client.produce("t", batch(b"one"))).error_code == Error.NONE
        key = passes.user_pass(await service.context.access.add_key(name, with_key=True))
        shown = passes.read(passes.header([key], "/path", 1), "/path")
        assert shown.user == name
        assert shown.fits([passes.stored_pass(key)])


@pytest.mark.parametrize("is_incremental", [False, True])
@on_virtual_time
async def test_an_expiry_needs_the_permission_to_delete(is_incremental):
    async with secured() as (service, admin, key):
        await admin.create("t")
        await admin.ask(creating(acls("ann", "allow alter-configs topic t")))
        ann = await connect(service, "ann", key)

        async def expire(client, value, **options):
            kind, resource, one = (
                (
                    api.ChangeConfigsRequest,
                    api.ChangedResource,
                    partial(api.SettingChange, config_operation=SET),
                )
                if is_incremental
                else (api.AlterConfigsRequest, api.AlteredResource, api.TopicSetting)
            )
            configs = [one(name=EXPIRE_AFTER, value=value)]
            resources = [resource(resource_type=TOPIC, resource_name="t", configs=configs)]
            (answer,) = (await client.ask(kind(resources=resources, **options))).responses
            (topic,) = await service.context.topics.find(["t"])
            return answer.error_code, topic.settings.get(EXPIRE_AFTER)

        refused = Error.TOPIC_AUTHORIZATION_FAILED
        assert await expire(ann, "600") == (refused, None)
        assert await expire(ann, "600", validate_only=True) == (refused, None)
        assert await expire(admin, "600") == (Error.NONE, "600")
        assert await expire(ann, "60") == (refused, "600")
        assert await expire(ann, "600") == (Error.NONE, "600")
        assert await expire(ann, "0") == (Error.NONE, "0")
        await admin.ask(creating(acls("ann", "allow delete topic t")))
        assert await expire(ann, "60") == (Error.NONE, "60")
