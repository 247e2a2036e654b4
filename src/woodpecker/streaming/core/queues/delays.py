"""The property with which a producer asks queues to deliver a message later.

[C1610] The delay counts from the message's tick, so the producer's clock does not matter, and a copy
of the message can only be due later. Delays end by the earlier of the leader's tick clock and its
wall clock, so neither a wrong wall clock nor the lead of ticks after a crash ends one early.
"""

import re
from collections.abc import Iterable

from woodpecker.streaming.core import features
from woodpecker.streaming.core.queues.records import DELAY_MAX_MS
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import Properties

DELIVER_AFTER = b"woodpecker.deliver_after_s"
_SECONDS = re.compile(rb"(\d{1,8})(?:\.(\d{1,3}))?")


def _invalid(text: str) -> Refusal:
    return Refusal(kind=ErrorCode.INVALID, message=text)


BELOW_LEVEL = _invalid(features.needs_level("deliver_after_s", features.DELAYED_JOBS))
NOT_STORED = _invalid("an ephemeral message reaches no queue: leave out deliver_after_s")
MALFORMED = _invalid(
    f"the property {DELIVER_AFTER.decode()} takes seconds from 0 to {DELAY_MAX_MS // 1000}, "
    "with up to three decimals"
)
IN_BROADCAST = "a broadcast cannot have deliver_after_s: send the job to each channel instead"


def as_property(delay_ms: int) -> tuple[bytes, bytes]:
    """Return the property for a delay."""
    return DELIVER_AFTER, (b"%d.%03d" % divmod(delay_ms, 1000)).removesuffix(b".000")


def delay_ms_in(value: bytes | None) -> int | None:
    """Return the delay that the property's value stands for, or None if it is invalid."""
    if value is None or (found := _SECONDS.fullmatch(value)) is None:
        return None
    delay_ms = int(found[1] + (found[2] or b"").ljust(3, b"0"))
    return delay_ms if delay_ms <= DELAY_MAX_MS else None


def any_delayed(messages: Iterable[Properties]) -> bool:
    """Return whether any of the messages with these properties has a delay."""
    for pairs in messages:
        for name, _ in pairs:
            if name == DELIVER_AFTER:
                return True
    return False


def due_ms_of(pairs: Properties, tick: int) -> int:
    """Return the time before which no queue delivers a message, or 0 if there is none."""
    for name, value in pairs:
        if name == DELIVER_AFTER and (delay_ms := delay_ms_in(value)):
            return -(-tick // 1000) + delay_ms
    return 0
