"""Kafka's access control lists: what an ACL is, which are accepted, and what they decide. Pure."""

import shlex
from collections.abc import Container, Iterable, Iterator
from enum import StrEnum
from ipaddress import IPv6Address, ip_address
from typing import Any

from msgspec import Struct, structs

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.core.access.names import (
    GROUP,
    GROUP_MARK,
    USER,
    check_group_name,
    check_user_name,
)

WILDCARD = "*"
CLUSTER_NAME = "kafka-cluster"
NAME_MAX_CHARS = 1_000


class Resource(StrEnum):
    """The types of resources that an ACL can apply to."""

    TOPIC = "topic"
    GROUP = "group"
    CLUSTER = "cluster"
    TRANSACTIONAL_ID = "transactional-id"


class Operation(StrEnum):
    """The operations that an ACL can allow or deny."""

    ALL = "all"
    READ = "read"
    WRITE = "write"
    CREATE = "create"
    DELETE = "delete"
    ALTER = "alter"
    DESCRIBE = "describe"
    CLUSTER_ACTION = "cluster-action"
    DESCRIBE_CONFIGS = "describe-configs"
    ALTER_CONFIGS = "alter-configs"
    IDEMPOTENT_WRITE = "idempotent-write"


# To allow an operation also allows the one that it implies. To deny it denies nothing else.
_IMPLIED = {
    Operation.READ: Operation.DESCRIBE,
    Operation.WRITE: Operation.DESCRIBE,
    Operation.DELETE: Operation.DESCRIBE,
    Operation.ALTER: Operation.DESCRIBE,
    Operation.ALTER_CONFIGS: Operation.DESCRIBE_CONFIGS,
}


class Acl(Struct, frozen=True, order=True, array_like=True):
    """One ACL as it was declared. It is stored as an array, because all of them share one record.

    ``user`` and ``host`` may be ``*``, and so may ``name`` unless it is a prefix. For a group of
    users, ``user`` is ``GROUP_MARK`` followed by its name.
    """

    resource: Resource
    name: str
    is_prefix: bool
    user: str
    operation: Operation
    is_deny: bool = False
    host: str = WILDCARD

    def __str__(self) -> str:
        verb = "deny" if self.is_deny else "allow"
        pattern = self.name + WILDCARD * self.is_prefix
        what = (
            "the cluster" if self.resource is Resource.CLUSTER else f"{self.resource} {pattern!r}"
        )
        source = "" if self.host == WILDCARD else f" from {self.host}"
        return f"{verb} {self.subject} to {self.operation} {what}{source}"

    @property
    def group(self) -> str:
        """The group of users to which it applies, or ""."""
        return self.user[1:] if self.user.startswith(GROUP_MARK) else ""

    @property
    def principal(self) -> str:
        """Whom it applies to, as Kafka spells that."""
        return GROUP + self.group if self.group else USER + self.user

    @property
    def subject(self) -> str:
        """Whom it applies to, as the commands spell that."""
        return self.principal if self.user.startswith((GROUP_MARK, GROUP)) else self.user

    @property
    def facts(self) -> dict[str, Any]:
        """The fields that the commands and the console show as JSON."""
        user = self.principal if self.group else self.user
        return structs.asdict(self) | {"user": user, "is_group": bool(self.group)}

    @property
    def arguments(self) -> str:
        """The arguments with which ``woodpecker acl`` names this ACL, quoted for a shell."""
        words = [self.subject, self.operation, self.resource, self.name + WILDCARD * self.is_prefix]
        options = ["--deny"] * self.is_deny + ["--host", self.host] * (self.host != WILDCARD)
        if not self.is_prefix and self.name != WILDCARD and self.name.endswith(WILDCARD):
            options.append("--literal")
        has_hyphen = any(word.startswith("-") for word in words)
        return shlex.join([*options, "--", *words] if has_hyphen else words + options)

    def matches(self, name: str) -> bool:
        """Return whether the ACL's pattern matches the name of a resource."""
        return name.startswith(self.name) if self.is_prefix else self.name in (name, WILDCARD)

    def covers(self, operation: Operation) -> bool:
        """Return whether the ACL says anything about ``operation``."""
        if self.operation in (operation, Operation.ALL):
            return True
        return not self.is_deny and _IMPLIED.get(self.operation) is operation

    def applies_to(self, user: str, address: str, groups: Container[str] = ()) -> bool:
        """Return whether the ACL applies to a user at an address from ``address_of``.

        A caller whose address is unknown is denied what any host is denied [C186].
        """
        if not (self.group in groups if self.group else self.user in (user, WILDCARD)):
            return False
        if self.host == WILDCARD:
            return True
        return address_of(self.host) == address if address else self.is_deny


