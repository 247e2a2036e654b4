"""Creates channels, changes their retention and deletes them, as ``commands.Plan`` describes.

A preview's ``confirm`` holds the channel's number, and the command passes that on to the
coordinator. So a change never reaches a later channel of the same name.
"""

import hashlib
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime

from woodpecker.base.amounts import other_forms, whole_number
from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import bytes_text, counted, first_few
from woodpecker.errors import AlreadyExists, InvalidRequest
from woodpecker.log.rules.ids import check_name
from woodpecker.server.console.answers import Change
from woodpecker.server.console.asked import Creating, Deleting, Retaining
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.changes import COUNT_MS, PREVIEW_S
from woodpecker.server.console.channels import find_channel
from woodpecker.server.console.commands import Plan
from woodpecker.server.console.letters import letters_in
from woodpecker.server.console.partitions import AT_ONCE, read_point_of
from woodpecker.server.console.slow_reads import in_time
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.read.bounds import StartInput
from woodpecker.streaming.client.trimming import ChannelTrim
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.channels.keeping import altered
from woodpecker.streaming.core.channels.protection import check_deletable
from woodpecker.streaming.core.channels.topic_attributes import is_only_compacted
from woodpecker.streaming.core.channels.topic_policy import Options, policy_of
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.removal import HolderKind, Removal, holder_of, labels_that_stop
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import Locate

MOST_AGE_S, MOST_BYTES = (1 << 40) - 1, (1 << 63) - 1
COMPACTED_TOO = "The channel stays compacted, but a limit also removes the newest message of a key."
_HELD = re.compile(r"-held-([0-9]{1,16})-")


async def create_channel(backend: Backend, asked: Creating) -> Change:
    """Create a channel"""
    name, (age_s, size_bytes) = check_name(asked.name, "channel"), _limits(asked)
    words = ["channel", "create", name]
    words += ["--partitions", str(asked.partitions)] if asked.partitions > 1 else []
    words += _flags(asked, has_age=bool(age_s), has_size=bool(size_bytes))
    plan = Plan(words=words, action=Action.CREATE, name=name, confirm=name)
    if asked.confirm:
        return await plan.apply(backend, asked.confirm)
    found = await backend.ask(Locate(names=(name,)), f"find channel {name!r}")
    if any(backend.reception.allows(Action.SEE, name, info.topic) for info in found.channels):
        raise AlreadyExists(f"channel {name!r} already exists: choose another name")
    limits = [f"for {_age_text(asked.age)}"] if age_s else []
    limits += [f"up to {bytes_text(size_bytes)} per partition"] if size_bytes else []
    effect = (
        f"This will create {name} with {counted(asked.partitions, 'partition')}. "
        f"It will keep its messages {' and '.join(limits) or 'forever'}."
    )
    return plan.preview(backend, effect, is_harmless=True)


async def change_retention(backend: Backend, asked: Retaining) -> Change:
    """Change for how long, or up to which size, a channel keeps its messages"""
    info, (age_s, size_bytes) = await _whole_channel(backend, asked.name), _limits(asked)
    flags = _flags(asked, has_age=age_s is not None, has_size=size_bytes is not None)
    if not flags:
        raise InvalidRequest("nothing to change: give another age or size")
    # Compaction alone ignores limits, so the command has to ask for both.
    ends_compaction_alone = bool(age_s or size_bytes) and is_only_compacted(info.attributes)
    flags += ["--compact"] * ends_compaction_alone
    old_age_s, old_bytes = info.retention_age_s, policy_of(info.attributes).retention_bytes
    plan = Plan(
        words=["channel", "alter", info.name, *flags, "--if-number", str(info.vcid)],
        action=Action.CONFIGURE,
        name=info.name,
        # A limit that was harmless in the preview may remove messages if the old one was raised.
        confirm=f"{info.vcid}-{old_age_s or 'any'}-{'any' if old_bytes is None else old_bytes}",
        needs_yes=True,
    )
    if asked.confirm:
        if (shown := _HELD.search(asked.confirm)) and _may_count(backend, Action.CONFIGURE, info):
            # With the preview's own cutoff, messages that have aged since then make no difference.
            before_us = int(shown[1])
            old = await _older_than(backend, info, before_us, count_ms=0)
            plan = replace(plan, confirm=plan.confirm + _held(backend, info, before_us, old))
        return await plan.apply(backend, asked.confirm)
    with _as_invalid():
        compact = ends_compaction_alone or None
        options = Options(compact=compact, retention_bytes=size_bytes, retention_age_s=age_s)
        altered((info.attributes, old_age_s), options, (), ())
    age_s, size_bytes = _if_lower(age_s, old_age_s), _if_lower(size_bytes, old_bytes)
    effects = [COMPACTED_TOO] if ends_compaction_alone else []
    if age_s:
        effect, held = await _expiring(backend, info, age_s, asked.age)
        effects.append(effect)
        plan = replace(plan, confirm=plan.confirm + held)
    effects += [await _exceeding(backend, info, size_bytes)] if size_bytes else []
    if effects and (letters := await _letters(backend, Action.CONFIGURE, info)):
        effects.append(letters)
    effects.append(
        "Removed messages cannot be brought back."
        if effects
        else "This will remove no messages, and bring back none that were removed."
    )
    if source_of(info.attributes):
        effects.append("This channel is a mirror, whose retention follows its source's.")
    return plan.preview(backend, " ".join(effects), is_harmless=not (age_s or size_bytes))


