"""Chooses the ACLs to copy, and finds the users who would fare differently here.

The copy allows nothing that the source denies, and changes nothing about a promoted topic.
"""

import shlex
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import field, replace
from itertools import takewhile
from typing import NamedTuple

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.wire.acls_api import AclCreation
from woodpecker.streaming.core.access.acls import WILDCARD, Acl, Operation, Resource, address_of
from woodpecker.streaming.core.access.names import GROUP_MARK, USER
from woodpecker.streaming.core.access.permissions import check_effect
from woodpecker.tools.mirror.core.findings import Finding

# The codes of topics, groups and transactional ids. The other resources belong to the cluster.
RESOURCES = {2: "topic", 3: "group", 5: "transactional id"}
ALLOW = 3
ANONYMOUS = "User:ANONYMOUS"

# The kinds of findings. The first three are about a user, and the others about a topic.
NO_USER, MISSING_ACL, DENIED_HERE = "no-user", "missing-acl", "denied-here"
UNUSABLE, FROZEN = "unusable", "frozen"


class LeftOut(NamedTuple):
    """An ACL of the source that has a meaning here, but is not copied.

    Attributes:
        acl: If it cannot be enforced, this covers at least the users and hosts that it means.
    """

    acl: Acl
    problem: str
    remedy: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceAcls:
    """The source's ACLs, sorted by whether this service can enforce them."""

    valid: Sequence[Acl] = ()
    invalid: Sequence[LeftOut] = ()
    remarks: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class ChosenAcls:
    """The ACLs that are missing here, and a remark about each one that is left out or changed."""

    denials: list[Acl] = field(default_factory=list)
    grants: list[Acl] = field(default_factory=list)
    left_out: list[LeftOut] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)


def read_acls(given: Iterable[AclCreation], convert: Callable[[AclCreation], Acl]) -> SourceAcls:
    """Sort the source's ACLs. ``convert`` raises InvalidRequest for one that cannot be enforced."""
    valid, invalid, remarks = list[Acl](), list[LeftOut](), list[str]()
    for creation in given:
        effect = "ALLOW" if creation.permission_type == ALLOW else "DENY"
        kind = RESOURCES.get(creation.resource_type, "resource")
        refusal = (
            f"{effect} for {creation.principal} on {kind} {creation.resource_name} is not copied"
        )
        if creation.resource_type not in RESOURCES:
            remarks.append(f"{refusal}, because it concerns the source cluster itself")
            continue
        try:
            valid.append(convert(creation))
        except InvalidRequest as error:
            if (widest := _widest(creation, convert)) is None:
                remarks.append(f"{refusal}: {error}")
            else:
                remedy = (
                    "replace it in the source, or give the users that it means their own ACLs "
                    "with `woodpecker acl add` and override this finding"
                )
                invalid.append(LeftOut(widest, f"{refusal}: {error}", remedy))
    return SourceAcls(valid=valid, invalid=invalid, remarks=remarks)


def _widest(given: AclCreation, convert: Callable[[AclCreation], Acl]) -> Acl | None:
    """Return an ACL for everybody whom this one may mean, or None if it decides nothing here."""
    # Nobody is anonymous here, so there is nobody to deny.
    if given.principal == ANONYMOUS and given.permission_type != ALLOW:
        return None
    try:
        acl = convert(replace(given, principal=USER + WILDCARD, host=WILDCARD))
    except InvalidRequest:
        return None
    # Another type of principal may be a role, to which any user may belong.
    is_user = given.principal.startswith(USER)
    return structs.replace(acl, user=given.principal.removeprefix(USER)) if is_user else acl


def choose_acls(
    source: SourceAcls,
    here: Collection[Acl],
    topics: Iterable[str],
    promoted: Iterable[str] = (),
    mirrors: Iterable[str] = (),
) -> ChosenAcls:
    """Choose the missing ACLs of these topics, of groups and of transactional ids.

    The denials of other topics are chosen too, because a grant with a prefix can reach those.

    Args:
        mirrors: All mirrors here. One that has stopped is not in ``topics``, but can still be read.
    """
    choice = _Choice(here, topics, promoted, mirrors)
    choice.chosen.remarks.extend(source.remarks)
    for omission in source.invalid:
        if omission.acl.is_deny or choice.concerns_us(omission.acl):
            choice.leave_out(omission)
    choice.of_groups = [rule for rule in source.valid if rule.group and rule.is_deny]
    missing = sorted(set(source.valid).difference(here), key=lambda rule: (not rule.is_deny, rule))
    for acl in missing:
        (choice.add_denial if acl.is_deny else choice.add_grant)(acl)
    return choice.chosen


