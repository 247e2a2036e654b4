"""The messages that describe, create and delete ACLs."""

from collections.abc import Sequence

from woodpecker.kafka.wire.tables import Int8, Int16, Int32, Text, message, since

LITERAL = 3  # the only type of pattern in version 0


@message
class DescribeAclsRequest:
    resource_type_filter: Int8
    resource_name_filter: Text | None = None
    pattern_type_filter: Int8 = since(1, default=LITERAL)
    principal_filter: Text | None = None
    host_filter: Text | None = None
    operation: Int8
    permission_type: Int8


@message
class Acl:
    principal: Text
    host: Text
    operation: Int8
    permission_type: Int8


@message
class AclResource:
    resource_type: Int8
    resource_name: Text
    pattern_type: Int8 = since(1, default=LITERAL)
    acls: Sequence[Acl]


@message
class DescribeAclsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    resources: Sequence[AclResource] = ()


@message
class AclCreation:
    resource_type: Int8
    resource_name: Text
    resource_pattern_type: Int8 = since(1, default=LITERAL)
    principal: Text
    host: Text
    operation: Int8
    permission_type: Int8


@message
class CreateAclsRequest:
    creations: Sequence[AclCreation]


@message
class AclCreationResult:
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class CreateAclsResponse:
    throttle_time_ms: Int32 = 0
    results: Sequence[AclCreationResult]


AclFilter = DescribeAclsRequest


@message
class DeleteAclsRequest:
    filters: Sequence[AclFilter]


@message
class DeletedAcl:
    error_code: Int16 = 0
    error_message: Text | None = None
    resource_type: Int8
    resource_name: Text
    pattern_type: Int8 = since(1, default=LITERAL)
    principal: Text
    host: Text
    operation: Int8
    permission_type: Int8


@message
class AclFilterResult:
    error_code: Int16 = 0
    error_message: Text | None = None
    matching_acls: Sequence[DeletedAcl] = ()


@message
class DeleteAclsResponse:
    throttle_time_ms: Int32 = 0
    filter_results: Sequence[AclFilterResult]
