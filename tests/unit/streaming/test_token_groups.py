"""Groups from tokens, and several issuers. tests/property compares all decisions with a model."""

import asyncio
import gc
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.kafka.acl_kit import acl
from tests.unit.streaming.oauth_kit import PEOPLE, PODS, RULES, Issuer, refusal

from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.streaming.auth.issuer_settings import configured
from woodpecker.streaming.auth.requests import own_name
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, Who
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.access.tokens import VerifiedToken
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

READ = [users.make_grant("read", "orders.*")]
STAFF = users.granted(users.granted(RULES, "Group:staff", READ), "Group:@pods/shop", READ)


@asynccontextmanager
async def two_issuers(rules=STAFF, settings=PEOPLE):
    runtime = VirtualRuntime()
    people, pods = Issuer(runtime, settings), Issuer(runtime, PODS)
    async with people.authorizer(rules, others=[pods]) as authorizer:
        yield authorizer, people, pods


@on_virtual_time
async def test_a_member_of_a_group_needs_no_user_and_the_audit_trail_names_them():
    async with two_issuers() as (authorizer, people, pods):
        events = []
        authorizer.on_event = events.append
        eve = await authorizer.oauth(people.token(sub="eve@example.com", groups=["staff", "other"]))
        await authorizer.oauth(pods.token(sub="system:billing", groups="shop"))
        assert [one.who for one in events] == ["user eve@example.com", "user @pods/system:billing"]
        assert authorizer.refusal(Action.READ, "orders.new", eve) is None
        assert (
            "grant Group:NAME write" in authorizer.refusal(Action.WRITE, "orders.new", eve).message
        )
        outsider = people.token(sub="eve", groups=["other"])
        assert "grant Group:other" in await refusal(authorizer, outsider)


@on_virtual_time
async def test_rules_for_groups_reach_open_sessions():
    async with two_issuers() as (authorizer, people, _):
        eve = await authorizer.oauth(people.token(sub="eve", groups=["staff", "interns"]))
        assert authorizer.refusal(Action.READ, "orders.new", eve) is None
        authorizer.follow(users.with_acls(STAFF, [acl("%interns", "deny read topic orders.new")]))
        assert "deny Group:interns" in authorizer.refusal(Action.READ, "orders.new", eve).message
        assert authorizer.is_current(eve)
        authorizer.follow(users.revoked(STAFF, "Group:staff", READ))
        assert not authorizer.is_current(eve)


@on_virtual_time
async def test_the_first_rule_for_a_group_closes_the_service_for_good():
    of_group = [acl("%staff", "allow read topic orders")]
    rules = users.with_acls(Rules(), of_group)
    async with two_issuers(rules) as (authorizer, people, _):
        eve = await authorizer.oauth(token := people.token(sub="eve", groups=["staff"]))
        for rules_now in (rules, users.without_acls(rules, of_group)):
            authorizer.follow(rules_now)
            assert authorizer.refusal(Action.WRITE, "orders", eve)
        authorizer.follow(Rules(acls=tuple(of_group)))
        assert await refusal(authorizer, token)


@on_virtual_time
async def test_groups_come_from_several_claims_and_from_nested_ones():
    settings = replace(PEOPLE, groups_claim="https://a.invalid/g, /kubernetes.io/a~1b/roles")
    claims = {"https://a.invalid/g": "a b", "kubernetes.io": {"a/b": {"roles": ["c", "x\ny", ""]}}}
    async with two_issuers(settings=settings) as (authorizer, people, _):
        assert (await authorizer.oauth(people.token(**claims))).who.groups == {"a b", "c"}