def _how_to_add(acl: Acl) -> str:
    """Name a command that stores this ACL. ``acl add`` takes some of Kafka's for typing errors."""
    with suppress(InvalidRequest):
        check_effect(acl)
        if not acl.user.startswith(USER):
            return f"run `woodpecker acl add {acl.arguments}`"
    return "add it here with Kafka's `kafka-acls`"


class _Choice:
    """Decides about one ACL after another. It must see all denials before the first grant."""

    def __init__(
        self,
        here: Collection[Acl],
        topics: Iterable[str],
        promoted: Iterable[str],
        mirrors: Iterable[str],
    ) -> None:
        self.chosen = ChosenAcls()
        # Only a token names groups, so these denials do not stop a user who has a password.
        self.of_groups: list[Acl] = []
        self._promoted = sorted(promoted)
        self._topics = sorted(set(topics).difference(self._promoted))
        self._mirrors = sorted({*self._topics, *mirrors})
        self._present = _Index(here)
        self._moved_users = {
            acl.user for acl in here if not acl.is_deny and _covers(acl, self._promoted)
        }
        # These denials are in force for the mirrored topics only, or not at all.
        self._narrowed: list[Acl] = []
        self._absent: list[Acl] = []

    def concerns_us(self, acl: Acl) -> bool:
        return acl.resource is not Resource.TOPIC or _covers(acl, self._topics)

    def leave_out(self, omission: LeftOut) -> None:
        self.chosen.left_out.append(omission)
        self.chosen.remarks.append(omission.problem)
        if omission.acl.is_deny:
            self._absent.append(omission.acl)

    def add_denial(self, acl: Acl) -> None:
        if _covers(acl, self._promoted):
            self._narrowed.append(acl)
            self.chosen.denials.extend(self._narrow(acl, "it covers a promoted topic"))
        elif acl.resource is not Resource.TOPIC and _includes(self._moved_users, acl.user):
            # Denying a group or a transactional id stops a client as surely as denying its topic.
            problem = f"`{acl}` is not copied, because it could stop a user of a promoted topic"
            remedy = f"if it should apply here, {_how_to_add(acl)}"
            self.leave_out(LeftOut(acl, problem, remedy))
        else:
            self.chosen.denials.append(acl)
            self._present.add(acl)

    def add_grant(self, acl: Acl) -> None:
        escaped = [] if acl.group else self.of_groups
        if _covers(acl, self._promoted):
            parts = self._narrow(acl, "it covers a promoted topic")
        elif not self.concerns_us(acl):
            return
        elif _is_pattern(acl) and (
            denial := _limit_of(acl, [*self._narrowed, *self._absent, *escaped])
        ):
            parts = self._narrow(acl, f"`{denial}` limits it in the source")
        else:
            parts = [acl]
        for part in parts:
            why = "is not copied" if _limit_of(part, self._absent) else ""
            if not why and part not in self._present and _limit_of(part, escaped):
                why = "names a group, and so applies only to logins with a token"
            if why:
                problem = f"`{part}` is not copied, because a DENY that may limit it {why}"
                remedy = (
                    "remove that DENY from the source or, if it does not mean this user, "
                    + _how_to_add(part)
                )
                self.leave_out(LeftOut(part, problem, remedy))
            elif part not in self._present:
                self.chosen.grants.append(part)
                self._present.add(part)

    def _narrow(self, acl: Acl, reason: str) -> list[Acl]:
        """Return the missing ACLs that say the same about each mirrored topic."""
        names = list(_covered(acl, self._mirrors if acl.is_deny else self._topics))
        extent = "copied only for the mirrored topics" if names else "not copied"
        self.chosen.remarks.append(f"`{acl}` is {extent}, because {reason}")
        parts = (structs.replace(acl, name=name, is_prefix=False) for name in names)
        return [part for part in parts if not self._present.implies(part)]


