"""The messages that describe and change the SCRAM credentials of users."""

from collections.abc import Sequence

from woodpecker.kafka.wire.tables import Blob, Int8, Int16, Int32, Text, message


@message
class UserName:
    name: Text


@message
class DescribePasswordsRequest:
    users: Sequence[UserName] | None = None


@message
class CredentialInfo:
    mechanism: Int8
    iterations: Int32


@message
class DescribedUser:
    user: Text
    error_code: Int16 = 0
    error_message: Text | None = None
    credential_infos: Sequence[CredentialInfo] = ()


@message
class DescribePasswordsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    results: Sequence[DescribedUser] = ()


@message
class PasswordDeletion:
    name: Text
    mechanism: Int8


@message
class PasswordUpsertion:
    name: Text
    mechanism: Int8
    iterations: Int32
    salt: Blob
    salted_password: Blob


@message
class AlterPasswordsRequest:
    deletions: Sequence[PasswordDeletion] = ()
    upsertions: Sequence[PasswordUpsertion] = ()


@message
class AlteredUser:
    user: Text
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class AlterPasswordsResponse:
    throttle_time_ms: Int32 = 0
    results: Sequence[AlteredUser]
