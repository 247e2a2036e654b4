"""Compares every decision about signed tokens of two issuers with a short reference model.

The model keeps a principal as ``(kind, issuer, name)``, so it cannot confuse two of them. The tokens
also have names that imitate how the product spells the principals of another issuer or kind.
"""

import itertools
import random
from typing import NamedTuple

import pytest
from tests.seeds import seeds
from tests.unit.kafka.acl_kit import acl
from tests.unit.streaming.oauth_kit import PEOPLE, PODS, Issuer

from woodpecker.streaming.auth.authorizer import INSIDE, Principal
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.acls import user_field
from woodpecker.streaming.core.access.callers import caller_of, caller_text
from woodpecker.streaming.core.access.grants import Right, Rules
from woodpecker.streaming.core.access.permissions import NEEDS, Action
from woodpecker.streaming.core.refusals import Refused
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

NAMES = ("a", "ab", "b")
PATTERNS = ("*", "a*", *NAMES)
PLAIN = ("ann", "bob")  # of both users and groups
CRAFTED = ("@pods/ann", "%ann", "%@pods/ann", "Group:ann", "*")
EVERYBODY = ("user", "", "*")
PRINCIPALS = list(itertools.product(("user", "group"), ("people", "pods"), PLAIN))
IMPLIED = {"describe": ("read", "write", "delete", "alter"), "describe-configs": ("alter-configs",)}
CHANGES = (
    Action.RESET_GROUP,
    Action.RESET_SUBSCRIPTION,
    Action.ALTER_SUBSCRIPTION,
    Action.DELETE_SUBSCRIPTION,
)
ROUNDS, TOKENS = 6, 16
BY_NAME = object()  # instead of an owner, where only the name is known
ON_GROUPS = [action for action, need in NEEDS.items() if need.resource == "group"]


def fits(pattern, name):
    return name.startswith(pattern[:-1]) if pattern.endswith("*") else pattern == name


class Model(NamedTuple):
    stored: set  # of principals
    grants: list  # of (principal, right, pattern)
    acls: list  # of (principal, effect, operation, resource, pattern)
    is_old: bool  # whether its grants are from before there were owners

    def admits(self, user, groups):
        allowed = {one[0] for one in self.grants} | {a[0] for a in self.acls if a[1] == "allow"}
        is_possible = user[1] == "pods" or user[2] not in CRAFTED
        return user in self.stored or (is_possible and bool(groups & allowed))

    def allows(self, user, groups, action, name, owner=BY_NAME):
        """``owner`` is a principal, "" for an object without one, or None for a new one."""
        resource, operation, right = NEEDS[action]
        held = [one[1:] for one in self.grants if one[0] in {user, *groups}]

        def acl_says(effect, *operations, on=resource):
            return any(
                who in {user, *groups, EVERYBODY}
                and (said, kind) == (effect, on)
                and what in (*operations, "all")
                and (on == "cluster" or fits(pattern, name))
                for who, said, what, kind, pattern in self.acls
            )

        def has(*rights, on=name):
            return any(one in rights and fits(pattern, on) for one, pattern in held)

        if acl_says("deny", operation):
            return False
        if acl_says("allow", operation, *IMPLIED.get(operation, ())):
            return True
        if action is Action.CREATE and acl_says("allow", "create", on="cluster"):
            return has("manage") or not acl_says("deny", "create", on="cluster")
        if action is Action.CHANGE_ACCESS or (self.acls and not held):
            return False
        if resource == "group":
            return self.allows_name(held, action, name, owner, user)
        if action is Action.CONFIGURE_CLUSTER:
            return has("operate") and has("manage", on="*")
        if right is None:
            return resource == "cluster" or has("read", "write", "manage", "save")
        return has(right) or (right == "save" and has("manage"))

    def allows_name(self, held, action, name, owner, user):
        def names(grants, right, *, wildcard=False):
            return any(
                one == right and fits(p, name) and (wildcard or p != "*") for one, p in grants
            )

        everyones = [one[1:] for one in self.grants]
        if names(held, "use", wildcard=True) or (self.is_old and names(held, "read")):
            return True
        is_seen = ("read", "*") in held or not (self.is_old and names(everyones, "read"))
        if owner is BY_NAME:
            return is_seen and action not in CHANGES
        if owner:
            return owner == user
        is_free = is_seen and not names(everyones, "use")
        return is_free and (owner is None or action not in (*CHANGES, Action.DELETE_GROUP))