def check_acls(
    source: SourceAcls,
    here: Collection[Acl],
    chosen: ChosenAcls,
    topics: Iterable[str],
    *,
    users: Collection[str] | None,
    mirror_user: str = "",
) -> list[Finding]:
    """Find the users of these topics who may not do here what they may do in the source.

    Args:
        chosen: The ACLs in it that are not in ``here`` count as missing.
        users: The users who exist here, or None if that is not known.
        mirror_user: The user as whom the mirror reads the source, who need not exist here.
    """
    names, present = sorted(topics), set(here)
    missing = [acl for acl in (*chosen.denials, *chosen.grants) if acl not in present]
    # A producer's ACL may have been revoked in the source for the move, so ours count too.
    known = [*source.valid, *here]
    uncopied = [omission.acl for omission in source.invalid if not omission.acl.is_deny]
    involved = {acl.user for acl in (*known, *uncopied) if _grants_any(acl, names)}

    def matters(acl: Acl) -> bool:
        if acl.resource is Resource.TOPIC:
            return _covers(acl, names) and (not acl.is_deny or _includes(involved, acl.user))
        return acl.resource is not Resource.CLUSTER and _includes(involved, acl.user)

    allowed = [acl for acl in known if not acl.is_deny and matters(acl)]
    remedy = "wait for `mirror run --acls` to copy it, or start that"
    found = [
        *(
            _about(MISSING_ACL, acl, f"`{acl}` is missing here", remedy)
            for acl in missing
            if matters(acl)
        ),
        *(_about(MISSING_ACL, *omission) for omission in chosen.left_out if matters(omission.acl)),
        *_own_denials(filter(matters, here), _Index(source.valid), allowed, names),
        *_unusable_topics(names, [*known, *uncopied]),
    ]
    found += _groups_to_confirm(allowed)
    if users is not None:
        found += _missing_users(allowed, users, mirror_user)
    return _one_for_each_key(found)


def _about(kind: str, acl: Acl, problem: str, remedy: str) -> Finding:
    subject = acl.subject if acl.group else acl.user
    return Finding(kind=kind, subject=subject, problem=problem, remedy=remedy)


def _groups_to_confirm(allowed: Sequence[Acl]) -> Iterator[Finding]:
    """Neither cluster tells who belongs to a group, or whether they have tokens."""
    for acl in {grant.user: grant for grant in allowed if grant.group}.values():
        problem = f"{acl.subject} has ACLs, which apply here only to tokens that name this group"
        remedy = "check that its members log in with such tokens, and override this finding"
        yield _about(NO_USER, acl, problem, remedy)


def _missing_users(
    allowed: Sequence[Acl], users: Collection[str], mirror_user: str
) -> Iterator[Finding]:
    for acl in {
        grant.user: grant for grant in allowed if not _is_for_mirror(grant, mirror_user)
    }.values():
        if acl.user != WILDCARD and not acl.group and acl.user not in users:
            problem = f"user {acl.user} has ACLs, but does not exist here"
            remedy = f"create them with `woodpecker user password {shlex.quote(acl.user)}`, or with a certificate"
            yield _about(NO_USER, acl, problem, remedy)


def _is_for_mirror(acl: Acl, mirror_user: str) -> bool:
    """A user who may do more than the mirror needs also serves an application."""
    needs = [Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS]
    needs += [Operation.READ] if acl.resource is Resource.TOPIC else []
    return acl.user == mirror_user and acl.operation in needs


def _own_denials(
    here: Iterable[Acl], source: _Index, allowed: Sequence[Acl], names: Sequence[str]
) -> Iterator[Finding]:
    for denial in here:
        if not denial.is_deny or source.implies(denial):
            continue
        parts = [
            structs.replace(denial, name=name, is_prefix=False) for name in _covered(denial, names)
        ]
        lost = [part for part in parts or [denial] if not source.implies(part)]
        if any(_limit_of(acl, lost) for acl in allowed):
            problem = f"`{denial}` applies here, but not in the source"
            yield _about(
                DENIED_HERE, denial, problem, f"run `woodpecker acl remove {denial.arguments}`"
            )


