"""What obstore's exceptions mean: the one place that reads them.

The SDK folds most failures into one class and tells them apart in the text alone, so the HTTP status
and the kind of a transport error are read from there. Whatever is not recognised as definite leaves
a write's outcome unknown.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from obstore.exceptions import (
    AlreadyExistsError,
    BaseError,
    NotSupportedError,
    PermissionDeniedError,
    PreconditionError,
    UnauthenticatedError,
)

from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.storage.url import StoreSettings

SDK_ERRORS = (BaseError, FileNotFoundError, ValueError, OSError)

_STATUS = re.compile(r"status(?: code)?: (\d{3})\b")
# Of a request; of one key of many.
_CODE = re.compile(r"<Code>([^<]{1,80})</Code>|\(code: (\w{1,80})\)")
_MESSAGE = re.compile(r"<Message>([^<\n]{1,300})")
_KIND = re.compile(r"HttpError \{\s*kind: (\w+)")
_DELETED = re.compile(r"<Deleted>\s*<Key>([^<&]+)</Key>")
_ENDPOINT = re.compile(r"https?://[^/\s?]+")
_ASKED = re.compile(r"Error performing \w+ (https?://[^/\s]+)(\S*) in ")
# S3 answers a request to the wrong region with a 301 without Location, whose status the SDK drops.
_BARE_REDIRECT = "BareRedirect"
NO_BULK_DELETE = (
    "it has no bulk delete (POST ?delete): set AWS_DISABLE_BULK_DELETE=true for all processes, "
    "which then delete objects one by one"
)
_BUCKET_MISSING = (
    "NoSuchBucket", "ContainerNotFound", "specified bucket does not exist",
    "specified container does not exist",
)  # fmt: skip
_BAD_CREDENTIALS = (
    "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken", "TokenRefreshRequired",
    "AuthorizationHeaderMalformed", "AuthenticationFailed", "MissingCredentials", "SecurityTokenExpired",
)  # fmt: skip
_TAKEN = ("FileAlreadyExists", "ObjectAlreadyExists")  # of OSS and COS
_DENIED = ("AccessDenied", "AllAccessDisabled", "AuthorizationPermissionMismatch")
_TRY_LATER = ("RequestTimeout", "SlowDown", "ServerBusy", "InternalError", "ServiceUnavailable")
_WANTS_CHECKSUM = re.compile(r"Content-MD5|x-amz-checksum", re.IGNORECASE)

# Services use few statuses for many things. True: it may pass. The request was not carried out.
_ARCHIVED = "it is archived: restore it, and keep logs in a class that can be read at once"
_KEPT = "a retention policy forbids changing it: use a prefix that it does not cover"
_BY_CODE: Mapping[str, tuple[bool, str]] = {
    "RequestTimeTooSkewed": (True, "the clock of this machine is wrong: set it"),
    "ContainerBeingDeleted": (True, "the container is being deleted"),
    "LeaseIdMissing": (True, "another program holds a lease on the object: let it break the lease"),
    "InvalidObjectState": (False, _ARCHIVED),
    "BlobArchived": (False, _ARCHIVED),
    "BlobBeingRehydrated": (True, "it is archived, and being restored"),
    "BlobImmutableDueToPolicy": (False, _KEPT),
    "ObjectLocked": (False, _KEPT),
    "ObjectImmutable": (False, _KEPT),
    "AccountIsDisabled": (False, "the account is disabled"),
    "ContainerDisabled": (False, "the container is disabled"),
}

_CREDENTIALS_HELP = {
    "s3": "set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION (or AWS_PROFILE)",
    "gs": "set GOOGLE_APPLICATION_CREDENTIALS or the option service_account",
    "az": "set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY (or a SAS token)",
    "oss": "set OSS_ACCESS_KEY_ID, OSS_ACCESS_KEY_SECRET and OSS_REGION",
    "cos": "set COS_SECRET_ID, COS_SECRET_KEY and COS_REGION",
}
_CREATE_BUCKET = {
    "s3": "aws s3 mb s3://{}",
    "gs": "gcloud storage buckets create gs://{}",
    "az": "az storage container create --name {}",
    "oss": "ossutil mb oss://{}",
    "cos": "coscli mb cos://{}",
}


class BucketNotFound(NotFound):
    """Not an object but the whole bucket is missing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """One exception of the SDK, taken apart."""

    status: int  # HTTP status, 0 if there was no answer
    code: str  # the service's own error code, or ""
    kind: str  # transport error: Connect, Timeout, Request, ... or ""
    text: str

    @property
    def reason(self) -> str:
        """One line for messages."""
        if self.status:
            said = _MESSAGE.search(self.text)
            sentence = f": {said[1].strip()}" if said else ""
            return f"HTTP {self.status} {self.code}".rstrip() + sentence
        line = self.text.split("\n", 1)[0]
        where = _ENDPOINT.search(line)
        # only the last part: the text before it repeats the URL, and what was asked is known
        return f"{where[0] if where else 'the store'}: {line.rpartition(' - ')[2]}"[:300]

    @property
    def is_throttled(self) -> bool:
        """Whether the service asks for fewer requests."""
        return self.status in (429, 503) or self.code in ("SlowDown", "ServerBusy")

    @property
    def is_of_one_key(self) -> bool:
        """Whether a bulk delete was accepted, and its response names a key that failed."""
        return self.status in (0, 200) and bool(self.code)

    @property
    def may_pass(self) -> bool:
        """True if the same request may succeed later."""
        if self.status:
            return self.status >= 500 or self.status in (408, 429) or self.code in _TRY_LATER
        return True


