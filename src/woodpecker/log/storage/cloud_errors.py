"""What obstore's exceptions mean: the one place that reads them.

The SDK folds most failures into one class and tells them apart in the text alone, so the HTTP status
and the kind of a transport error are read from there. Whatever is not recognised as definite leaves
a write's outcome unknown.
"""

import re
from collections.abc import Mapping
from urllib.parse import unquote, urlsplit

from obstore.exceptions import (
    AlreadyExistsError,
    BaseError,
    NotSupportedError,
    PermissionDeniedError,
    PreconditionError,
    UnauthenticatedError,
)

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.rules.store_errors import FeatureMissing, StoreRefused
from woodpecker.log.storage.checksums import WrongDigest
from woodpecker.log.storage.url import StoreSettings

SDK_ERRORS = (BaseError, FileNotFoundError, ValueError, OSError)

_STATUS = re.compile(r"status(?: code)?: (\d{3})\b")
# Of a request; of one key of many.
_CODE = re.compile(r"<Code>([^<]{1,80})</Code>|\(code: (\w{1,80})\)")
_MESSAGE = re.compile(r"<Message>([^<\n]{1,300})")
_KIND = re.compile(r"HttpError \{\s*kind: (\w+)")
_DELETED = re.compile(r"<Deleted>\s*<Key>([^<&]+)</Key>")
_ENDPOINT = re.compile(r"https?://[^/\s?]+")
_ASKED = re.compile(r"Error performing \w+ (https?://\S+|REDACTED) in ")
_TOKEN_FAILED = re.compile(
    r"Error performing token request|Error getting token response|token file |get-access-token'"
    r"|Invalid AssumeRoleWithWebIdentity response"
)
_TOKEN_SERVICE = "the token service"  # noqa: S105  not a password
# The SDK passes on only the text of an error of ``cloud_botocore``, which has one of these tags.
PROFILE_FAILED, NO_KEYS_NOW = "ProfileFailed", "NoKeysNow"
_OF_PROFILE = re.compile(rf"<({PROFILE_FAILED}|{NO_KEYS_NOW})>(.*?)</\1>")
_STS_TRY_LATER = ("Throttling", "IDPCommunicationError", "InvalidIdentityToken")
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
_WRONG_REGION = ("IllegalLocationConstraintException", "InvalidRegion", "InvalidRegionName")
_TRY_LATER = ("RequestTimeout", "SlowDown", "ServerBusy", "InternalError", "ServiceUnavailable")
_WRONG_DIGEST = (
    "BadDigest",
    "InvalidDigest",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
)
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
    "gs": "set GOOGLE_APPLICATION_CREDENTIALS or the option service_account to the key file of a "
    "service account",
    "az": "set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY (or a SAS token)",
    "oss": "set OSS_ACCESS_KEY_ID, OSS_ACCESS_KEY_SECRET and OSS_REGION",
    "cos": "set COS_SECRET_ID, COS_SECRET_KEY and COS_REGION",
}
_ROLE_HELP = {
    "s3": "check that the machine's role can be reached: a container on EC2 needs a hop limit of "
    "2 (aws ec2 modify-instance-metadata-options --http-put-response-hop-limit 2)",
    "gs": "check that the metadata server, which gives the machine's identity, can be reached",
    "az": "check that the metadata service, which gives the machine's identity, can be reached",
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
class Login:
    """What is known about the credentials of a failed request.

    Attributes:
        is_let_in: they have worked before, so a refusal may be temporary.
        has_keys: they were given, so the SDK does not ask for the machine's role.
    """

    is_let_in: bool
    has_keys: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """One exception of the SDK, taken apart."""

    status: int  # HTTP status, 0 if there was no answer
    code: str  # the service's own error code, or ""
    kind: str  # transport error: Connect, Timeout, Request, ... or ""
    is_of_one_key: bool  # a bulk delete was accepted, and its response names a key that failed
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
    number, name = int(status[1]) if status else 0, (code[1] or code[2]) if code else ""
    is_of_one_key = number in (0, 200) and bool(name)
    if is_of_one_key and name.isdecimal():  # Azure gives each deletion of a batch its own status.
        number, name = int(name), ""
    return Failure(
        status=number,
        code=name,
        is_of_one_key=is_of_one_key,
        kind=kind[1] if kind else "",
        text=text,
    )


def begins_beyond_end(error: BaseException) -> bool:
    """True if a range was asked for that begins at or behind the object's end."""
    text = str(error)
    # MinIO answers for the end of an empty object with a range that the SDK cannot parse.
    return take_apart(error).status == 416 or "StartTooLarge" in text or "bytes 0--1/0" in text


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


def names_checksum(error: BaseException) -> bool:
    """True if the service's reason for a refusal mentions a checksum."""
    return "checksum" in take_apart(error).reason.lower()


def has_wrong_digest(error: BaseException) -> bool:
    """True if a write was refused because its bytes do not have the checksum that it carried."""
    failure = take_apart(error)
    return failure.status == 400 and failure.code in _WRONG_DIGEST


def lacks_bulk_delete(error: InvalidRequest, settings: StoreSettings) -> bool:
    """True if a deletion failed because a server of S3's protocol does not implement the request."""
    cause = error.__cause__
    is_s3 = settings.scheme not in ("gs", "az")
    return is_s3 and cause is not None and take_apart(cause).status == 501


def _issuer_that_failed(failure: Failure, settings: StoreSettings, *, has_keys: bool) -> str:
    """Return who was asked for credentials if that request is the one that failed, or else ""."""
    asked = _ASKED.search(failure.text)
    url = asked[1] if asked else ""
    if _TOKEN_FAILED.search(failure.text.partition(" - ")[0]):
        return found[0] if (found := _ENDPOINT.match(url)) else _TOKEN_SERVICE
    # Only for S3 does the SDK fail to say so. There it hides only the URL of STS, whereas for Azure
    # it hides that of every request with a SAS token.
    if settings.scheme != "s3" or not url:
        return ""
    if (found := _ENDPOINT.match(url)) is None:
        return _TOKEN_SERVICE
    return "" if has_keys or _is_of_bucket(url, settings) else found[0]


def _is_of_bucket(url: str, settings: StoreSettings) -> bool:
    """Return whether a URL lies at the endpoint of an S3 bucket."""
    asked, endpoint = urlsplit(url), urlsplit(settings.endpoint)
    host = asked.hostname or ""
    if not settings.endpoint:
        return host.endswith(".amazonaws.com")
    if host not in (endpoint.hostname, f"{settings.bucket.lower()}.{endpoint.hostname}"):
        return False
    if asked.port and endpoint.port and asked.port != endpoint.port:
        return False
    is_in_path = not (settings.cname or settings.virtual_host)
    return not is_in_path or settings.bucket in unquote(asked.path).split("/")


def _map_credentials(
    failure: Failure, settings: StoreSettings, login: Login
) -> WoodpeckerError | None:
    """Return the error of a request that was never sent for lack of credentials, or else None."""
    if found := _OF_PROFILE.search(failure.text):
        if login.is_let_in or found[1] == NO_KEYS_NOW:
            return Unavailable(
                f"{settings.url}: no credentials now from {found[2]}; try again later"
            )
        advice = "check it with `aws sts get-caller-identity`, after `aws sso login` if it has that"
        return StoreRefused(f"{settings.url}: no credentials from {found[2]}; {advice}")
    issuer = _issuer_that_failed(failure, settings, has_keys=login.has_keys)
    if not issuer:
        return None
    # A metadata service that cannot be reached means that this machine has no role.
    is_absent = not failure.status and issuer != _TOKEN_SERVICE
    if login.is_let_in or failure.code in _STS_TRY_LATER or (failure.may_pass and not is_absent):
        return Unavailable(
            f"{settings.url}: {issuer} gives no credentials now ({failure.reason}); try again later"
        )
    answer = f" ({issuer} answers {failure.reason})" if failure.status else ""
    advice = _CREDENTIALS_HELP[settings.scheme]
    if failure.kind == "Timeout":
        advice += f", or {_ROLE_HELP[settings.scheme]}"
    return StoreRefused(f"{settings.url}: no credentials found{answer}; {advice}")


def _advice_after_timeout(error: BaseException, settings: StoreSettings, login: Login) -> str:
    """Our own time limit does not show whether the bucket or the metadata service was silent."""
    if not isinstance(error, TimeoutError) or login.is_let_in or login.has_keys:
        return ""
    return f". No keys are set and no request has succeeded yet, so {_ROLE_HELP[settings.scheme]}"


def _map_refusal(
    error: BaseException, failure: Failure, settings: StoreSettings, *, is_let_in: bool
) -> WoodpeckerError | None:
    """Return the error of a call that the bucket refused for a known reason, or else None."""
    where = settings.url
    if any(mark in failure.text for mark in _BUCKET_MISSING):
        create = _CREATE_BUCKET[settings.scheme].format(settings.bucket)
        # If a bucket in use vanishes, callers must not conclude that a log or topic was deleted.
        return (StoreRefused if is_let_in else BucketNotFound)(
            f"{where}: the bucket {settings.bucket} does not exist; create it: {create}"
        )
    if failure.code in _BY_CODE:
        passes, advice = _BY_CODE[failure.code]
        kind = Unavailable if passes else StoreRefused
        return kind(f"{where}: {failure.reason}; {advice}")
    denied = isinstance(error, PermissionDeniedError | UnauthenticatedError)
    if denied or failure.status in (401, 403) or failure.code in (*_BAD_CREDENTIALS, *_DENIED):
        text = (
            f"{where}: the credentials are refused ({failure.reason}); {_CREDENTIALS_HELP[settings.scheme]}, and "
            "check the permissions on the bucket"
        )
        has_run_out = is_let_in and failure.code in _BAD_CREDENTIALS
        return Unavailable(text) if has_run_out else StoreRefused(text)
    return _map_status(error, failure, where, is_let_in=is_let_in)


def _map_status(
    error: BaseException, failure: Failure, where: str, *, is_let_in: bool
) -> WoodpeckerError | None:
    if isinstance(error, NotSupportedError) or failure.status == 501:
        return FeatureMissing(f"{where}: this store lacks a required feature: {failure.reason}")
    is_bare_redirect = _BARE_REDIRECT in failure.text
    is_redirect = is_bare_redirect or (300 <= failure.status < 400 and failure.status != 304)
    if is_redirect or failure.code in _WRONG_REGION:
        reason = "the request was redirected" if is_bare_redirect else failure.reason
        return StoreRefused(
            f"{where}: the bucket is in another region or at another endpoint ({reason}); set "
            "region or endpoint, for example by adding ?region=eu-west-1 to the URL"
        )
    if has_wrong_digest(error):
        return WrongDigest(
            f"{where}: the bucket got other bytes than were sent, and did not act on them "
            f"({failure.reason}); check the proxies on the way"
        )
    if failure.status == 429:
        return Unavailable(f"{where}: {failure.reason}: too many requests; try again later")
    if failure.status == 400 and not failure.code and is_let_in:  # a HEAD has no room for a reason
        return Unavailable(
            f"{where}: HTTP 400, which may mean that the credentials have expired; try again later"
        )
    if failure.status in (400, 405, 411, 413) and not failure.may_pass:
        return StoreRefused(f"{where}: the request is refused: {failure.reason}")
    return None


def map_read(
    error: BaseException, what: str, settings: StoreSettings, login: Login
) -> WoodpeckerError:
    """The error of a read, listing or deletion. ``settings`` must have the endpoint in use."""
    failure = take_apart(error)
    if (unsent := _map_credentials(failure, settings, login)) is not None:
        return unsent
    refusal = _map_refusal(error, failure, settings, is_let_in=login.is_let_in)
    if refusal is not None:
        return refusal
    if isinstance(error, FileNotFoundError) or failure.status == 404:
        return NotFound(f"{settings.url}: no object {what}")
    advice = _advice_after_timeout(error, settings, login)
    return Unavailable(f"{settings.url}: {what}: {failure.reason}; try again later{advice}")


def map_write(
    error: BaseException,
    key: str,
    settings: StoreSettings,
    login: Login,
    *,
    etag: str = "",
) -> WoodpeckerError:
    """The error of a ``create`` (no etag), ``replace`` (etag) or stream write of ``key``."""
    failure = take_apart(error)
    if (unsent := _map_credentials(failure, settings, login)) is not None:
        return unsent
    where = f"{settings.url}: {key}"
    if failure.code in _BY_CODE:  # some come with the status of a failed condition
        refusal = _map_refusal(error, failure, settings, is_let_in=login.is_let_in)
        assert refusal is not None
        return refusal
    is_taken = failure.code in _TAKEN
    if failure.status == 409 and settings.scheme != "az" and not is_taken:
        # a rival write is under way, and it may fail: the key may be taken or free (Azure says so
        # when the key is taken)
        return OutcomeUnknown(f"{where}: {failure.reason}; read the object before writing again")
    if is_taken or isinstance(error, AlreadyExistsError):
        return AlreadyExists(f"{where}: the object already exists")
    refusal = _map_refusal(error, failure, settings, is_let_in=login.is_let_in)
    if refusal is not None:
        return refusal
    absent = isinstance(error, FileNotFoundError) or failure.status == 404
    if isinstance(error, PreconditionError) or failure.status == 412 or (etag and absent):
        return Conflict(f"{where}: the object is not at version {etag}")
    if failure.status == 0 and failure.kind == "Connect":
        return Unavailable(f"{where}: {failure.reason}; nothing was sent: try again later")
    advice = _advice_after_timeout(error, settings, login)
    return OutcomeUnknown(f"{where}: {failure.reason}; it may or may not be written{advice}")
