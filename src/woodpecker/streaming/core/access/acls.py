"""Kafka's access control lists: what an ACL is, which are accepted, and what they decide. Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from enum import StrEnum
from ipaddress import IPv6Address, ip_address

from msgspec import Struct

from woodpecker.core.ids import MAX_NAME_CHARS
from woodpecker.errors import InvalidRequest

WILDCARD = "*"
CLUSTER_NAME = "kafka-cluster"
NAME_MAX_CHARS = 1_000
# The SCRAM user whose password is a secret of the cluster. No real user can have this name.
# "_cluster:ann" has the permissions of user ann, which is how the console asks for its visitors.
CLUSTER_USER = "_cluster"
_USER_NAME = re.compile(r"[A-Za-z0-9_]([ -~]*[!-~])?")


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

    ``user`` and ``host`` may be ``*``, and so may ``name`` unless it is a prefix.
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
        return f"{verb} {self.user} to {self.operation} {what}{source}"

    @property
    def arguments(self) -> str:
        """The arguments with which ``woodpecker acl`` names this ACL, quoted for a shell."""
        words = [self.user, self.operation, self.resource, self.name + WILDCARD * self.is_prefix]
        options = ["--deny"] * self.is_deny + ["--host", self.host] * (self.host != WILDCARD)
        if not self.is_prefix and self.name != WILDCARD and self.name.endswith(WILDCARD):
            options.append("--literal")
        return shlex.join([*options, "--", *words] if self.name[:1] == "-" else words + options)

    def matches(self, name: str) -> bool:
        """Return whether the ACL's pattern matches the name of a resource."""
        return name.startswith(self.name) if self.is_prefix else self.name in (name, WILDCARD)

    def covers(self, operation: Operation) -> bool:
        """Return whether the ACL says anything about ``operation``."""
        if self.operation in (operation, Operation.ALL):
            return True
        return not self.is_deny and _IMPLIED.get(self.operation) is operation

    def applies_to(self, user: str, address: str) -> bool:
        """Return whether the ACL applies to a user at an address from ``address_of``.

        A caller whose address is unknown is denied what any host is denied [C186].
        """
        if self.user not in (user, WILDCARD):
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
    if acl.user != WILDCARD:
        check_user_name(acl.user)
    return acl


def check_user_name(name: str) -> str:
    """Return ``name`` if a user can have it. Raises: InvalidRequest.

    The rule is wide, so that users keep their names from Kafka, such as ``CN=lee,O=shop``. Its
    first character keeps a name apart from ``*``, from an option and from a comment in a key file.
    """
    if not isinstance(name, str) or not 0 < len(name) <= MAX_NAME_CHARS:
        raise InvalidRequest(f"a user name has 1 to {MAX_NAME_CHARS} characters")
    if not _USER_NAME.fullmatch(name):
        raise InvalidRequest(
            f"user name {name!r}: use printable ASCII characters, beginning with a letter, a digit "
            "or _, and not ending with a space"
        )
    if name.partition(":")[0] == CLUSTER_USER:
        raise InvalidRequest(f"user name {name!r}: {CLUSTER_USER} is reserved for the cluster")
    return name


class AclSet:
    """The ACLs that apply to one caller, indexed so that a decision does not visit all of them."""

    def __init__(self, acls: Iterable[Acl], user: str, host: str) -> None:
        address = address_of(host)
        self.all = [acl for acl in acls if acl.applies_to(user, address)]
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