@pytest.mark.parametrize(
    ("settings", "claims", "user"),
    [
        pytest.param(
            {"user_claim": "preferred_username", "groups_claim": "/realm_access/roles"},
            {
                "aud": ["woodpecker", "account"],
                "preferred_username": "eve",
                "realm_access": {"roles": ["shop"]},
            },
            "eve",
            id="keycloak",
        ),
        pytest.param(
            {"user_claim": "preferred_username,oid", "groups_claim": "roles"},
            {"sub": "-Zq8", "oid": "4711", "azp": "0815", "roles": ["shop"]},
            "4711",
            id="entra",
        ),
        pytest.param(
            {},
            {"sub": "eve@example.com", "groups": ["Everyone", "shop"]},
            "eve@example.com",
            id="okta",
        ),
        pytest.param(
            {"audience_claim": "client_id", "groups_claim": "cognito:groups"},
            {"aud": None, "client_id": "woodpecker", "cognito:groups": ["shop"]},
            "ann",
            id="cognito",
        ),
        pytest.param(
            {"groups_claim": "/kubernetes.io/namespace"},
            {"sub": "system:serviceaccount:shop:a", "kubernetes.io": {"namespace": "shop"}},
            "system:serviceaccount:shop:a",
            id="kubernetes",
        ),
    ],
)
@on_virtual_time
async def test_the_manuals_settings_fit_the_tokens_of_common_issuers(settings, claims, user):
    issuer = Issuer(VirtualRuntime(), replace(PODS, **settings))
    async with issuer.authorizer(STAFF) as authorizer:
        caller = await authorizer.oauth(issuer.token(**claims))
        assert caller.who.user == f"@pods/{user}"
        assert authorizer.refusal(Action.READ, "orders.new", caller) is None


@on_virtual_time
async def test_a_token_that_may_hide_a_group_is_refused_because_of_denials():
    async with two_issuers() as (authorizer, people, _):
        for claims in (
            {"groups": {"staff": True}},
            {"groups": ["staff", 7]},
            {"groups": [["staff"]]},
            {"_claim_names": {"groups": "src1"}},
            {"hasgroups": True},
        ):
            assert "claim groups" in await refusal(authorizer, people.token(**claims))


@on_virtual_time
async def test_an_issuer_cannot_sign_for_another_or_keep_its_sessions_alive():
    async with two_issuers() as (authorizer, people, pods):
        assert "no key that" in await refusal(authorizer, pods.token(iss=PEOPLE.name))
        pods.keys = list(people.keys)
        ann = await authorizer.oauth(people.token())
        pod = await authorizer.oauth(pods.token(groups=["shop"]))
        people.keys.clear()
        people.rotate()
        await authorizer.oauth(people.token())
        assert (authorizer.is_current(ann), authorizer.is_current(pod)) == (False, True)


@on_virtual_time
async def test_one_issuer_works_while_the_other_is_unreachable():
    async with two_issuers() as (authorizer, people, pods):
        pods.is_down = True
        await refusal(authorizer, pods.token(groups=["shop"]), ErrorCode.UNAVAILABLE)
        assert await authorizer.oauth(people.token())


@on_virtual_time
async def test_no_two_callers_share_the_name_of_a_producer():
    rules = users.with_user(users.with_user(STAFF, "b:c"), "@pods/a:b")
    async with two_issuers(rules) as (authorizer, people, pods):
        for name in ("ann:x", "a:b", "b"):
            assert "colon" in await refusal(authorizer, people.token(sub=name, groups=["staff"]))
        tokens = [pods.token(sub=name, groups=["shop"]) for name in ("a", "a:b", "a%3Ab")]
        tokens += [people.token(sub=name, groups=["staff"]) for name in ("a", "b:c")]
        callers = [await authorizer.oauth(token) for token in tokens]
        names = [own_name(caller, name) for caller in callers for name in ("c", "b:c", "c:c")]
        assert len(set(names)) == len(names)


@pytest.mark.parametrize(
    "change",
    [
        lambda rules: users.granted(rules, "Group:staff", READ),
        lambda rules: users.with_acls(rules, [acl("%staff", "deny all topic *")]),
        lambda rules: users.with_acls(rules, [acl("@pods/a", "allow all topic *")]),
        lambda rules: users.with_user(rules, "@pods/a"),
    ],
)
@on_virtual_time
async def test_a_group_or_a_named_issuers_user_is_stored_in_a_format_of_its_own(change):
    runtime = VirtualRuntime()
    records = StreamRecords(MemoryMetadata(runtime), runtime)
    await records.change(codec.FEATURES, lambda _: Features(level=11))
    await AccessRecords(records, runtime).change(change)
    assert json.loads((await records.store.get(codec.ACCESS.path)).value)["format"] == 4


