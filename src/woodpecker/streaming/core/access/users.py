"""Changes to users, grants, ACLs, quotas and secrets. Each takes the rules and returns new ones."""

import hashlib
import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from woodpecker.base.security.passes import salt_of
from woodpecker.base.security.scram import HASHES, ITERATIONS, salted, stored_of
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.core.access.acls import Acl
from woodpecker.streaming.core.access.grants import (
    MOST_ACLS,
    MOST_GRANTS,
    MOST_GROUPS,
    MOST_KEYS,
    MOST_SECRETS,
    MOST_USERS,
    Grant,
    Key,
    LoginHold,
    Password,
    Quota,
    Right,
    Rules,
    User,
    grants_by_holder,
    reserving,
)
from woodpecker.streaming.core.access.names import GROUP, check_group_name, check_user_name
from woodpecker.streaming.core.features import OWNERS, needs_level

NO_QUOTA = Quota()
MOST_ITERATIONS = 16_384  # as in Kafka
SALT_MAX_BYTES = 256


def check_pattern(names: str) -> str:
    """Validate a channel's name, or a prefix that ends in ``*``. Raises: InvalidRequest."""
    if names != "*":
        check_name(names.removesuffix("*"), "channel")
    return names


def make_grant(right: str, names: str = "*") -> Grant:
    """Return a grant. Raises: InvalidRequest: the permission or the pattern is invalid."""
    if right not in tuple(Right):
        raise InvalidRequest(f"right {right!r}: use {', '.join(Right)}")
    if right == Right.OPERATE and names != "*":
        raise InvalidRequest(
            "the operate permission applies to the whole service: grant it without names"
        )
    return Grant(right=Right(right), names=check_pattern(names))


def with_user(
    rules: Rules, name: str, *, certificate: str = "", grants: Sequence[Grant] = ()
) -> Rules:
    """Create the user if needed, and add these grants.

    Raises: InvalidRequest: a limit is exceeded, or the certificate belongs to another user.
    """
    check_user_name(name)
    if group_named(rules, name):
        raise InvalidRequest(
            f"{name} names a group, which need not be added: give it a permission with "
            f"`woodpecker user grant {shlex.quote(name)} read CHANNEL`"
        )
    if name not in rules.users:
        _check_no_overlap(rules, name)
    user = rules.users.get(name) or User(name=name)
    other = next((u.name for u in rules.users.values() if u.certificate == certificate), name)
    if certificate and other != name:
        raise InvalidRequest(f"the certificate name {certificate!r} belongs to user {other}")
    if len(rules.users) >= MOST_USERS and name not in rules.users:
        raise InvalidRequest(f"there are {MOST_USERS} users, which is the limit")
    user = replace(user, certificate=certificate or user.certificate)
    all_grants = _merged_grants(f"user {name}", user.grants, grants)
    return with_demand(_put_user(rules, replace(user, grants=all_grants)))


def with_demand(rules: Rules) -> Rules:
    """Require logins from now on, which also lifts a repair's hold on them."""
    return replace(rules, demands_secret=True, hold=None)


def reopened(rules: Rules) -> Rules:
    """Stop requiring logins, if a repair did so as a precaution [C601]. Raises: InvalidRequest."""
    if not rules.is_open and rules.hold is not LoginHold.UNKNOWN:
        raise InvalidRequest(
            "this service has been told to demand logins, which cannot be undone: give its clients "
            "keys with `woodpecker user add NAME`"
        )
    return replace(rules, demands_secret=False, hold=None)


def with_key(rules: Rules, name: str, key: str, now_us: int) -> Rules:
    """Add a key to a user. Raises: NotFound, InvalidRequest.

    Only SCRAM verifiers are stored, from which neither the key nor a login can be derived.
    """
    user = _user(rules, name)
    if len(user.keys) >= MOST_KEYS:
        numbers = " and ".join(str(known.number) for known in user.keys)
        raise InvalidRequest(
            f"user {name} has keys {numbers}, which is the limit: remove one with `woodpecker user remove {shlex.quote(name)} "
            f"--key {user.keys[0].number}`"
        )
    salt = salt_of(key)
    made = Key(
        number=user.next_key,
        created_us=now_us,
        sha256=stored_of(salted(key.encode(), salt, "sha256"), "sha256"),
        sha512=stored_of(salted(key.encode(), salt, "sha512"), "sha512"),
    )
    return _put_user(
        rules, replace(user, salt=salt, keys=(*user.keys, made), next_key=user.next_key + 1)
    )


