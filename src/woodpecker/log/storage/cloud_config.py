"""From ``StoreSettings`` and the environment to an obstore store.

obstore reads ``AWS_*``, ``AZURE_*`` and ``GOOGLE_*`` by itself, and some of them would beat what it is told. So
keys are handed over by a function, which it prefers to everything else, and what a URL says is set under each name
that competes with it. Where neither helps, the variable is refused by name.
"""

import ipaddress
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import urlsplit

from obstore.exceptions import BaseError
from obstore.store import AzureStore, GCSStore, S3Store

from woodpecker.base.host.pem import CERTIFICATE, read_pem
from woodpecker.base.runtime.retry import LIMIT_MS
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage import cloud_container
from woodpecker.log.storage.checksums import Checksum
from woodpecker.log.storage.cloud_forbidding import SERVICES, as_s3, headers_of, is_address
from woodpecker.log.storage.cloud_policy import FIRST_THROTTLED_PAUSE_MS
from woodpecker.log.storage.cloud_profile import AwsProfile, read_location, read_profile
from woodpecker.log.storage.url import StoreSettings

if TYPE_CHECKING:
    from obstore.store import ClientConfig, RetryConfig

SdkStore = S3Store | GCSStore | AzureStore

COMPLETION_MS = 30 * 60_000
_WEB = ("http://", "https://")
_URL_CHARACTERS = re.compile(r"[\w.~:/?#\[\]@!$&'()*+,;=%-]+", re.ASCII)
_S3_ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_GCS_KEYS = ("GOOGLE_SERVICE_ACCOUNT_KEY", "GOOGLE_BEARER_TOKEN")
_GCS_ACCOUNTS = (*_GCS_KEYS, "GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH")
_KEY_VARIABLES = {
    "gs": (*_GCS_ACCOUNTS, "GOOGLE_APPLICATION_CREDENTIALS"),
    "az": (
        "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY", "AZURE_STORAGE_MASTER_KEY",
        "AZURE_STORAGE_SAS_KEY", "AZURE_STORAGE_SAS_TOKEN", "AZURE_STORAGE_TOKEN",
        "AZURE_CLIENT_SECRET", "AZURE_STORAGE_CLIENT_SECRET",
    ),
}  # fmt: skip
_ARCHIVES: Mapping[str, tuple[str, ...]] = {
    "s3": ("GLACIER", "DEEP_ARCHIVE"),
    "gs": (),
    "az": ("ARCHIVE",),
    "oss": ("GLACIER", "DEEP_ARCHIVE", "ARCHIVE", "COLDARCHIVE", "DEEPCOLDARCHIVE"),
    "cos": ("GLACIER", "DEEP_ARCHIVE", "ARCHIVE"),
}

# The SDK stops retrying once this many time limits have passed since the first try. It signs a
# request only once, and advises staying below five minutes.
RETRY_TIME_LIMITS = 4
LEAST_RETRY_MS = 60_000
# A well-formed checksum, but not that of a probe.
_WRONG_CRC = {"x-amz-checksum-crc64nvme": "Lb1nAmRU5LE="}


def open_store(
    settings: StoreSettings,
    env: Mapping[str, str],
    *,
    retries: int,
    checksum: bool = False,
    creates: bool = False,
    crc: Checksum | None = None,
) -> SdkStore:
    """Build the SDK's store; nothing is sent yet.

    Args:
        checksum: send one with each write to S3; buckets with Object Lock want it.
        creates: for new objects only, where a header says so instead of a condition.
        crc: send a CRC64NVME with each write to S3, in place of any other checksum.
    Raises:
        InvalidRequest: settings that cannot work.
    """
    if settings.storage_class.upper() in _ARCHIVES[settings.scheme]:
        raise InvalidRequest(
            f"{settings.url}: objects in the storage class {settings.storage_class} must be restored before they can "
            "be read: choose a class with immediate access"
        )
    retry_ms = max(LEAST_RETRY_MS, RETRY_TIME_LIMITS * settings.timeout_ms)
    retry_config: RetryConfig = {
        "max_retries": retries,
        "retry_timeout": timedelta(milliseconds=retry_ms),
        "backoff": {
            "init_backoff": timedelta(milliseconds=FIRST_THROTTLED_PAUSE_MS),
            "max_backoff": timedelta(milliseconds=LIMIT_MS),
            "base": 2,
        },
    }
    try:
        algorithm = "SHA256" if checksum else ""
        if settings.scheme == "s3" and crc == "wrong":
            with _without_variable("AWS_CHECKSUM_ALGORITHM"):
                return _s3(settings, env, retry_config, algorithm="", headers=_WRONG_CRC)
        if settings.scheme == "s3":
            return _s3(settings, env, retry_config, algorithm="CRC64NVME" if crc else algorithm)
        if settings.scheme in SERVICES:
            headers = headers_of(settings, creates=creates)
            found = as_s3(settings, env)
            return _s3(found, {}, retry_config, algorithm=algorithm, headers=headers)
        if settings.scheme == "gs":
            return _gcs(settings, env, retry_config)
        return _azure(settings, env, retry_config)
    except (BaseError, ValueError, OSError) as error:
        reason = str(error).split("\n", 1)[0]
        if "unknown variant" in reason and settings.scheme == "gs":
            reason += (
                "; give the key file of a service account, or unset "
                "GOOGLE_APPLICATION_CREDENTIALS to use the machine's identity"
            )
        raise InvalidRequest(f"{settings.url}: the settings are refused: {reason}") from error


