"""Channels and their subscriptions."""

import shlex
from collections import defaultdict
from collections.abc import Sequence
from itertools import batched
from math import ceil

from woodpecker.errors import NotFound, OutOfRange, Unavailable
from woodpecker.kafka.topics.topic_settings import SETTINGS, Effect, caveats_of
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Counting, Listing, OfPartition
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.letters import lag_answer, letters_of, queue_answer, target_states
from woodpecker.server.console.messages import position_text
from woodpecker.server.console.mirrors import mirrors_among
from woodpecker.server.console.partitions import AT_ONCE, WAIT_S, gather_some, read_point_of
from woodpecker.streaming.auth.requests import without_settings
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.client.describing import Activity, activity_in, known_activities
from woodpecker.streaming.client.locating import described, locating
from woodpecker.streaming.client.queues.state import QueueState, total_of
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.channels.default_retention import inherited_ms
from woodpecker.streaming.core.channels.expiry import expire_after_s
from woodpecker.streaming.core.channels.modes import mode_of
from woodpecker.streaming.core.channels.protection import is_protected
from woodpecker.streaming.core.channels.topic_attributes import RETENTION, settings_of
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.values import Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import ListChannels, Locate

NAMES_AT_ONCE = 1_000
# Each look at a list's activity costs a request to the store for each log.
ACTIVITY_MS, ACTIVITY_S, MOST_PARTITIONS = 15_000.0, 1.0, 16


async def list_channels(backend: Backend, asked: Listing) -> answers.Channels:
    """List the channels that the user may see, by name"""
    patterns, prefix = backend.reception.patterns_seen(), asked.prefix
    seen: list[ChannelInfo] = []
    # Whoever sees few channels must not cause a listing of all the others.
    for begin in (pattern[:-1] for pattern in patterns if pattern.endswith("*")):
        if len(seen) <= asked.limit and (begin.startswith(prefix) or prefix.startswith(begin)):
            seen += await _seen_under(backend, max(begin, prefix, key=len), asked)
    named = [one for one in patterns if one[-1] != "*" and one.startswith(prefix)]
    for names in batched((one for one in named if one > asked.after), NAMES_AT_ONCE, strict=False):
        found = await backend.ask(Locate(names=names), "list channels")
        seen += [info for info in found.channels if not info.topic and _is_seen(backend, info)]
    seen.sort(key=lambda info: info.name)
    shown = [_visible_part(backend, info) for info in seen[: asked.limit]]
    small = [info for info in shown if info.partitions <= MOST_PARTITIONS]
    key = f"the activity of {hash(tuple(info.vcid for info in small))}"
    known = await backend.shared(key, ACTIVITY_MS, lambda: _activities(backend, small))
    return answers.Channels(
        channels=[_channel(backend, info, known.get(info.vcid)) for info in shown],
        more=len(shown) < len(seen),
    )


async def _activities(backend: Backend, infos: Sequence[ChannelInfo]) -> dict[int, Activity]:
    async with backend.service() as client:
        return await known_activities(client.environment, infos, ACTIVITY_S)


async def _seen_under(backend: Backend, prefix: str, asked: Listing) -> list[ChannelInfo]:
    """Return more than ``asked.limit`` channels with a prefix, or else all that are left."""
    seen: list[ChannelInfo] = []
    after, more = asked.after, True
    while more and len(seen) <= asked.limit:
        request = ListChannels(prefix=prefix, start_after=after, limit=asked.limit + 1)
        found = await backend.ask(request, "list channels")
        seen += [info for info in found.channels if _is_seen(backend, info)]
        after, more = found.channels[-1].name if found.channels else "", found.more
    return seen


def _is_seen(backend: Backend, info: ChannelInfo) -> bool:
    return backend.reception.allows(Action.SEE, info.name)


async def describe_channel(backend: Backend, asked: OfPartition) -> answers.ChannelDetail:
    """Describe a channel, its settings and one of its partitions"""
    info = await find_channel(backend, asked.name)
    async with backend.service() as client:
        channel = (await client.open_channel(asked.name)).partition(asked.partition)
        point = await read_point_of(backend, channel)
        now_ms = backend.runtime.now_us() // 1000
        mirrors = await mirrors_among(Mirrors(client.environment), [info], now_ms)
    activity: Activity | None = activity_in([point])
    if info.partitions > 1:
        key = f"the activity of all partitions of {info.vcid}"
        known = await backend.shared(key, ACTIVITY_MS, lambda: _activities(backend, [info]))
        activity = known.get(info.vcid)
    state = await backend.cluster()
    owner = next(
        (pchannel for pchannel in state.pchannels if pchannel.pchannel == channel.pchannel), None
    )
    status = None if owner is None else owner.status
    return answers.ChannelDetail(
        channel=_channel(backend, info, activity),
        member="" if owner is None else owner.node,
        tail=position_text(point.position),
        stored_bytes=point.stored_bytes,
        archived_bytes=point.archived_bytes,
        bytes_s=0.0 if status is None else status.bytes_s,
        lag_ms=0 if status is None else status.lag_ms,
        not_enforced=caveats_of(info),
        settings=[] if info.settings_withheld else _settings(info),
        may_change=backend.view.may_change
        and not point.is_finished
        and backend.reception.allows(Action.WRITE, info.name, info.topic),
        mirror=mirrors.get(info.name),
    )