@on_virtual_time
async def test_nothing_is_kept_of_the_people_who_have_left():
    def remembered():
        caches = (*vars(authorizer).values(), *vars(authorizer.verifier).values())
        objects = sum(type(one) in (Who, VerifiedToken) for one in gc.get_objects())
        return objects + sum(len(one) for one in caches if isinstance(one, dict))

    async def visit(name):
        person = await authorizer.oauth(people.token(sub=name, groups=["staff"]))
        assert authorizer.refusal(Action.READ, "orders.new", person) is None

    async with two_issuers() as (authorizer, people, _):
        await visit("first")
        gc.collect()
        before = remembered()
        for number in range(100):
            await visit(f"person-{number}")
        assert remembered() > before + 100
        await asyncio.sleep(3601)
        await visit("last")
        assert remembered() <= before


@pytest.mark.parametrize(
    ("setting", "text"),
    [
        ("realm_access.roles", "write /realm_access/roles"),
        ("realm_access/roles", "write /realm_access/roles"),
        ("teams,$.realm_access.roles", "write /realm_access/roles"),
        ("kubernetes.io.namespace", "write /kubernetes.io/namespace"),
        ("grups", "lacks the claim grups"),
    ],
)
@on_virtual_time
async def test_a_missing_claim_is_named_in_the_refusal_and_once_in_the_log(setting, text, caplog):
    claims = {"realm_access": {"roles": ["staff"]}, "kubernetes.io": {"namespace": "staff"}}
    claims["teams"] = ["other"]
    async with two_issuers(settings=replace(PEOPLE, groups_claim=setting)) as (found, people, _):
        await found.oauth(people.token(**claims))
        assert text in caplog.text
        assert text in await refusal(found, people.token(sub="eve", **claims))
        assert caplog.text.count(text) == 1


@on_virtual_time
async def test_the_log_names_a_rule_that_matches_nobody_once(caplog):
    async with two_issuers() as (authorizer, _, _):
        for topic in "ab":
            authorizer.follow(users.with_acls(STAFF, [acl("%@pod/x", f"deny read topic {topic}")]))
    (message,) = [one for one in caplog.messages if "nobody" in one]
    assert "Group:@pod/x" in message


@pytest.mark.parametrize("audiences", [("east", "west"), ("both", "both")])
@on_virtual_time
async def test_issuers_with_the_same_iss_are_told_apart(audiences):
    tables = {
        label: {"issuer": PODS.name, "audience": audience, "jwks_url": f"https://{label}.invalid"}
        for label, audience in zip(("east", "west"), audiences, strict=True)
    }
    runtime, settings = VirtualRuntime(), configured({"oauth_issuers": json.dumps(tables)}.get)
    east, west = (Issuer(runtime, one) for one in settings)
    rules = users.with_user(users.with_user(RULES, "@east/ann"), "@west/ann")
    async with east.authorizer(rules, others=[west]) as authorizer:
        for issuer in east, west:
            for audience in issuer.settings.audiences, audiences:
                found = await authorizer.oauth(issuer.token(aud=audience))
                assert found.who.user == f"@{issuer.settings.label}/ann"
                assert authorizer.is_current(found)
        # A pod chooses its own audience, so only the key proves its cluster.
        assert await refusal(authorizer, east.token(aud="west"))
        assert audiences[1] in await refusal(authorizer, west.token(aud="other"))
        east.is_down = True
        west.rotate()
        assert (await authorizer.oauth(west.token(aud=audiences))).who.user == "@west/ann"
        east.is_down, east.keys = False, west.keys
        await runtime.sleep_ms(60_000)
        assert "several issuers" in await refusal(authorizer, west.token(aud=audiences))
