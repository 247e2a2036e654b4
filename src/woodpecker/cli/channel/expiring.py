"""Asks before a change of settings makes messages expire that a channel has now."""

import math
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import first_few
from woodpecker.cli.common.confirming import confirm
from woodpecker.cli.common.output import bytes_text, counted
from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.streaming.client.locating import locate
from woodpecker.streaming.client.read_points import read_points
from woodpecker.streaming.core.channels import expiry, protection
from woodpecker.streaming.core.channels.keeping import Settings, stricter
from woodpecker.streaming.core.channels.topic_attributes import PREFIX, RETENTION, Attributes
from woodpecker.streaming.core.channels.topic_policy import RETENTION_BYTES, policy_of
from woodpecker.streaming.core.refusals import Refused

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.requests import Channel as ChannelInfo

COUNT_S, AT_ONCE = 5.0, 16


async def losses(
    client: StreamingClient, changes: Sequence[tuple[ChannelInfo, Settings]]
) -> list[str]:
    """Describe what these channels would lose with their new settings. Holds only delay that."""
    runtime = client.environment.runtime
    until_ms = runtime.monotonic_ms() + COUNT_S * 1000

    async def of(change: tuple[ChannelInfo, Settings]) -> list[str]:
        name, count_s = change[0].name, max(until_ms - runtime.monotonic_ms(), 0) / 1000
        try:
            return [f"{text} of channel {name}" for text in await _lost(client, *change, count_s)]
        except NotFound:
            return []
        except WoodpeckerError as error:
            return [f"messages of channel {name} that cannot be counted ({error})"]

    return [text for texts in await in_pool(of, changes, AT_ONCE) for text in texts]


async def _lost(
    client: StreamingClient, info: ChannelInfo, new: Settings, count_s: float
) -> list[str]:
    lower = set(stricter(new, (info.attributes, info.retention_age_s)))
    texts, (attributes, age_s) = list[str](), new

    async def older(age_s: int) -> str:
        before_s = max(client.environment.runtime.now_us() / 1e6 - age_s, 0)
        before = datetime.fromtimestamp(before_s, UTC) if age_s else "latest"
        channel = await client.open_channel(info.name)
        old = await channel.trim(before, dry_run=True, force=True, count_for_s=count_s)
        if old.is_exact:
            return counted(old.messages, "message") if old.messages else ""
        return f"at least {counted(old.messages, 'message')}"

    if age_s and RETENTION in lower and (count := await older(age_s)):
        texts.append(count)
    if RETENTION_BYTES in lower:
        limit, env = policy_of(attributes).retention_bytes or 0, client.environment
        points = await read_points(env, await locate(env, info.name))
        if excess := sum(max(point.stored_bytes - limit, 0) for point in points):
            texts.append(f"the oldest {bytes_text(excess)}")
    if lower - {RETENTION, RETENTION_BYTES} and (count := await older(0)):
        texts.append(f"the replaced and deleted values among {count}")
    return texts


async def whole_loss(client: StreamingClient, name: str, given: Attributes) -> list[str]:
    """Describe a channel if these attributes let it expire at once. Holds only delay that."""
    env = client.environment
    info, *others = await locate(env, name)
    try:
        given = expiry.activated(given)
        given = (
            protection.activated(given) if PREFIX + protection.PROTECTED in dict(given) else given
        )
    except Refused:
        # The coordinator refuses what is invalid, and says why.
        return []
    before_s, after_s = map(_expiry_s, (info.attributes, (*info.attributes, *given)))
    if others or info.topic or after_s >= before_s:
        return []
    (point,) = await read_points(env, [info])
    active_ms = point.last_message_ms or point.created_tick // 1000
    idle_s = (env.runtime.now_us() // 1000 - active_ms) // 1000
    if idle_s < after_s:
        return []
    return [f"the whole channel {name}, which has been idle for {counted(idle_s, 'second')}"]


def _expiry_s(attributes: Attributes) -> float:
    after_s = expiry.expire_after_s(attributes)
    return math.inf if after_s is None or protection.is_protected(attributes) else after_s


def confirm_losses(texts: Sequence[str]) -> None:
    """Return only if nothing is lost, or the user agrees. Raises: as ``confirm``."""
    if texts:
        confirm(f"remove {first_few(texts)}", yes=False)