async def delete_channel(backend: Backend, asked: Deleting) -> Change:
    """Delete a channel with its messages, its subscriptions and the snapshots of its replicas"""
    info = await _whole_channel(backend, asked.name)
    plan = Plan(
        words=["channel", "delete", info.name, "--if-number", str(info.vcid)],
        action=Action.DELETE, name=info.name, confirm=str(info.vcid), needs_yes=True,
    )  # fmt: skip
    if asked.confirm:
        return await plan.apply(backend, asked.confirm)
    with _as_invalid():
        check_deletable(info.name, info.attributes)
    lost = ["all its messages, subscriptions and snapshots"]
    if _may_count(backend, Action.DELETE, info):
        lost = await _contents(backend, info.name)
    effect = f"This will delete {info.name} with {' and '.join(lost)}. It cannot be undone."
    if letters := await _letters(backend, Action.DELETE, info):
        effect += f" {letters}"
    if source_of(info.attributes):
        effect += " This channel is a mirror, and its source is not changed."
    return plan.preview(backend, effect)


async def _whole_channel(backend: Backend, name: str) -> ChannelInfo:
    info = await find_channel(backend, check_name(name, "channel"))
    if info.topic:
        raise InvalidRequest(f"{name!r} is a partition of {info.topic!r}: use that channel's name")
    return info


def _limits(asked: Retaining) -> tuple[int | None, int | None]:
    """Parse the age and the size as the command will. Raises: InvalidRequest."""

    def parse(what: str, text: str, unit: str, most: int) -> int | None:
        number = whole_number(f"_{unit}", text) if text else None
        if text and (number is None or not 0 <= number <= most or text.startswith("-")):
            forms = f"a whole number of {'seconds' if unit == 's' else unit}"
            raise InvalidRequest(f"the {what} {text!r} must be {forms}{other_forms(f'_{unit}')}")
        return number

    return parse("age", asked.age, "s", MOST_AGE_S), parse("size", asked.size, "bytes", MOST_BYTES)


def _flags(asked: Retaining, *, has_age: bool, has_size: bool) -> list[str]:
    # The command takes a short age only with its unit, which the preview shows.
    unit = "s" if asked.age.strip()[-1:].isdigit() and asked.age.strip() != "0" else ""
    age, size = ["--retention-age-s", asked.age.strip() + unit], ["--retention-bytes", asked.size]
    return age * has_age + size * has_size


def _age_text(typed: str) -> str:
    return f"{typed} s" if typed.isdigit() else typed


def _if_lower(limit: int | None, old: int | None) -> int | None:
    return limit if limit and (old is None or limit < old) else None


@contextmanager
def _as_invalid() -> Iterator[None]:
    """Let a rule of the coordinator refuse the preview as it would refuse the command."""
    try:
        yield
    except Refused as error:
        raise InvalidRequest(error.refusal.message) from None


def _may_count(backend: Backend, action: Action, info: ChannelInfo) -> bool:
    """A channel's contents are shown to its readers, and to those who may destroy them."""
    return any(backend.reception.allows(one, info.name) for one in (Action.READ, action))


async def _letters(backend: Backend, action: Action, info: ChannelInfo) -> str:
    if not _may_count(backend, action, info):
        return ""
    return await letters_in(backend, info.name, is_deleted=action is Action.DELETE)