async def find_channel(backend: Backend, name: str) -> ChannelInfo:
    """Return what the visitor may know of a channel or a partition. Raises: NotFound."""
    located = await backend.ask(locating(name), f"find channel {name!r}")
    info = described(name, located.channels)
    if info is None:
        raise NotFound(f"there is no channel {name!r}")
    return _visible_part(backend, info)


def _visible_part(backend: Backend, info: ChannelInfo) -> ChannelInfo:
    """Leave out the settings unless the visitor may see them."""
    may_see = backend.reception.allows(Action.SEE_SETTINGS, info.name, info.topic)
    return info if may_see else without_settings(info)


def _settings(info: ChannelInfo) -> list[answers.Setting]:
    """Return the settings that the channel has, and the defaults of those that Woodpecker applies."""
    own = settings_of(info.attributes, info.retention_age_s)
    defaults = {
        name: setting.default
        for name, setting in SETTINGS.items()
        if setting.effect is Effect.APPLIED and setting.default is not None
    }
    defaults[RETENTION] = inherited_ms(info.attributes) or defaults[RETENTION]
    return [
        answers.Setting(name=name, value=value, is_default=defaults.get(name) == value)
        for name, value in sorted((defaults | own).items())
    ]


async def list_subscriptions(backend: Backend, asked: Counting) -> answers.Subscriptions:
    """List the subscriptions and queues of a channel, with their lag"""
    async with backend.service() as client:
        channel = await client.open_channel(asked.name)
        found = [
            state
            for state in await channel.subscriptions()
            if backend.reception.allows(Action.SEE_GROUP, state.name, asked.name)
        ]
        count_for_s = asked.count_for_ms / 1000 / max(1, ceil(len(found) / AT_ONCE))

        async def count(at: int) -> tuple[answers.Lag | None, str]:
            return await _lag(channel.partition(found[at].partition), found[at].name, count_for_s)

        lags = await gather_some(
            backend.runtime, count, range(len(found)), asked.count_for_ms / 1000 + WAIT_S
        )
    states = await target_states(backend, (state.queue for state in found if state.queue))
    shown = []
    queues = defaultdict[str, list[QueueState]](list)
    for at, state in enumerate(found):
        if state.queue is not None:
            queues[state.name].append(state.queue)
        lag, trouble = lags.get(at, (None, "the lag could not be counted in time"))
        shown.append(
            answers.Subscription(
                name=state.name,
                partition=state.partition,
                place=position_text(state.position),
                holder=state.holder,
                filter=_filter_text(state.where),
                lag=lag,
                trouble=trouble,
                queue=None if state.queue is None else queue_answer(state.queue, states),
            )
        )
    totals = {name: total_of(parts) for name, parts in queues.items()}
    counts, letters = await letters_of(backend, asked.name, totals, asked.count_for_ms / 1000)
    return answers.Subscriptions(
        channel=asked.name,
        subscriptions=shown,
        queues={name: queue_answer(total, states) for name, total in totals.items()},
        dead_letters=counts,
        letters=letters,
    )


async def _lag(channel: Channel, name: str, count_for_s: float) -> tuple[answers.Lag | None, str]:
    try:
        lag = await channel.lag(name, count_for_s=count_for_s)
    except (NotFound, OutOfRange, Unavailable) as error:
        return None, str(error)
    return lag_answer(lag), ""


def _filter_text(where: Where) -> str:
    """Format a filter as the options of ``woodpecker subscribe``."""
    words = [] if where.type is None else ["--type", where.type]
    if where.key is not None:
        words += ["--key", where.key.decode(errors="replace")]
    for name, value in where.properties:
        words += ["--property", (name + b"=" + value).decode(errors="replace")]
    return shlex.join(words)


def _channel(backend: Backend, info: ChannelInfo, activity: Activity | None) -> answers.Channel:
    policy, source = policy_of(info.attributes), source_of(info.attributes)
    may_read_whole = info.topic and backend.reception.allows(Action.READ, info.topic)
    return answers.Channel(
        name=info.name,
        id=info.vcid,
        pchannel=info.pchannel,
        partitions=info.partitions,
        retention_age_s=info.retention_age_s,
        attributes=dict(info.attributes),
        compact=policy.compact,
        retention_bytes=policy.retention_bytes,
        mirror_of=None if source is None else source.servers,
        settings_withheld=info.settings_withheld,
        protected=is_protected(info.attributes),
        mode=mode_of(info.attributes) or None,
        partition_of=info.topic if may_read_whole else None,
        expire_after_s=expire_after_s(info.attributes),
        last_message_at_ms=None if activity is None else activity.known_ms,
        is_finished=None if activity is None else activity.is_finished,
        may_read=backend.reception.allows(Action.READ, info.name, info.topic),
    )
