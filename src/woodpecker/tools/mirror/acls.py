"""Copies ACLs through the Kafka ports of both clusters, and checks them before a promotion."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.admin.cluster import error_name
from woodpecker.kafka.admin.routing import Router
from woodpecker.kafka.api.acls import acl_of, creation_of
from woodpecker.kafka.wire.acls_api import AclCreation, CreateAclsRequest, DescribeAclsRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.core.access.acls import Acl, Operation, Resource
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.tools.mirror.core.acls import (
    ChosenAcls,
    SourceAcls,
    check_acls,
    choose_acls,
    limits,
    read_acls,
)
from woodpecker.tools.mirror.core.findings import Finding
from woodpecker.tools.mirror.link import Link

ANY = 1
# These concern all ACLs, and do not go away by themselves.
FINAL = (Error.CLUSTER_AUTHORIZATION_FAILED, Error.SECURITY_DISABLED)

ListUsers = Callable[[], Awaitable[Collection[str] | None]]
"""Returns the names of this service's users, or None if they cannot be read."""


@dataclass(frozen=True, slots=True)
class ComparedAcls:
    """The ACLs of both clusters, and those that would be copied."""

    source: SourceAcls
    here: Sequence[Acl]
    chosen: ChosenAcls


class AclCopier:
    """Adds the source's ACLs here. It removes none, so producers can be locked out of the source.

    Methods raise Unavailable, or InvalidRequest if a cluster has no ACLs or refuses this user.

    Args:
        target: Reaches the Kafka port of this service.
        warn: Is told of each ACL that is created, and once of each that is not.
    """

    def __init__(
        self,
        link: Link,
        target: Router,
        warn: Callable[[str], None],
        list_users: ListUsers | None = None,
    ) -> None:
        self.link = link
        self._target = target
        self._warn = warn
        self._list_users = list_users
        self._noted: set[str] = set()

    async def compare(self, topics: Collection[str]) -> ComparedAcls:
        """Read the ACLs of both clusters, and choose those that these topics lack."""
        source = read_acls(await _acls_of(self.link.source.router, "the source"), acl_of)
        here = read_acls(await _acls_of(self._target, "this service"), acl_of).valid
        # In this order, no ACL that the source got after a promotion can reach the topic.
        is_lacking = bool(set(source.valid).difference(here))
        promoted, mirrors = await self._promoted_and_mirrored() if is_lacking else ([], [])
        return ComparedAcls(source, here, choose_acls(source, here, topics, promoted, mirrors))

    async def plan(self, topics: Collection[str]) -> ChosenAcls:
        """Return what would be copied."""
        return (await self.compare(topics)).chosen

    async def copy(self, topics: Collection[str]) -> dict[str, str]:
        """Create the ACLs that are missing here.

        Returns:
            The problem of each topic that still lacks a denial which keeps users from reading it.
        """
        chosen = await self.plan(topics)
        self._remark(chosen.remarks)
        # No grant is sent before the denials that limit it are stored.
        failed = await self._create(chosen.denials)
        await self._create(
            [grant for grant in chosen.grants if not any(limits(acl, grant) for acl in failed)]
        )
        return {
            name: f"--acls: its messages are not copied without `{acl}`, which cannot be stored: {why}"
            for acl, why in failed.items()
            # A service that has no groups can never store a group's denial.
            if acl.resource is Resource.TOPIC and acl.covers(Operation.READ) and not acl.group
            for name in filter(acl.matches, topics)
        }

    async def users(self) -> Collection[str] | None:
        """Return the names of this service's users, or None if they cannot be read."""
        return None if self._list_users is None else await self._list_users()

    async def _promoted_and_mirrored(self) -> tuple[list[str], list[str]]:
        topics = await self.link.mirrors.topics()
        ordinary = [topic for topic in topics if not source_of(topic.attributes)]
        states = zip(ordinary, await self.link.mirrors.describe(ordinary), strict=True)
        return (
            # A topic whose revert was interrupted may be promoted again.
            [
                channel.name
                for channel, state in states
                if state.promoted_at >= 0 or state.is_mirrored
            ],
            [topic.name for topic in topics if source_of(topic.attributes)],
        )

    async def _create(self, acls: Sequence[Acl]) -> dict[Acl, str]:
        """Create these ACLs, and return the reason for each one that failed."""
        if not acls:
            return {}
        request = CreateAclsRequest(creations=[creation_of(acl) for acl in acls])
        failed = {}
        for acl, result in zip(acls, (await self._target.ask_any(request)).results, strict=True):
            if not result.error_code:
                self._warn(f"copied ACL: {acl}")
                continue
            reason = result.error_message or error_name(result.error_code)
            if result.error_code in FINAL:
                raise InvalidRequest(f"--acls: cannot create ACLs here: {reason}")
            self._remark([f"`{acl}` is not copied yet: {reason}"])
            failed[acl] = reason
        return failed

    def _remark(self, remarks: Iterable[str]) -> None:
        for remark in remarks:
            if remark not in self._noted:
                self._noted.add(remark)
                self._warn(remark)


async def acl_findings(
    acls: AclCopier, topics: Collection[str], *, before_copy: bool = False
) -> list[Finding]:
    """Find the users of these topics who could not do here what they can do in the source.

    Args:
        before_copy: Assume that the ACLs which can be copied will be, as a dry run does.

    Raises:
        InvalidRequest: A cluster has no ACLs, or refuses to list them.
    """
    found = await acls.compare(topics)
    planned = [*found.chosen.denials, *found.chosen.grants] if before_copy else []
    return check_acls(
        found.source,
        [*found.here, *planned],
        found.chosen,
        topics,
        users=await acls.users(),
        mirror_user=acls.link.source.user,
    )


async def _acls_of(cluster: Router, name: str) -> list[AclCreation]:
    request = DescribeAclsRequest(
        resource_type_filter=ANY, pattern_type_filter=ANY, operation=ANY, permission_type=ANY
    )
    answer = await cluster.ask_any(request)
    if answer.error_code:
        reason = answer.error_message or error_name(answer.error_code)
        kind = InvalidRequest if answer.error_code in FINAL else Unavailable
        raise kind(f"--acls: {name} does not list its ACLs: {reason}")
    return [
        AclCreation(
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
            resource_pattern_type=resource.pattern_type,
            principal=acl.principal,
            host=acl.host,
            operation=acl.operation,
            permission_type=acl.permission_type,
        )
        for resource in answer.resources
        for acl in resource.acls
    ]