@contextmanager
def _without_variable(name: str) -> Iterator[None]:
    """Hide a variable from the SDK, which has no setting that turns it off."""
    value = os.environ.pop(name, None)
    try:
        yield
    finally:
        if value is not None:
            os.environ[name] = value


def is_aws(settings: StoreSettings, env: Mapping[str, str]) -> bool:
    """True if signed requests go to AWS itself, so that no proxy can drop a header unnoticed."""
    host = urlsplit(endpoint_of(settings, env)).hostname
    is_there = host is None or host.endswith((".amazonaws.com", ".amazonaws.com.cn"))
    return settings.scheme == "s3" and is_there and not settings.anonymous


def can_prove(settings: StoreSettings, env: Mapping[str, str]) -> bool:
    """True if a checksum may prove an upload. A probe's wrong one would spoil a session of S3 Express."""
    return settings.scheme == "s3" and (is_aws(settings, env) or not is_express(settings))


def is_express(settings: StoreSettings) -> bool:
    """True for S3 directory buckets (Express One Zone), whose listings are not sorted."""
    return settings.express or (settings.scheme == "s3" and settings.bucket.endswith("--x-s3"))


def sorts_listings(settings: StoreSettings, env: Mapping[str, str]) -> bool:
    """True if listings come sorted by the bytes of the keys.

    S3 and GCS promise it. Compatible services often sort directories first, and so does Azure in accounts
    with hierarchical names, unless the user knows better.
    """
    compatible = settings.scheme in ("az", *SERVICES) or endpoint_of(settings, env)
    return not is_express(settings) and (settings.sorted_listing or not compatible)


def store_address(settings: StoreSettings, env: Mapping[str, str]) -> tuple[str, str, str]:
    """Return what identifies a store, because several servers may have a bucket of the same name."""
    return settings.url, endpoint_of(settings, env).rstrip("/"), settings.account


def endpoint_of(settings: StoreSettings, env: Mapping[str, str]) -> str:
    """Return the endpoint of the options, else of the environment, else of the AWS files."""
    if settings.endpoint or settings.scheme != "s3":
        return settings.endpoint
    named = _first(*(env.get(name) for name in _S3_ENDPOINTS))
    return named or read_location(settings.profile, env).endpoint


def has_keys(settings: StoreSettings, env: Mapping[str, str]) -> bool:
    """Return whether requests need no role, because credentials are given or none are sent."""
    given = (
        settings.access_key_id,
        settings.service_account,
        settings.account_key,
        settings.sas_token,
    )
    if settings.anonymous or any(given) or settings.scheme in SERVICES:
        return True
    if settings.scheme == "s3":
        profile = _keys(settings, env)
        return bool(profile.access_key_id or profile.for_botocore)
    return any(env.get(name) for name in _KEY_VARIABLES[settings.scheme])


def is_loopback(endpoint: str) -> bool:
    """True if the URL's host is this machine."""
    host = urlsplit(endpoint).hostname or ""
    if host == "localhost" or host.endswith(".localhost"):
        return True
    return is_address(endpoint) and ipaddress.ip_address(host).is_loopback


def _s3(
    settings: StoreSettings,
    env: Mapping[str, str],
    retry_config: RetryConfig,
    *,
    algorithm: str,
    headers: Mapping[str, str] | None = None,
) -> S3Store:
    profile = _keys(settings, env)
    endpoint = endpoint_of(settings, env)
    region = _first(settings.region, env.get("AWS_REGION"), env.get("AWS_DEFAULT_REGION"))
    if not region and settings.scheme == "s3":
        region = _region_of_files(settings, env, endpoint)
    private = not endpoint.startswith("http://") or is_loopback(endpoint)
    config: dict[str, Any] = {
        "region": region or "us-east-1",
        "unsigned_payload": private,
        "virtual_hosted_style_request": settings.virtual_host or settings.cname,
        "conditional_put": "etag",
        "s3_express": is_express(settings),
    }
    if algorithm:
        config["checksum_algorithm"] = algorithm
    if endpoint or settings.cname:
        full = _with_bucket(settings, endpoint)
        config |= {"endpoint": full, "aws_endpoint_url_s3": full}
    if settings.kms_key_id:
        if is_express(settings):
            raise InvalidRequest(
                f"{settings.url}: directory buckets take no kms_key_id: set the key as the bucket's default"
            )
        config |= {"server_side_encryption": "aws:kms", "sse_kms_key_id": settings.kms_key_id}
    if profile.for_botocore:
        from woodpecker.log.storage.cloud_botocore import keys_of  # noqa: PLC0415  optional

        credentials: dict[str, Any] = {"skip_signature": False}
        provider = keys_of(profile.for_botocore, config["region"], env)
    else:
        credentials = _s3_credentials(settings, profile) or _container_role(settings, env)
        provider = _s3_provider(credentials)
    client_options = _client_options(settings, env, endpoint)
    if headers:
        client_options["default_headers"] = dict(headers)
    return S3Store(
        settings.bucket,
        config=cast("Any", config | credentials),
        client_options=client_options,
        retry_config=retry_config,
        credential_provider=provider,
    )