def without_key(rules: Rules, name: str, number: int) -> Rules:
    """Remove one of a user's keys. Raises: NotFound."""
    user = _user(rules, name)
    left = tuple(key for key in user.keys if key.number != number)
    if left == user.keys:
        raise NotFound(f"user {name} has no key {number}; `woodpecker user list` shows them")
    return _put_user(rules, replace(user, keys=left))


def make_password(mechanism: str, salt: bytes, salted_password: bytes, iterations: int) -> Password:
    """Return the stored form of a password that is already salted. Raises: InvalidRequest."""
    hash_name = HASHES[mechanism]
    if not ITERATIONS <= iterations <= MOST_ITERATIONS:
        raise InvalidRequest(f"{iterations} iterations: use {ITERATIONS} to {MOST_ITERATIONS}")
    if not 0 < len(salt) <= SALT_MAX_BYTES:
        raise InvalidRequest(f"a salt has 1 to {SALT_MAX_BYTES} bytes")
    if len(salted_password) != hashlib.new(hash_name).digest_size:
        raise InvalidRequest(f"the salted password has the wrong length for {mechanism}")
    key = stored_of(salted_password, hash_name)
    return Password(mechanism=mechanism, salt=salt, iterations=iterations, key=key)


def with_password(rules: Rules, name: str, password: Password) -> Rules:
    """Set the password of one mechanism, and create the user if needed. Raises: InvalidRequest."""
    rules = with_user(rules, name)
    user = rules.users[name]
    passwords = _sorted({stored.mechanism: stored for stored in (*user.passwords, password)})
    return _put_user(rules, replace(user, passwords=tuple(passwords.values())))


def with_plain_password(rules: Rules, name: str, text: str, new_salt: bytes) -> Rules:
    """Set a password for all mechanisms. Raises: InvalidRequest.

    SCRAM offers one salt for each user, so the password shares that of the user's keys.
    """
    rules = with_user(rules, name)
    salt = rules.users[name].salt or new_salt
    rules = _put_user(rules, replace(rules.users[name], salt=salt))
    for mechanism, hash_name in HASHES.items():
        made = make_password(mechanism, salt, salted(text.encode(), salt, hash_name), ITERATIONS)
        rules = with_password(rules, name, made)
    return rules


def without_passwords(rules: Rules, name: str, mechanisms: Collection[str] = HASHES) -> Rules:
    """Remove passwords if they exist. A user who had nothing else is removed with the last one."""
    user = rules.users.get(name)
    if user is None or not user.passwords:
        return rules
    left = tuple(password for password in user.passwords if password.mechanism not in mechanisms)
    if not (left or user.keys or user.certificate or user.grants):
        return without_user(rules, name)
    return _put_user(rules, replace(user, passwords=left))


def with_acls(rules: Rules, acls: Collection[Acl]) -> Rules:
    """Add the ACLs that are missing. Their users need not exist. Raises: InvalidRequest."""
    found = tuple(sorted({*rules.acls, *acls}))
    if len(found) > MOST_ACLS:
        raise InvalidRequest(
            f"there would be {len(found)} ACLs, and {MOST_ACLS} are allowed: use prefixes"
        )
    # Like a first user, a group closes the service.
    has_group = any(acl.group for acl in acls)
    return replace(with_demand(rules) if has_group else rules, acls=found)


def without_acls(rules: Rules, acls: Collection[Acl]) -> Rules:
    """Remove those of the ACLs that exist."""
    return replace(rules, acls=tuple(acl for acl in rules.acls if acl not in acls))


def without_user(rules: Rules, name: str) -> Rules:
    """Remove a user. Raises: NotFound."""
    _user(rules, name)
    return replace(rules, users={n: user for n, user in rules.users.items() if n != name})


def without_allowances(rules: Rules, name: str) -> Rules:
    """Remove the ACLs that allow something to a user's name. Its denials are safer kept."""
    kept = (acl for acl in rules.acls if acl.user != name or acl.is_deny)
    return replace(rules, acls=tuple(kept))


def group_named(rules: Rules, name: str) -> str:
    """Return the group that ``Group:NAME`` means, or "" for a user. Raises: InvalidRequest.

    Older versions could store a user with such a name, who keeps it.
    """
    is_group = name.startswith(GROUP) and name not in rules.users
    return check_group_name(name.removeprefix(GROUP)) if is_group else ""


def granted(rules: Rules, name: str, grants: Sequence[Grant]) -> Rules:
    """Add grants to a user or to ``Group:NAME``. Raises: NotFound, InvalidRequest: too many."""
    if group := group_named(rules, name):
        return _with_group(rules, group, _merged_grants(name, rules.groups.get(group, ()), grants))
    user = _user(rules, name)
    return _put_user(
        rules, replace(user, grants=_merged_grants(f"user {name}", user.grants, grants))
    )