def _unusable_topics(names: Sequence[str], acls: Sequence[Acl]) -> Iterator[Finding]:
    usable = {name for rule in acls if not rule.is_deny for name in _covered(rule, names)}
    for name in sorted(set(names) - usable):
        yield Finding(
            kind=UNUSABLE,
            subject=name,
            problem=f"no ACL allows the use of {name}, so its clients in the source are super "
            "users or rely on allow.everyone.if.no.acl.found",
            remedy="give them ACLs with `woodpecker acl add`",
        )
    for acl in sorted({rule for rule in acls if rule.is_deny and rule.covers(Operation.WRITE)}):
        for name in _covered(acl, names) if acl.user == acl.host == WILDCARD else ():
            yield Finding(
                kind=FROZEN,
                subject=name,
                problem=f"nobody could write to {name} after its promotion, because of `{acl}`",
                remedy="revoke the producers' own ACLs in the source instead, remove this one "
                f"there, and then run `woodpecker acl remove {acl.arguments}`",
            )


def _one_for_each_key(findings: Iterable[Finding]) -> list[Finding]:
    """Join the findings that one override would hide together, so that it hides none unseen."""
    by_key = defaultdict[str, list[Finding]](list)
    for finding in sorted(set(findings)):
        by_key[finding.key].append(finding)
    return [
        replace(
            own[0],
            problem="; ".join(dict.fromkeys(finding.problem for finding in own)),
            remedy="; ".join(dict.fromkeys(finding.remedy for finding in own)),
        )
        for own in by_key.values()
    ]


# --- how ACLs relate to names and to each other ---


class _Index:
    """A set of ACLs, which also tells whether a wider one says the same as a given one."""

    def __init__(self, acls: Iterable[Acl]) -> None:
        self._acls = set(acls)

    def __contains__(self, acl: Acl) -> bool:
        return acl in self._acls

    def add(self, acl: Acl) -> None:
        self._acls.add(acl)

    def implies(self, acl: Acl) -> bool:
        patterns = [(acl.name, acl.is_prefix), (WILDCARD, False)]
        patterns += [(acl.name[: at + 1], True) for at in range(len(acl.name))]
        return any(
            structs.replace(acl, name=name, is_prefix=is_prefix) in self._acls
            for name, is_prefix in patterns
        )


def _is_pattern(acl: Acl) -> bool:
    return acl.resource is Resource.TOPIC and (acl.is_prefix or acl.name == WILDCARD)


def _covered(acl: Acl, topics: Sequence[str]) -> Iterable[str]:
    """Return those of the sorted ``topics`` that an ACL applies to."""
    if acl.resource is not Resource.TOPIC:
        return ()
    first = 0 if acl.name == WILDCARD else bisect_left(topics, acl.name)
    return takewhile(acl.matches, (topics[at] for at in range(first, len(topics))))


def _covers(acl: Acl, topics: Sequence[str]) -> bool:
    return any(_covered(acl, topics))


def _grants_any(acl: Acl, topics: Sequence[str]) -> bool:
    return not acl.is_deny and _covers(acl, topics)


def _includes(users: Collection[str], user: str) -> bool:
    """Return whether these may have somebody in common. Anybody may belong to a group."""
    if user == WILDCARD or user.startswith(GROUP_MARK):
        return bool(users)
    return (
        user in users
        or WILDCARD in users
        or any(principal.startswith(GROUP_MARK) for principal in users)
    )


def _limit_of(grant: Acl, denials: Iterable[Acl]) -> Acl | None:
    """Return a denial that forbids something which the grant allows."""
    return next((denial for denial in denials if limits(denial, grant)), None)


def limits(denial: Acl, grant: Acl) -> bool:
    """Return whether there is a request that the grant allows and the denial forbids."""
    hosts = (denial.host, grant.host)
    return (
        denial.resource is grant.resource
        and _includes((grant.user,), denial.user)
        and (denial.matches(grant.name) or grant.matches(denial.name))
        and (WILDCARD in hosts or address_of(denial.host) == address_of(grant.host))
        and any(denial.covers(operation) and grant.covers(operation) for operation in Operation)
    )
