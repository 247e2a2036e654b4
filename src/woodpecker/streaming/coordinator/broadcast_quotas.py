"""Checks the quotas of a broadcast's targets before it begins.

A broadcast that has begun must reach all its targets, so their leaders cannot refuse it then.
"""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.runtime.waves import in_waves
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.access import Rules, quotas_of
from woodpecker.streaming.core.quotas import CHECK_QUOTA, QUOTA
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import AppendControl

CHECKS_AT_ONCE = 64


async def wait_for_quotas(
    owners: Owners, rules: Rules | None, targets: Sequence[VchannelRecord]
) -> None:
    """Wait until the quotas on the rate and the stored bytes let each target be written.

    Raises: Refused: INVALID if a storage quota is full; LATER if the wait takes too long.
    """

    async def check(target: VchannelRecord) -> None:
        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=target.pchannel, term=term, kind=CHECK_QUOTA, vcid=target.vcid
            )

        try:
            await owners.call(target.pchannel, make)
        except Refused as error:
            if error.refusal.reason == QUOTA:
                raise
            # INVALID comes from a leader of an earlier version, which does not know the check.
            if error.refusal.kind is not ErrorCode.INVALID:
                text = f"the broadcast to {target.name!r} has not begun: {error}"
                raise Refused(Refusal(kind=ErrorCode.LATER, message=text)) from None

    if rules is not None and rules.quotas:
        await in_waves(check, [one for one in targets if _is_limited(rules, one)], CHECKS_AT_ONCE)


def _is_limited(rules: Rules, target: VchannelRecord) -> bool:
    quotas = quotas_of(rules, target.name, target.topic)
    return any(quota.bytes_s or quota.bytes_kept for _, quota in quotas)