def address_of(host: str) -> str:
    """Return the canonical spelling of an IP address, or "" if ``host`` is not one."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return ""
    # A socket that listens on "::" reports its IPv4 clients as "::ffff:10.0.0.1".
    return str((isinstance(address, IPv6Address) and address.ipv4_mapped) or address)


def check_acl(acl: Acl) -> Acl:
    """Return the ACL if it can be enforced. Raises: InvalidRequest, which names what cannot."""
    if not 0 < len(acl.name) <= NAME_MAX_CHARS:
        raise InvalidRequest(f"the name of a resource has 1 to {NAME_MAX_CHARS} characters")
    if acl.resource is Resource.CLUSTER and acl.name != CLUSTER_NAME:
        raise InvalidRequest(f"the cluster's name in an ACL is {CLUSTER_NAME}, not {acl.name!r}")
    if acl.resource is Resource.TOPIC and ":" in acl.name:
        raise InvalidRequest(f"topic {acl.name!r}: an ACL cannot name a partition or contain ':'")
    if acl.host != WILDCARD and ("%" in acl.host or not address_of(acl.host)):
        raise InvalidRequest(f"host {acl.host[:100]!r} is not supported: give one IP address, or *")
    if acl.user == "ANONYMOUS":
        raise InvalidRequest("User:ANONYMOUS is not supported, because every client must log in")
    if acl.group:
        check_group_name(acl.group)
    elif acl.user != WILDCARD:
        check_user_name(acl.user)
    return acl


def user_field(principal: str) -> str:
    """Convert one of Kafka's principals to ``Acl.user``. Raises: InvalidRequest."""
    if principal.startswith(GROUP):
        return GROUP_MARK + check_group_name(principal.removeprefix(GROUP))
    if not principal.startswith(USER):
        raise InvalidRequest(
            f"principal {principal[:300]!r} is not supported: use User:NAME or Group:NAME"
        )
    user = principal.removeprefix(USER)
    return user if user == WILDCARD else check_user_name(user)


class AclSet:
    """The ACLs that apply to one caller, indexed so that a decision does not visit all of them."""

    def __init__(
        self, acls: Iterable[Acl], user: str, host: str, groups: Container[str] = ()
    ) -> None:
        address = address_of(host)
        self.all = [acl for acl in acls if acl.applies_to(user, address, groups)]
        self._prefix_lengths = sorted({len(acl.name) for acl in self.all if acl.is_prefix})
        self._by_pattern: dict[tuple[Resource, str, bool], list[Acl]] = {}
        for acl in self.all:
            self._by_pattern.setdefault((acl.resource, acl.name, acl.is_prefix), []).append(acl)

    def denial(self, resource: Resource, operation: Operation, name: str) -> Acl | None:
        """Return an ACL that denies the operation, if there is one."""
        return next((a for a in self._matching(resource, operation, name) if a.is_deny), None)

    def allows(self, resource: Resource, operation: Operation, name: str) -> bool:
        """Return whether an ACL allows the operation and none denies it."""
        return {acl.is_deny for acl in self._matching(resource, operation, name)} == {False}

    def about(self, resource: Resource, operation: Operation) -> list[Acl]:
        """Return the ACLs about an operation, whatever names they match."""
        return [acl for acl in self.all if acl.resource is resource and acl.covers(operation)]

    def _matching(self, resource: Resource, operation: Operation, name: str) -> Iterator[Acl]:
        prefixes = ((name[:length], True) for length in self._prefix_lengths)
        for pattern in ((name, False), (WILDCARD, False), *prefixes):
            for acl in self._by_pattern.get((resource, *pattern), ()):
                if acl.covers(operation):
                    yield acl
