"""Which ACLs a mirror copies, and what it finds before a promotion."""

import itertools
import random
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from msgspec import structs
from tests.unit.kafka.acl_kit import acl, acls, creating, logs_in
from tests.unit.kafka.service_kit import batch
from tests.unit.streaming.oauth_kit import PEOPLE, PODS
from tests.unit.tools.mirror.kit import Connection, a_pair

from woodpecker.kafka.admin.routing import Router
from woodpecker.kafka.api.acls import acl_of, creation_of
from woodpecker.streaming.auth.verifier import TokenVerifier
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.acls import AclSet, Operation, Resource
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.acls import AclCopier, acl_findings
from woodpecker.tools.mirror.core.acls import check_acls, choose_acls, read_acls
from woodpecker.tools.mirror.source import Source


def source_with(*given):
    return read_acls([creation_of(one) if hasattr(one, "user") else one for one in given], acl_of)


def for_principal(principal, text):
    return replace(creation_of(acl("x", text)), principal=principal)


def keys(source, here, topics=("orders",), promoted=(), known=("ann", "bob"), **more):
    chosen = choose_acls(source, here, topics, promoted)
    return [one.key for one in check_acls(source, here, chosen, topics, users=known, **more)]


def test_a_grant_comes_with_the_denials_of_topics_that_are_not_mirrored():
    grant, denial, *others = acls(
        "ann",
        "allow read topic or*; deny read topic organs; allow read topic pay; allow all cluster",
    )
    source = source_with(grant, denial, *others, for_principal("Role:a", "allow read topic orders"))
    chosen = choose_acls(source, [], ["orders"])
    assert (chosen.grants, chosen.denials, len(chosen.remarks)) == ([grant], [denial], 2)


@pytest.mark.parametrize(
    ("changed", "remedy"),
    [
        ({}, "run `woodpecker acl add ann read group g --deny`"),
        ({"name": "g*"}, "`kafka-acls`"),
        ({"name": "a*b"}, "`kafka-acls`"),
        ({"operation": Operation.WRITE}, "`kafka-acls`"),
    ],
)
def test_a_remedy_names_acl_add_only_if_that_accepts_the_acl(changed, remedy):
    grant, denial = acls("ann", "allow read topic orders; deny read group g")
    source = source_with(structs.replace(denial, **changed))
    (left_out,) = choose_acls(source, [grant], [], promoted=["orders"]).left_out
    assert remedy in left_out.remedy


def test_a_denial_that_cannot_be_enforced_holds_back_only_what_it_may_limit():
    free = acls("ann", "allow write topic orders; allow read group g")
    source = source_with(
        *free,
        acl("ann", "allow read topic or*"),
        for_principal("Role:interns", "deny read topic orders"),
        for_principal("User:ANONYMOUS", "deny all topic *"),
        for_principal("User:zoë", "deny all topic *"),
    )
    chosen = choose_acls(source, [], ["orders", "organs"])
    assert set(chosen.grants) == {*free, acl("ann", "allow read topic organs")}
    assert keys(source, chosen.grants) == ["missing-acl:*", "missing-acl:ann"]


def test_the_acls_of_groups_are_copied_and_each_group_must_be_confirmed():
    given = [acl("%staff", "allow read topic or*"), acl("ann", "deny read topic orders")]
    source = source_with(for_principal("Group:staff", "allow read topic or*"), given[1])
    chosen = choose_acls(source, [], ["orders"])
    assert [*chosen.grants, *chosen.denials] == given
    assert keys(source, given) == ["no-user:Group:staff"]
    assert "missing-acl:ann" in keys(source, given[:1])


def test_a_password_is_no_way_around_the_denial_of_a_group():
    denial = acl("%interns", "deny read topic orders")
    of_group, of_user = (acl(who, "allow read topic or*") for who in ("%staff", "ann"))
    source = source_with(denial, of_group, of_user)
    first = choose_acls(source, [], ["orders", "organs"])
    assert first.denials == [denial]
    assert set(first.grants) == {of_group, acl("ann", "allow read topic organs")}
    here = [*first.denials, *first.grants]
    assert not choose_acls(source, here, ["orders", "organs"]).grants
    assert "missing-acl:ann" in keys(source, here)
    assert "missing-acl:ann" not in keys(source, [*here, acl("ann", "allow read topic orders")])