def take_apart(error: BaseException) -> Failure:
    text = str(error)
    status = _STATUS.search(text)
    code = _CODE.search(text)
    kind = _KIND.search(text)
    return Failure(
        status=int(status[1]) if status else 0,
        code=(code[1] or code[2]) if code else "",
        kind=kind[1] if kind else "",
        text=text,
    )


def begins_beyond_end(error: BaseException) -> bool:
    """True if a range was asked for that begins at or behind the object's end."""
    text = str(error)
    return take_apart(error).status == 416 or "StartTooLarge" in text


def deleted_paths(error: BaseException) -> set[str]:
    """Return what a failed bulk delete did delete, if the SDK quotes the response."""
    return set(_DELETED.findall(str(error)))


def may_need_renewal(error: BaseException) -> bool:
    """True if the request was refused, and may not be with newer keys, tokens or certificates."""
    failure = take_apart(error)
    return (
        isinstance(error, PermissionDeniedError | UnauthenticatedError)
        or failure.status in (401, 403)
        or (failure.status == 400 and failure.code in ("", *_BAD_CREDENTIALS))  # "": of a HEAD
        or (failure.kind == "Connect" and "certificate" in failure.text)
    )


def wants_checksum(error: BaseException) -> bool:
    """True if the request was refused for want of a checksum: the bucket has Object Lock."""
    return take_apart(error).status == 400 and _WANTS_CHECKSUM.search(str(error)) is not None


def lacks_bulk_delete(error: InvalidRequest, settings: StoreSettings) -> bool:
    """True if a deletion failed because a server of S3's protocol does not implement the request."""
    cause = error.__cause__
    is_s3 = settings.scheme not in ("gs", "az")
    return is_s3 and cause is not None and take_apart(cause).status == 501


def _of_credentials(failure: Failure, settings: StoreSettings) -> str:
    """Where credentials were asked for, if it is that what failed; else ""."""
    asked = _ASKED.search(failure.text)
    if asked is None or settings.bucket in asked[0]:
        return ""
    return asked[1]


