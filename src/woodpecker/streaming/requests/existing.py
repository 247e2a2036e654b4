"""Decides whether a creation with ``exist_ok`` may return the channel that is already there."""

import math

from woodpecker.streaming.core.channels import expiry
from woodpecker.streaming.core.channels.keeping import Settings, altered, stricter
from woodpecker.streaming.core.channels.protection import PROTECTED, activated, is_protected
from woodpecker.streaming.core.channels.topic_attributes import POLICY, PREFIX, RETENTION
from woodpecker.streaming.core.channels.topic_policy import (
    DELETE_RETENTION,
    MIN_LAG,
    RETENTION_BYTES,
    Options,
)
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests.cluster import CreateChannel

_WORDS = {
    RETENTION: "a shorter retention",
    RETENTION_BYTES: "a lower size limit",
    POLICY: "compaction",
    MIN_LAG: "a shorter compaction lag",
    DELETE_RETENTION: "a shorter retention of tombstones",
}


def check_existing(request: CreateChannel, found: Settings) -> None:
    """Refuse a channel that keeps less, or is less protected, than a new one. Raises: Refused.

    A creation without any limit asks for nothing, so an operator can limit its channel later, but
    an expiry of 0 asks for "never". The text has no values, because the caller may lack the
    permission to see them.
    """
    # A mirror copies its source's settings once it has the channel.
    if source_of(request.attributes) is not None:
        return
    options = Options(
        compact=request.compact or None,
        retention_bytes=request.retention_bytes or None,
        retention_age_s=request.retention_age_s,
    )
    asked = altered(((), None), options, request.attributes, request.activate)
    asked_s = expiry.expire_after_s(expiry.activated(request.attributes))
    has_limit = bool(asked_s or stricter(asked, ((), None)))
    lacks = [
        _WORDS[setting]
        for setting in (stricter(found, asked) if has_limit else ())
        if setting not in (MIN_LAG, DELETE_RETENTION) or setting in request.activate
    ]
    found_s = expiry.expire_after_s(found[0])
    names_expiry = PREFIX + expiry.EXPIRE_AFTER in dict(request.attributes)
    if (has_limit or names_expiry) and found_s and found_s < (asked_s or math.inf):
        lacks.append("an earlier expiry")
    names_protection = PREFIX + PROTECTED in dict(request.attributes)
    if names_protection and is_protected(activated(request.attributes)) > is_protected(found[0]):
        lacks.append("no protection")
    if lacks:
        text = (
            f"channel {request.name!r} exists, but unlike the one that you ask for, it has "
            f"{' and '.join(lacks)}: change it with `woodpecker channel alter`, or ask for what it has"
        )
        raise Refused(Refusal(kind=ErrorCode.EXISTS, message=text))