def _region_of_files(settings: StoreSettings, env: Mapping[str, str], endpoint: str) -> str:
    """A URL with keys of its own takes the region of the files only together with their endpoint."""
    location = read_location(settings.profile, env)
    has_own_keys = settings.anonymous or settings.access_key_id
    goes_there = endpoint and endpoint == location.endpoint
    return location.region if goes_there or not has_own_keys else ""


def _with_bucket(settings: StoreSettings, endpoint: str) -> str:
    """Return the endpoint with the bucket in its host name, if the options ask for that."""
    if not endpoint:
        raise InvalidRequest(
            f"{settings.url}: cname=true needs endpoint=https://DOMAIN, the bucket's custom domain"
        )
    has_bucket = settings.cname or urlsplit(endpoint).netloc.startswith(f"{settings.bucket}.")
    if has_bucket or not settings.virtual_host:
        return endpoint
    if is_address(endpoint):
        raise InvalidRequest(
            f"{settings.url}: virtual_host=true needs an endpoint with a name, not {endpoint}"
        )
    return endpoint.replace("://", f"://{settings.bucket}.", 1)


def _keys(settings: StoreSettings, env: Mapping[str, str]) -> AwsProfile:
    # the order of the AWS command line: option, environment, web identity, files, then the machine's role
    if settings.anonymous or settings.access_key_id:
        return AwsProfile()
    if not settings.profile and env.get("AWS_ACCESS_KEY_ID"):
        return AwsProfile(
            access_key_id=env["AWS_ACCESS_KEY_ID"],
            secret_access_key=env.get("AWS_SECRET_ACCESS_KEY", ""),
            session_token=env.get("AWS_SESSION_TOKEN", ""),
        )
    if not settings.profile and env.get("AWS_WEB_IDENTITY_TOKEN_FILE"):
        if not env.get("AWS_ROLE_ARN"):
            raise InvalidRequest(
                f"{settings.url}: AWS_WEB_IDENTITY_TOKEN_FILE is set without AWS_ROLE_ARN, so "
                "requests would use another identity: set both or neither"
            )
        return AwsProfile()  # obstore takes that role
    return read_profile(settings.profile, env)


def _s3_credentials(settings: StoreSettings, profile: AwsProfile) -> dict[str, Any]:
    if settings.anonymous:
        return {"skip_signature": True}
    key_id = settings.access_key_id or profile.access_key_id
    secret = settings.secret_access_key or profile.secret_access_key
    if not key_id:
        return {}
    if not secret:
        raise InvalidRequest(
            f"{settings.url}: access key id {key_id} without its secret access key"
        )
    credentials = {
        "access_key_id": key_id,
        "secret_access_key": secret,
        "skip_signature": False,
    }
    token = settings.session_token or profile.session_token
    return credentials | ({"session_token": token} if token else {})


