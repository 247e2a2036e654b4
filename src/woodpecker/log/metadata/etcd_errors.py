"""What a failed call to etcd means: refused for good, refused for now, or unknown."""

from grpc import StatusCode
from grpc.aio import AioRpcError

from woodpecker.errors import (
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.rules.store_errors import StoreRefused

NEVER_AS_MADE = (
    StatusCode.INVALID_ARGUMENT,
    StatusCode.PERMISSION_DENIED,
    StatusCode.UNAUTHENTICATED,
    StatusCode.FAILED_PRECONDITION,
    StatusCode.UNIMPLEMENTED,
    StatusCode.OUT_OF_RANGE,  # a revision that was compacted
)

# Said before a request is proposed to the cluster (etcd's v3rpc interceptor and raft queue). Every
# other error may come after that; "database space exceeded" even comes with an applied write.
NOT_PROPOSED = (
    (StatusCode.UNAVAILABLE, "no leader"),
    (StatusCode.RESOURCE_EXHAUSTED, "too many requests"),
)


def needs_login(error: AioRpcError, *, had_token: bool) -> bool:
    """Return whether a new login may help. If so, the request was not applied."""
    if error.code() is StatusCode.INVALID_ARGUMENT:
        return any(text in _details(error) for text in ("auth store is old", "user name is empty"))
    if error.code() is StatusCode.PERMISSION_DENIED:
        # Without a token, etcd takes the name in the client's certificate for the user.
        return not had_token
    return error.code() is StatusCode.UNAUTHENTICATED


def has_no_logins(error: AioRpcError) -> bool:
    """Return whether a login failed only because etcd accepts everybody."""
    return "authentication is not enabled" in _details(error)


def is_node_failure(error: AioRpcError) -> bool:
    """Return whether a connection to another node of the cluster might do better."""
    return error.code() in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)


def map_error(error: AioRpcError, endpoint: str, *, repeatable: bool) -> WoodpeckerError:
    """The error to raise instead of ``error``; for a ``repeatable`` request nothing is unknown."""
    code, details = error.code(), _details(error)
    what = f"etcd at {endpoint}: {code.name}: {details}"
    if code in NEVER_AS_MADE:
        return StoreRefused(f"{what}; check the user, password, permissions, prefix and address")
    if code is StatusCode.NOT_FOUND:  # only leases are ever not found
        return NotFound(f"{what}; acquire the lease again")
    refused = any(code is known and text in details for known, text in NOT_PROPOSED)
    if refused or repeatable:
        return Unavailable(f"{what}; try again{_advice(details)}")
    return OutcomeUnknown(
        f"{what}; the write may or may not take effect: read the key and decide{_advice(details)}"
    )


def _advice(details: str) -> str:
    if "database space exceeded" in details:
        return " (etcd is full: compact and defragment it, then disarm its NOSPACE alarm)"
    return ""


def _details(error: AioRpcError) -> str:
    return error.details() or ""