def _messages(count: int, size_bytes: int, *, is_exact: bool) -> str:
    return (
        f"{'' if is_exact else 'at least '}{counted(count, 'message')} ({bytes_text(size_bytes)})"
    )


def _listed(backend: Backend, what: str, names: set[str], channel: str) -> str:
    """Count subscriptions or replicas, and name a few that the visitor may see."""
    seen = {name for name in names if backend.reception.allows(Action.SEE_GROUP, name, channel)}
    return counted(len(names), what) + (f" ({first_few(seen)})" if seen else "")


async def _contents(backend: Backend, name: str) -> list[str]:
    async with backend.service() as client:
        channel = await client.open_channel(name)
        async with in_time(backend, channel, PREVIEW_S):
            # Unlike a plain count, a trim's also works if messages are damaged.
            kept = await _older(channel, "latest")
            subscriptions = {state.name for state in await channel.subscriptions()}
            replicas = await channel.replicas()
    lost = [_messages(kept.messages, kept.bytes, is_exact=kept.is_exact)]
    if subscriptions:
        lost.append(_listed(backend, "subscription", subscriptions, name))
    holders = [holder_of(label) for label in kept.behind]
    if groups := {holder.name for holder in holders if holder.kind is HolderKind.GROUP}:
        lost.append(f"the unread messages of {_listed(backend, 'Kafka group', groups, name)}")
    if replicas:
        listed = _listed(backend, "replica", {replica.name for replica in replicas}, name)
        snapshots = sum(len(replica.snapshots) for replica in replicas)
        lost.append(f"{counted(snapshots, 'snapshot')} of {listed}")
    return lost


async def _older(channel: Channel, before: StartInput, count_ms: float = COUNT_MS) -> ChannelTrim:
    return await channel.trim(before, dry_run=True, force=True, count_for_s=count_ms / 1000)


async def _older_than(
    backend: Backend, info: ChannelInfo, before_us: int, count_ms: float = COUNT_MS
) -> ChannelTrim:
    async with backend.service() as client:
        channel = await client.open_channel(info.name)
        async with in_time(backend, channel, PREVIEW_S):
            old = await _older(channel, datetime.fromtimestamp(before_us / 1e6, UTC), count_ms)
    return replace(old, behind=tuple(labels_that_stop(Removal.RETENTION, old.behind)))


def _held(backend: Backend, info: ChannelInfo, before_us: int, old: ChannelTrim) -> str:
    """Return the end of a ``confirm``, which stands for the consumers that hold old messages."""
    if not old.behind:
        return ""
    # Names that the visitor may not see could be guessed from a hash, so they are only counted.
    allows = backend.reception.allows
    names = sorted(one if allows(Action.SEE_GROUP, one, info.name) else "" for one in old.behind)
    return f"-held-{before_us}-{hashlib.sha256(repr(names).encode()).hexdigest()[:16]}"


async def _expiring(backend: Backend, info: ChannelInfo, age_s: int, typed: str) -> tuple[str, str]:
    """Return the effect of a lower age, and what ``_held`` adds to its ``confirm``."""
    age = _age_text(typed)
    if not _may_count(backend, Action.CONFIGURE, info):
        return f"This will remove the messages that are older than {age}.", ""
    before_us = max(backend.runtime.now_us() - age_s * 1_000_000, 0)
    old = await _older_than(backend, info, before_us)
    bound = "up to " if old.behind and old.is_exact else ""
    text = (
        f"This will remove {bound}{_messages(old.messages, old.bytes, is_exact=old.is_exact)} now, and "
        f"all others once they are older than {age}."
    )
    if old.behind:
        holders = _listed(backend, "consumer", set(old.behind), info.name)
        text += f" Some will stay for as long as they are needed by {holders}."
    return text, _held(backend, info, before_us, old)


async def _exceeding(backend: Backend, info: ChannelInfo, size_bytes: int) -> str:
    text = f"A partition will lose its oldest messages beyond {bytes_text(size_bytes)}"
    if not _may_count(backend, Action.CONFIGURE, info):
        return f"{text}."
    async with backend.service() as client:
        channel = await client.open_channel(info.name)
        parts = [channel.partition(number) for number in range(channel.partitions)]
        async with in_time(backend, channel, PREVIEW_S):
            points = await in_pool(lambda part: read_point_of(backend, part), parts, AT_ONCE)
    excess = sum(max(point.stored_bytes - size_bytes, 0) for point in points)
    return f"{text}, unless a subscription or replica needs them. That is up to {bytes_text(excess)} now."