def map_refusal(
    error: BaseException, failure: Failure, settings: StoreSettings, *, is_let_in: bool = False
) -> WoodpeckerError | None:
    """The error of a call that was not carried out for a known reason; else None.

    Args:
        is_let_in: the credentials have worked before: when they are refused now, others may come.
    """
    where = settings.url
    asked = _of_credentials(failure, settings)
    if asked:
        if is_let_in or (failure.status and failure.may_pass):
            return Unavailable(
                f"{where}: {asked} gives no credentials now ({failure.reason}); try again later"
            )
        return InvalidRequest(
            f"{where}: no credentials found; {_CREDENTIALS_HELP[settings.scheme]}"
        )
    if any(mark in failure.text for mark in _BUCKET_MISSING):
        create = _CREATE_BUCKET[settings.scheme].format(settings.bucket)
        return BucketNotFound(
            f"{where}: the bucket {settings.bucket} does not exist; create it: {create}"
        )
    if failure.code in _BY_CODE:
        passes, advice = _BY_CODE[failure.code]
        kind = Unavailable if passes else InvalidRequest
        return kind(f"{where}: {failure.reason}; {advice}")
    denied = isinstance(error, PermissionDeniedError | UnauthenticatedError)
    if denied or failure.status in (401, 403) or failure.code in (*_BAD_CREDENTIALS, *_DENIED):
        text = (
            f"{where}: the credentials are refused ({failure.reason}); {_CREDENTIALS_HELP[settings.scheme]}, and "
            "check the permissions on the bucket"
        )
        has_run_out = is_let_in and failure.code in _BAD_CREDENTIALS
        return Unavailable(text) if has_run_out else InvalidRequest(text)
    return _map_status(error, failure, where, is_let_in=is_let_in)


def _map_status(
    error: BaseException, failure: Failure, where: str, *, is_let_in: bool
) -> WoodpeckerError | None:
    if isinstance(error, NotSupportedError) or failure.status == 501:
        return InvalidRequest(f"{where}: this store lacks a required feature: {failure.reason}")
    is_bare_redirect = _BARE_REDIRECT in failure.text
    if is_bare_redirect or (300 <= failure.status < 400 and failure.status != 304):
        reason = "the request was redirected" if is_bare_redirect else failure.reason
        return InvalidRequest(
            f"{where}: the bucket is in another region or at another endpoint ({reason}); set "
            "region or endpoint, for example by adding ?region=eu-west-1 to the URL"
        )
    if failure.status == 429:
        return Unavailable(f"{where}: {failure.reason}: too many requests; try again later")
    if failure.status == 400 and not failure.code and is_let_in:  # a HEAD has no room for a reason
        return Unavailable(
            f"{where}: HTTP 400, which may mean that the credentials have expired; try again later"
        )
    if failure.status in (400, 405, 411, 413) and not failure.may_pass:
        return InvalidRequest(f"{where}: the request is refused: {failure.reason}")
    return None


def map_read(
    error: BaseException, what: str, settings: StoreSettings, *, is_let_in: bool = False
) -> WoodpeckerError:
    """The error of a read, listing or deletion."""
    failure = take_apart(error)
    refusal = map_refusal(error, failure, settings, is_let_in=is_let_in)
    if refusal is not None:
        return refusal
    if isinstance(error, FileNotFoundError) or failure.status == 404:
        return NotFound(f"{settings.url}: no object {what}")
    return Unavailable(f"{settings.url}: {what}: {failure.reason}; try again later")


def map_write(
    error: BaseException,
    key: str,
    settings: StoreSettings,
    *,
    etag: str = "",
    is_let_in: bool = False,
) -> WoodpeckerError:
    """The error of a ``create`` (no etag), ``replace`` (etag) or stream write of ``key``."""
    failure = take_apart(error)
    where = f"{settings.url}: {key}"
    if failure.code in _BY_CODE:  # some come with the status of a failed condition
        refusal = map_refusal(error, failure, settings, is_let_in=is_let_in)
        assert refusal is not None
        return refusal
    if failure.code in _TAKEN:
        return AlreadyExists(f"{where}: the object already exists")
    if failure.status == 409 and settings.scheme != "az":
        # a rival write is under way, and it may fail: the key may be taken or free (Azure says so
        # when the key is taken)
        return OutcomeUnknown(f"{where}: {failure.reason}; read the object before writing again")
    if isinstance(error, AlreadyExistsError):
        return AlreadyExists(f"{where}: the object already exists")
    refusal = map_refusal(error, failure, settings, is_let_in=is_let_in)
    if refusal is not None:
        return refusal
    absent = isinstance(error, FileNotFoundError) or failure.status == 404
    if isinstance(error, PreconditionError) or failure.status == 412 or (etag and absent):
        return Conflict(f"{where}: the object is not at version {etag}")
    if failure.status == 0 and failure.kind == "Connect":
        return Unavailable(f"{where}: {failure.reason}; nothing was sent: try again later")
    return OutcomeUnknown(f"{where}: {failure.reason}; it may or may not be written")
