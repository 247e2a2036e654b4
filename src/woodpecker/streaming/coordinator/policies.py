"""Brings the policy of a topic into the logs of its partitions [C65]."""

from collections.abc import Iterable
from dataclasses import replace

from woodpecker.base.runtime.waves import in_waves
from woodpecker.streaming.codec.policy import encode_policy
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE
from woodpecker.streaming.core.archive.records import Policy
from woodpecker.streaming.core.channels import expiry
from woodpecker.streaming.core.channels.protection import PROTECTED, activated
from woodpecker.streaming.core.channels.topic_attributes import PREFIX, Attributes
from woodpecker.streaming.core.channels.topic_policy import (
    MAX_LAG,
    MIN_LAG,
    Options,
    lag_problem,
    marked,
    settings_for,
)
from woodpecker.streaming.core.features import EXPIRY, needs_level
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.features import KnownLevel
from woodpecker.streaming.requests import AppendControl, ChangeChannel, CreateChannel


def checked[Request: (CreateChannel, ChangeChannel)](request: Request) -> Request:
    """Validate a request, and mark its protection and expiry as active. Raises: Refused: INVALID."""
    if request.retention_bytes is not None and request.retention_bytes < 0:
        raise _invalid(f"retention_bytes is {request.retention_bytes}: give a size, or 0 for none")
    request = replace(request, attributes=expiry.activated(request.attributes))
    if PREFIX + PROTECTED in dict(request.attributes):
        return replace(request, attributes=activated(request.attributes))
    return request


async def check_expiry(level: KnownLevel, name: str, given: Attributes, partitions: int) -> None:
    """Refuse an expiry that the channel or the cluster cannot have. Raises: Refused: INVALID."""
    if expiry.expire_after_s(given):
        expiry.check_partitions(name, given, partitions)
        if await level.read() < EXPIRY:
            raise _invalid(needs_level("expire_after_s", EXPIRY))


def first_attributes(request: CreateChannel) -> Attributes:
    """Return the attributes of a new channel, including the settings for its native options."""
    options = Options(
        compact=request.compact or None,
        retention_bytes=request.retention_bytes or None,
        retention_age_s=request.retention_age_s,
    )
    settings = settings_for(options, request.attributes, None)
    after = dict(request.attributes) | {PREFIX + name: value for name, value in settings.items()}
    kept = tuple((name, value) for name, value in after.items() if value is not None)
    check_lags(request, (), kept)
    return marked((), kept, (*request.activate, *settings))


def check_lags[Request: (CreateChannel, ChangeChannel)](
    request: Request, before: Attributes, after: Attributes
) -> None:
    """Refuse a request that activates contradictory compaction lags. Raises: Refused: INVALID."""
    if {MIN_LAG, MAX_LAG}.intersection(request.activate) and (text := lag_problem(before, after)):
        raise _invalid(text)


def as_settings(request: ChangeChannel, record: VchannelRecord) -> ChangeChannel:
    """Return the change with its native options turned into settings. Raises: Refused: INVALID."""
    options = Options(
        compact=request.compact,
        retention_bytes=request.retention_bytes,
        retention_age_s=request.retention_age_s,
    )
    settings = settings_for(options, record.attributes, record.retention_age_s)
    given = [(PREFIX + name, value) for name, value in settings.items() if value is not None]
    gone = [PREFIX + name for name, value in settings.items() if value is None]
    return replace(
        request,
        attributes=(*request.attributes, *given),
        without=(*request.without, *gone),
        activate=(*request.activate, *settings),
    )


async def send_policy(owners: Owners, partitions: Iterable[VchannelRecord], policy: Policy) -> None:
    """Wait until the policy is durable in every partition. Raises: Refused."""
    payload = encode_policy(policy)

    async def send(record: VchannelRecord) -> None:
        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=record.pchannel,
                term=term,
                kind="vc-policy",
                vcid=record.vcid,
                payload=payload,
            )

        await owners.call(record.pchannel, make)

    await in_waves(send, partitions, CHANGED_AT_ONCE)


def _invalid(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