def test_the_source_cannot_stop_the_groups_of_a_promoted_topics_users():
    here = [acl("ann", "allow read topic orders")]
    denials = [acl(user, "deny read group *") for user in ("*", "ann", "bob")]
    assert choose_acls(source_with(*denials), here, ["pay"], ["orders"]).denials == denials[2:]
    assert choose_acls(source_with(*denials), here, ["pay", "orders"]).denials == denials


def random_acl(rng):
    effect, operation = (
        rng.choice(["allow", "allow", "deny"]),
        rng.choice(["read", "write", "describe", "all"]),
    )
    name = rng.choice(["*", "a*", "ab*", "b*", "a", "ab", "abc", "b"])
    return acl(rng.choice(["ann", "bob", "*"]), f"{effect} {operation} topic {name}")


def decisions(given, topics):
    operations = Operation.READ, Operation.WRITE, Operation.DESCRIBE
    return {
        (user, operation, topic)
        for user, operation, topic in itertools.product(("ann", "bob"), operations, topics)
        if AclSet(given, user, "").allows(Resource.TOPIC, operation, topic)
    }


@pytest.mark.deep
def test_a_copy_matches_the_source_and_leaves_promoted_topics_as_they_are():
    for seed in range(200):
        rng, names = random.Random(seed), ["a", "ab", "abc", "b", "bb"]
        rng.shuffle(names)
        promoted, mirrored, others = names[:1], names[1:3], names[3:]
        there = [random_acl(rng) for _ in range(rng.randrange(4))]
        first = choose_acls(source_with(*there), [], promoted)
        before = [*first.denials, *first.grants]
        there += [random_acl(rng) for _ in range(rng.randrange(6))]
        second = choose_acls(source_with(*there), before, mirrored, promoted)
        after = [*before, *second.denials, *second.grants]
        assert decisions(after, promoted) == decisions(before, promoted), seed
        assert decisions(after, mirrored) == decisions(there, mirrored), seed
        assert decisions(after, others) - decisions(before, others) <= decisions(there, others), (
            seed
        )
        third = choose_acls(source_with(*there), after, mirrored, promoted)
        assert (third.denials, third.grants) == ([], []), seed
        assert all(
            one.startswith(("unusable", "frozen"))
            for one in keys(source_with(*there), after, mirrored, promoted)
        ), seed


READER = acls("ann", "allow read topic orders; allow read group g")
WRITER = acls("cy", "allow write topic or*")
MIRROR = acls("mirror", "allow read topic *; allow describe group *")
FREEZE = acls("*", "deny write topic orders")


@pytest.mark.parametrize(
    ("there", "here", "expected"),
    [
        (READER + MIRROR, READER + MIRROR, []),
        (READER + acls("cy", "allow read topic pay; allow read group h"), READER, []),
        (READER, READER[:1], ["missing-acl:ann"]),
        (READER + acls("ann", "deny all group *"), READER, ["missing-acl:ann"]),
        (READER, READER + WRITER, ["no-user:cy"]),
        (acls("mirror", "allow all topic *"),) * 2 + (["no-user:mirror"],),
        (READER, READER + acls("*", "deny read group g*"), ["denied-here:*"]),
        (READER, READER + acls("ann", "deny write topic *"), []),
        (READER + FREEZE, READER + FREEZE, ["frozen:orders"]),
        ([], [], ["unusable:orders"]),
    ],
)
def test_a_finding_names_the_user_who_would_fare_differently(there, here, expected):
    assert keys(source_with(*there), here, mirror_user="mirror") == expected


def as_administrator(service, pair):
    async def connect(*_):
        wire = service.connect()
        assert await logs_in(wire, "_cluster", service.context.authorizer.rules.secrets[0])
        return Connection(wire, pair)

    return Router([("localhost", 9092)], connect)


