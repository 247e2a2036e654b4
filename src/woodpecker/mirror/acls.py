"""Copies ACLs through the Kafka ports of both clusters."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import astuple

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.admin import error_name
from woodpecker.kafka.api.acls import acl_of
from woodpecker.kafka.routing import Router
from woodpecker.kafka.wire.acls_api import AclCreation, CreateAclsRequest, DescribeAclsRequest
from woodpecker.mirror.core.acls import ChosenAcls, choose_acls

ANY = 1


class AclCopier:
    """Adds the source's ACLs here. It removes none, so producers can be locked out of the source."""

    def __init__(self, source: Router, target: Router, warn: Callable[[str], None]) -> None:
        self._source = source
        self._target = target
        self._warn = warn
        self._copied: set[tuple[object, ...]] = set()
        self._noted: set[str] = set()

    async def plan(self, topics: Collection[str]) -> ChosenAcls:
        """Return what would be copied. Raises: InvalidRequest: that is unsafe or not allowed."""
        await _acls_of(self._target, "this service")
        return choose_acls(await _acls_of(self._source, "the source"), topics, acl_of)

    async def copy(self, topics: Collection[str]) -> None:
        """Create the ACLs that are new since the last call. Raises: InvalidRequest, Unavailable."""
        chosen = choose_acls(await _acls_of(self._source, "the source"), topics, acl_of)
        for note in sorted(set(chosen.notes) - self._noted):
            self._noted.add(note)
            self._warn(note)
        # No grant is sent until every denial is stored.
        for acls in (chosen.denials, chosen.grants):
            if new := [one for one in acls if astuple(one) not in self._copied]:
                answer = await self._target.ask_any(CreateAclsRequest(creations=new))
                for one in answer.results:
                    if one.error_code:
                        raise InvalidRequest(
                            f"cannot create the ACLs here: {one.error_message or error_name(one.error_code)}"
                        )
                self._copied.update(map(astuple, new))


async def _acls_of(cluster: Router, name: str) -> list[AclCreation]:
    request = DescribeAclsRequest(
        resource_type_filter=ANY, pattern_type_filter=ANY, operation=ANY, permission_type=ANY
    )
    answer = await cluster.ask_any(request)
    if answer.error_code:
        reason = answer.error_message or error_name(answer.error_code)
        raise InvalidRequest(f"--acls: {name} does not list its ACLs: {reason}")
    return [
        AclCreation(
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
            resource_pattern_type=resource.pattern_type,
            principal=one.principal,
            host=one.host,
            operation=one.operation,
            permission_type=one.permission_type,
        )
        for resource in answer.resources
        for one in resource.acls
    ]