def _container_role(settings: StoreSettings, env: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of a container's role, if the SDK would not find it by itself."""
    address = cloud_container.overlooked_address(env)
    if not address:
        return {}
    if problem := _address_problem(address, settings, env) or cloud_container.token_problem(env):
        raise InvalidRequest(f"{settings.url}: {problem}")
    return cloud_container.container_config(address, env)


def _address_problem(address: str, settings: StoreSettings, env: Mapping[str, str]) -> str:
    name = cloud_container.ADDRESS
    if not _is_url(address):
        return f"{name} is not a URL: write https://host/path, or unset it"
    is_near = is_loopback(address) or urlsplit(address).hostname in cloud_container.AGENTS
    if address.startswith("http://") and not (is_near or _allows_http(settings, env)):
        return f"{name} would send keys over the network unencrypted: use https, or set allow_http=true"
    return ""


def _is_url(text: str) -> bool:
    try:
        parts = urlsplit(text)
        has_address = bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return has_address and text.startswith(_WEB) and _URL_CHARACTERS.fullmatch(text) is not None


def _allows_http(settings: StoreSettings, env: Mapping[str, str]) -> bool:
    return settings.allow_http or env.get("AWS_ALLOW_HTTP", "").lower() in ("true", "1")


def _s3_provider(credentials: Mapping[str, Any]) -> Any:  # noqa: ANN401  typed for stubs only
    """Static keys without the session token of others; None: obstore looks for a role."""
    if "access_key_id" not in credentials:
        return None
    found = {
        "access_key_id": credentials["access_key_id"],
        "secret_access_key": credentials["secret_access_key"],
        "token": credentials.get("session_token"),
        "expires_at": None,
    }
    return lambda: found


def _gcs(settings: StoreSettings, env: Mapping[str, str], retry_config: RetryConfig) -> GCSStore:
    _refuse_rivals(settings, env)
    config: dict[str, Any] = {}
    if settings.endpoint and settings.anonymous:
        # an emulator: skip_signature covers reads alone, this key makes the SDK ask for no token
        config["service_account_key"] = json.dumps({
            "gcs_base_url": settings.endpoint, "disable_oauth": True,
            "client_email": "", "private_key": "", "private_key_id": "",
        })  # fmt: skip
    elif settings.endpoint:
        config["base_url"] = settings.endpoint
    elif settings.anonymous:
        config["skip_signature"] = True
    if settings.service_account:
        config |= {"service_account": settings.service_account, "skip_signature": False}
    return GCSStore(
        settings.bucket,
        config=cast("Any", config),
        client_options=_client_options(settings, env, settings.endpoint),
        retry_config=retry_config,
    )


def _refuse_rivals(settings: StoreSettings, env: Mapping[str, str]) -> None:
    """Raises: InvalidRequest: a variable that obstore would follow against the options."""
    if not (settings.anonymous or settings.service_account):
        return
    said = "anonymous=true" if settings.anonymous else "service_account="
    rivals = _GCS_ACCOUNTS if settings.anonymous else _GCS_KEYS
    found = next((name for name in rivals if env.get(name)), None)
    if found is not None:
        raise InvalidRequest(
            f"{settings.url}: {said} and {found} contradict each other: unset {found}"
        )


def _azure(
    settings: StoreSettings, env: Mapping[str, str], retry_config: RetryConfig
) -> AzureStore:
    config: dict[str, Any] = {
        name: value
        for name, value in (
            ("endpoint", settings.endpoint),
            ("account_name", settings.account),
            ("account_key", settings.account_key),
            ("sas_key", settings.sas_token),
        )
        if value
    }
    provider = _azure_provider(settings)
    if settings.anonymous or provider is not None:
        config["skip_signature"] = settings.anonymous
    if settings.endpoint or settings.account:
        config["use_emulator"] = False
    return AzureStore(
        settings.bucket,
        config=cast("Any", config),
        client_options=_client_options(settings, env, settings.endpoint),
        retry_config=retry_config,
        credential_provider=provider,
    )


def _azure_provider(settings: StoreSettings) -> Any:  # noqa: ANN401  typed for stubs only
    """The key or token that the URL gives, whatever the environment has; None: it gives none."""
    if settings.anonymous or not (settings.account_key or settings.sas_token):
        return None
    found = (
        {"access_key": settings.account_key, "expires_at": None}
        if settings.account_key
        else {"sas_token": settings.sas_token.removeprefix("?"), "expires_at": None}
    )
    return lambda: found


def _client_options(settings: StoreSettings, env: Mapping[str, str], endpoint: str) -> ClientConfig:
    if endpoint and not (endpoint.startswith(_WEB) and urlsplit(endpoint).hostname):
        raise InvalidRequest(
            f"{settings.url}: the endpoint {endpoint!r} is not a URL: write https://host or http://host:port"
        )
    plain = endpoint.startswith("http://")
    if plain and not (_allows_http(settings, env) or is_loopback(endpoint)):
        raise InvalidRequest(
            f"{settings.url}: {endpoint} is not encrypted; use https, or set allow_http=true"
        )
    options: ClientConfig = {
        "allow_http": plain,
        "timeout": timedelta(milliseconds=settings.timeout_ms),
        "connect_timeout": timedelta(milliseconds=settings.connect_timeout_ms),
    }
    # S3 may take minutes to complete an upload while it sends whitespace, so the short limit applies
    # only to silence.
    if settings.read_timeout_ms:
        options["timeout"] = timedelta(milliseconds=max(settings.timeout_ms, COMPLETION_MS))
        options["read_timeout"] = timedelta(milliseconds=settings.read_timeout_ms)
    if settings.ca_file:
        options["root_certificate"] = read_pem(settings.ca_file, "ca_file", CERTIFICATE)
    return options


def _first(*values: str | None) -> str:
    return next((value for value in values if value), "")
