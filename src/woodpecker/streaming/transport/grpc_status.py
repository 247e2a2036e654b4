"""Converts between refusals and gRPC statuses.

The trailer ``wp-refusal-bin`` holds the whole refusal, and the status serves clients that do not
read it. A status without that trailer comes from gRPC itself or from a proxy.
"""

from collections.abc import Mapping

from google.protobuf.message import DecodeError
from grpc import StatusCode
from grpc.aio import AioRpcError

from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.transport.grpc_frames import decode_refusal, encode_refusal

TRAILER = "wp-refusal-bin"
LONGEST_DETAILS = 1000  # gRPC limits the size of headers

STATUS: Mapping[ErrorCode, StatusCode] = {
    ErrorCode.MOVED: StatusCode.FAILED_PRECONDITION,
    ErrorCode.LATER: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.UNKNOWN: StatusCode.UNKNOWN,
    ErrorCode.GAP: StatusCode.FAILED_PRECONDITION,
    ErrorCode.STALE_PRODUCER: StatusCode.ABORTED,
    ErrorCode.EXPIRED: StatusCode.ABORTED,
    ErrorCode.ABORTED: StatusCode.ABORTED,
    ErrorCode.CONDITION: StatusCode.FAILED_PRECONDITION,
    ErrorCode.GONE: StatusCode.NOT_FOUND,
    ErrorCode.INVALID: StatusCode.INVALID_ARGUMENT,
    ErrorCode.DENIED: StatusCode.PERMISSION_DENIED,
    ErrorCode.OUT_OF_RANGE: StatusCode.OUT_OF_RANGE,
    ErrorCode.FENCED: StatusCode.ABORTED,
    ErrorCode.CORRUPT: StatusCode.DATA_LOSS,
    ErrorCode.NOT_FOUND: StatusCode.NOT_FOUND,
    ErrorCode.EXISTS: StatusCode.ALREADY_EXISTS,
    ErrorCode.NOT_LEADER: StatusCode.FAILED_PRECONDITION,
    ErrorCode.UNAVAILABLE: StatusCode.UNAVAILABLE,
}

# gRPC returns these before a request has reached a service.
_BEFORE = {
    StatusCode.UNAUTHENTICATED: ErrorCode.DENIED,
    StatusCode.PERMISSION_DENIED: ErrorCode.DENIED,
    StatusCode.UNIMPLEMENTED: ErrorCode.INVALID,
}


def status_of(refusal: Refusal) -> tuple[StatusCode, str, tuple[tuple[str, bytes], ...]]:
    """Return the status code, details and trailers for a refusal."""
    details = refusal.message[:LONGEST_DETAILS]
    return STATUS[refusal.kind], details, ((TRAILER, encode_refusal(refusal)),)


def cause_of(error: AioRpcError) -> str:
    """Return why a connection failed, without the text that gRPC adds around the cause."""
    details = error.details() or error.code().name
    return details.rpartition("last error: ")[2].removeprefix("UNKNOWN: ")


def refusal_of(error: AioRpcError, what: str) -> Refusal:
    """Return the refusal for a failed call or stream, which ``what`` names in the message.

    The outcome is UNKNOWN unless the error proves otherwise.
    """
    for name, value in error.trailing_metadata() or ():
        if name == TRAILER and isinstance(value, bytes):
            try:
                return decode_refusal(value)
            except DecodeError:
                break
    code, details = error.code(), error.details() or ""
    kind = _BEFORE.get(code, ErrorCode.UNKNOWN)
    if kind is ErrorCode.UNKNOWN and "larger than max" in details:
        kind = ErrorCode.INVALID
    advice = (
        "it is not known whether it took effect"
        if kind is ErrorCode.UNKNOWN
        else "nothing was done"
    )
    if code is StatusCode.UNIMPLEMENTED:
        what += " (upgrade the server if it is older than this client)"
    return Refusal(kind=kind, message=f"{what}: {code.name}: {details}; {advice}")