@asynccontextmanager
async def with_users():
    """Yield a pair whose topic t is promoted and whose topic u is mirrored, and its AclCopier."""
    async with a_pair() as pair:
        await pair.there.create("u")
        await pair.copy()
        await pair.mirrors.promote((await pair.mirrors.topics())[0], None)
        for service in (pair.source, pair.target):
            await service.context.access.set_password("ann", "secret")
        link = replace(pair.link, source=Source("source", as_administrator(pair.source, pair)))
        yield pair, AclCopier(link, as_administrator(pair.target, pair), pair.warnings.append)


@on_virtual_time
async def test_freezing_the_source_does_not_stop_the_producer_of_a_promoted_topic():
    async with with_users() as (pair, copier):
        own = acls("ann", "allow write topic t")
        await pair.target.context.access.change(lambda rules: users.with_acls(rules, own))
        new = [
            *acls("*", "deny write topic t; deny write topic *"),
            acl("ann", "allow read topic u"),
        ]
        await copier.link.source.router.ask_any(creating(new))
        assert "missing-acl:ann" in [one.key for one in await acl_findings(copier, ["u"])]
        planned = await acl_findings(copier, ["u"], before_copy=True)
        for _ in range(2):
            await copier.copy(["t", "u"])
        assert [one for one in pair.warnings if one.startswith("copied")] == [
            "copied ACL: deny * to write topic 'u'",
            "copied ACL: allow ann to read topic 'u'",
        ]
        assert await acl_findings(copier, ["u"]) == planned
        assert [one.key for one in planned] == ["frozen:u"]
        producer = pair.target.connect()
        assert await logs_in(producer, "ann", "secret")
        assert not (await producer.produce("t", batch(b"live"))).error_code


@on_virtual_time
async def test_a_denial_that_cannot_be_stored_stops_only_the_grants_that_it_limits(monkeypatch):
    async with with_users() as (pair, copier):
        denials = acls("ann", "deny read topic u; deny read group g")
        grants = acls("ann", "allow read topic u; allow write topic u")
        await copier.link.source.router.ask_any(creating(denials + grants))
        monkeypatch.setattr(users, "MOST_ACLS", 1)
        await copier.copy(["u"])
        assert pair.target.context.authorizer.rules.acls == (grants[1],)
        assert sum("not copied yet" in one for one in pair.warnings) == 2


@on_virtual_time
async def test_a_denial_that_covers_a_promoted_topic_reaches_a_mirror_that_has_stopped():
    async with with_users() as (pair, copier):
        grant = acl("ann", "allow read topic *")
        await pair.target.context.access.change(lambda rules: users.with_acls(rules, [grant]))
        new = acls("ann", "deny read topic *; allow write topic *")
        await copier.link.source.router.ask_any(creating([grant, *new]))
        # A copier names only the topics that it is copying.
        await copier.copy([])
        assert set(pair.target.context.authorizer.rules.acls) == {
            grant,
            acl("ann", "deny read topic u"),
        }


@pytest.mark.parametrize("issuer", [PEOPLE, PODS])
@on_virtual_time
async def test_the_acls_of_groups_arrive_once_the_service_takes_groups_from_tokens(issuer, caplog):
    given = acls("%Köln/staff", "allow all topic u; deny read topic u")
    async with with_users() as (pair, copier):
        await pair.source.context.access.change(lambda rules: users.with_acls(rules, given))
        assert await copier.copy(["u"]) == {}
        assert "--oauth-groups-claim" in pair.warnings[-1]
        assert not (await pair.target.context.access.load()).acls
        caplog.clear()
        pair.target.context.authorizer.verifier = TokenVerifier([issuer], pair.link.runtime)
        assert await copier.copy(["u"]) == {}
        assert set((await pair.target.context.access.load()).acls) == set(given)
        assert ("rules for Group:Köln/staff match nobody" in caplog.text) == (issuer is PODS)
