"""Alibaba OSS and Tencent COS: they speak S3, but refuse its conditions.

``If-None-Match`` and ``If-Match`` are answered with 501. A header of their own forbids to overwrite, which makes
creates safe as long as the bucket never had versions. Nothing replaces ``If-Match``: there is no compare-and-swap.
"""

import ipaddress
from collections.abc import Mapping
from dataclasses import field, replace
from urllib.parse import urlsplit

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage.url import Scheme, StoreSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """One of these services; names of variables in the order in which they count."""

    endpoint: str  # with the region's name to be filled in
    forbids: str  # the header of creates
    headers: Mapping[str, str] = field(default_factory=dict)  # of all requests
    keys: tuple[tuple[str, str, str], ...]  # id, secret and token belong together
    regions: tuple[str, ...]
    endpoints: tuple[str, ...] = ()


SERVICES: Mapping[Scheme, Service] = {
    "oss": Service(
        endpoint="https://s3.oss-{}.aliyuncs.com",
        forbids="x-oss-forbid-overwrite",
        # without it a range that ends behind the object is answered with the whole object
        headers={"x-oss-range-behavior": "standard"},
        keys=(
            ("OSS_ACCESS_KEY_ID", "OSS_ACCESS_KEY_SECRET", "OSS_SESSION_TOKEN"),
            (
                "ALIBABA_CLOUD_ACCESS_KEY_ID",
                "ALIBABA_CLOUD_ACCESS_KEY_SECRET",
                "ALIBABA_CLOUD_SECURITY_TOKEN",
            ),
        ),
        regions=("OSS_REGION",),
        endpoints=("OSS_ENDPOINT",),
    ),
    "cos": Service(
        endpoint="https://cos.{}.myqcloud.com",
        forbids="x-cos-forbid-overwrite",
        keys=(
            ("COS_SECRET_ID", "COS_SECRET_KEY", "COS_SESSION_TOKEN"),
            ("TENCENTCLOUD_SECRET_ID", "TENCENTCLOUD_SECRET_KEY", "TENCENTCLOUD_SESSION_TOKEN"),
        ),
        regions=("COS_REGION", "TENCENTCLOUD_REGION"),
    ),
}


def headers_of(settings: StoreSettings, *, creates: bool) -> dict[str, str]:
    """What a client of the service sends with every request.

    Args:
        creates: it makes nothing but new objects.
    """
    service = SERVICES[settings.scheme]
    return {**service.headers, **({service.forbids: "true"} if creates else {})}


def as_s3(settings: StoreSettings, env: Mapping[str, str]) -> StoreSettings:
    """The same place for a client of S3 that looks nowhere else.

    Raises:
        InvalidRequest: keys or region are missing.
    """
    service = SERVICES[settings.scheme]
    found = _with_keys(settings, service, env)
    region = settings.region or _first(env, service.regions)
    region = region.removeprefix("oss-")  # as it stands in names of endpoints
    endpoint = settings.endpoint
    if not (endpoint or settings.region):  # a region in the URL wins over an endpoint elsewhere
        endpoint = _first(env, service.endpoints)
    if not (region or endpoint):
        raise InvalidRequest(
            f"{settings.url}: no region: add ?region=... or set {service.regions[0]}"
        )
    if not (endpoint or settings.cname):
        endpoint = service.endpoint.format(region)
    elif endpoint and "://" not in endpoint:  # as the services' own tools have it
        endpoint = f"https://{endpoint}"
    return replace(
        found,
        region=region,
        endpoint=endpoint,
        virtual_host=not is_address(endpoint),  # the services take no bucket in the path
    )


def explain_overwrite(settings: StoreSettings) -> str:
    """Why creates overwrote an object."""
    return (
        f"{settings.url} has no create-if-absent: it overwrote an existing object in spite of "
        f"{SERVICES[settings.scheme].forbids}, which buckets with versioning ignore. Use a bucket that never "
        "had versioning"
    )


def explain_no_swap(settings: StoreSettings) -> str:
    """Why there are no records in the bucket, and what to give instead."""
    return (
        f"{settings.url} has no compare-and-swap, so metadata cannot be kept there: give "
        "metadata='etcd://host:2379/prefix', or metadata='file:///dir' for one machine (--metadata)"
    )


def _with_keys(settings: StoreSettings, service: Service, env: Mapping[str, str]) -> StoreSettings:
    if settings.anonymous or settings.access_key_id:
        return settings
    for key_id, secret, token in service.keys:
        if env.get(key_id):
            return replace(
                settings,
                access_key_id=env[key_id],
                secret_access_key=env.get(secret, ""),
                session_token=env.get(token, ""),
            )
    key_id, secret, _ = service.keys[0]
    raise InvalidRequest(f"{settings.url}: no credentials found; set {key_id} and {secret}")


def _first(env: Mapping[str, str], names: tuple[str, ...]) -> str:
    return next((env[name] for name in names if env.get(name)), "")


def is_address(endpoint: str) -> bool:
    """Return whether the host of a URL is an IP address."""
    try:
        ipaddress.ip_address(urlsplit(endpoint).hostname or "")
    except ValueError:
        return False
    return True