def revoked(rules: Rules, name: str, grants: Sequence[Grant]) -> Rules:
    """Take grants from a user or from ``Group:NAME``. Raises: NotFound: one does not exist."""
    group = group_named(rules, name)
    held = rules.groups.get(group, ()) if group else _user(rules, name).grants
    for grant in grants:
        if grant not in held:
            holder, command = (name, "groups") if group else (f"user {name}", "list")
            raise NotFound(
                f"{holder} has no grant of {grant.right} on {grant.names!r}; "
                f"`woodpecker user {command}` shows the grants"
            )
    left = tuple(grant for grant in held if grant not in grants)
    if group:
        return _with_group(rules, group, left)
    return _put_user(rules, replace(rules.users[name], grants=left))


def _with_group(rules: Rules, group: str, grants: tuple[Grant, ...]) -> Rules:
    groups = {name: held for name, held in {**rules.groups, group: grants}.items() if held}
    if len(groups) > MOST_GROUPS:
        raise InvalidRequest(f"{MOST_GROUPS} groups have grants, which is the limit")
    return replace(with_demand(rules), groups=_sorted(groups))


def at_level(before: Rules, after: Rules, level: int, now_us: int) -> Rules:
    """Complete a change with what owners need: when users were created, and which grants are old.

    Raises: InvalidRequest: it adds a permission that the store's feature level lacks.
    """
    held = grants_by_holder(after)
    if before.reserving is None and level < OWNERS:
        rights = {grant.right for grants in held.values() for grant in grants}
        if newer := sorted(rights & {Right.SAVE, Right.USE}):
            raise InvalidRequest(needs_level(f"the permission {newer[0]}", OWNERS))
        return after
    if after == before or (before.reserving is None and not held):
        return after
    older = {
        holder: tuple(
            grant.names
            for grant in reserving(before, holder, grants)
            if grant in held.get(holder, ())
        )
        for holder, grants in grants_by_holder(before).items()
    }
    return replace(
        after,
        users={
            name: user if name in before.users else replace(user, created_us=now_us)
            for name, user in after.users.items()
        },
        reserving={holder: patterns for holder, patterns in older.items() if patterns},
    )


def with_quota(rules: Rules, names: str, quota: Quota) -> Rules:
    """Set the quota of a pattern, or remove it if it has no limits. Raises: InvalidRequest."""
    check_pattern(names)
    quotas = {**rules.quotas, names: quota}
    if quota == NO_QUOTA:
        del quotas[names]
    return replace(rules, quotas=_sorted(quotas))


def with_secret(rules: Rules, secret: str) -> Rules:
    """Begin a rotation of the cluster's secret, during which older secrets stay valid.

    Raises: InvalidRequest: too many secrets are valid already.
    """
    if secret in rules.secrets:
        return rules
    if len(rules.secrets) >= MOST_SECRETS:
        raise InvalidRequest("an older secret is still valid: end it before the next change")
    return replace(rules, secrets=(secret, *rules.secrets))


def with_newest_secret(rules: Rules) -> Rules:
    """End a rotation, so that only the newest secret is valid."""
    return replace(rules, secrets=rules.secrets[:1])


def _check_no_overlap(rules: Rules, name: str) -> None:
    """Producers are stored as ``USER:PRODUCER``, so users ``a`` and ``a:b`` could fence each other."""
    for other in rules.users:
        if name.startswith(f"{other}:") or other.startswith(f"{name}:"):
            raise InvalidRequest(
                f"users {name} and {other} would share the names of their producers, because one is the "
                "other followed by ':': choose another name"
            )


def _user(rules: Rules, name: str) -> User:
    if group_named(rules, name):
        raise NotFound(f"{name} is a group, not a user; `woodpecker user revoke` takes its grants")
    if name not in rules.users and name in rules.groups:
        raise NotFound(f"there is no user {name!r}; for the group, write {GROUP}{name}")
    if name not in rules.users:
        raise NotFound(
            f"there is no user {name!r}; `woodpecker user add {shlex.quote(name)}` makes one"
        )
    return rules.users[name]


def _merged_grants(
    holder: str, held: Sequence[Grant], grants: Sequence[Grant]
) -> tuple[Grant, ...]:
    found = tuple(sorted({*held, *grants}))
    if len(found) > MOST_GRANTS:
        raise InvalidRequest(
            f"{holder} would have {len(found)} grants; {MOST_GRANTS} are allowed: give the channels a common "
            "prefix, and grant that prefix"
        )
    return found


def _put_user(rules: Rules, user: User) -> Rules:
    return replace(rules, users=_sorted({**rules.users, user.name: user}))


def _sorted[T](found: Mapping[str, T]) -> dict[str, T]:
    return dict(sorted(found.items()))