def spelled(principal):
    kind, issuer, name = principal
    return "Group:" * (kind == "group") + "@pods/" * (issuer == "pods") + name


def random_rules(rng):
    stored = {one for one in PRINCIPALS if one[0] == "user" and rng.random() < 0.4}
    model = Model(stored, [], [], is_old=rng.random() < 0.5)
    rules = Rules(reserving=None if model.is_old else {})
    for user in model.stored:
        rules = users.with_user(rules, spelled(user))
    holders = [one for one in PRINCIPALS if one[0] == "group" or one in model.stored]
    for _ in range(rng.randrange(6)):
        who, right = rng.choice(holders), rng.choice(list(Right))
        pattern = "*" if right == "operate" else rng.choice(PATTERNS)
        model.grants.append((who, right, pattern))
        rules = users.granted(rules, spelled(who), [users.make_grant(right, pattern)])
    for _ in range(rng.choice((0, 3, 12))):
        who, effect = rng.choice([*PRINCIPALS, EVERYBODY]), rng.choice(("allow", "deny"))
        resource, operation, _ = rng.choice(list(NEEDS.values()))
        operation = rng.choice((operation, "all"))
        pattern = "" if resource == "cluster" else rng.choice(PATTERNS)
        model.acls.append((who, effect, operation, resource, pattern))
        field = user_field("User:" * (who[0] == "user") + spelled(who))
        rules = users.with_acls(rules, [acl(field, f"{effect} {operation} {resource} {pattern}")])
    return model, rules


@pytest.mark.parametrize("seed", seeds(10, fast=3, slow=20))
@on_virtual_time
async def test_every_decision_is_that_of_the_model(seed):
    rng, runtime = random.Random(seed), VirtualRuntime()
    issuers = {"people": Issuer(runtime, PEOPLE), "pods": Issuer(runtime, PODS)}
    callers = []
    for _ in range(TOKENS):
        issuer, name = rng.choice(list(issuers)), rng.choice(PLAIN * 5 + CRAFTED)
        groups = rng.sample(PLAIN * 3 + CRAFTED, rng.randrange(4))
        token = issuers[issuer].token(sub=name, groups=groups)
        callers.append((token, ("user", issuer, name), {("group", issuer, one) for one in groups}))

    # One authorizer sees all rules and callers, so that a stale or shared cache would show.
    async with issuers["people"].authorizer(others=[issuers["pods"]]) as authorizer:
        sessions = {}
        for _ in range(ROUNDS):
            model, rules = random_rules(rng)
            authorizer.follow(rules)
            for token, user, groups in callers:
                is_admitted = model.admits(user, groups)
                if token in sessions:
                    assert authorizer.is_current(sessions[token]) is is_admitted
                if not is_admitted:
                    with pytest.raises(Refused):
                        await authorizer.oauth(token)
                    continue
                principal = sessions[token] = await authorizer.oauth(token)
                forwarded = INSIDE.acting_for(Principal(who=caller_of(caller_text(principal.who))))
                assert forwarded.who == principal.who
                for action, name in itertools.product(Action, NAMES):
                    is_allowed = authorizer.refusal(action, name, principal) is None
                    expected = model.allows(user, groups, action, name)
                    assert is_allowed is expected, (model, user, groups, action, name)
                other = rng.choice([one for one in PRINCIPALS if one[0] == "user"])
                for action, owner in itertools.product(ON_GROUPS, (None, "", user, other)):
                    name, stored = rng.choice(NAMES), owner and f":{spelled(owner)}"
                    is_allowed = authorizer.owner_refusal(action, name, principal, stored) is None
                    expected = model.allows(user, groups, action, name, owner)
                    assert is_allowed is expected, (model, user, groups, action, name, owner)
