"""Creates and configures shared subscriptions for native clients."""

from msgspec import structs

from woodpecker.log.rules.ids import MAX_NAME_CHARS, check_name
from woodpecker.streaming.auth.authorizer import PRINCIPAL
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.queues.dead_letters import DEFAULT_SUFFIX, NO_CHANNEL
from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.write.admission import gone
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.letters import source_of
from woodpecker.streaming.work_frames import NO_DEAD_LETTER_CHANNEL, OpenShared, SharedState


async def open_shared(leader: PchannelLeader, request: OpenShared) -> SharedState:
    """Create the subscription if the request allows it, and apply the settings that it gives.

    Raises: Refused, WoodpeckerError.
    """
    vcid, name = request.vcid, check_name(request.name, "subscription")
    caller = ChannelAuthorizer(leader.context.authorizer)
    checked: str | None = None
    try:
        queue = await leader.queues.open(vcid, name)
    except Refused as error:
        if error.refusal.kind is not ErrorCode.NOT_FOUND or request.start is None:
            raise
        # Whoever may use a name may choose the settings of a new queue, as for a new share group.
        _check_may_configure(leader, request, QueueSettings(), Action.CONFIGURE_GROUP)
        await _check_target(leader, request, "")
        checked = request.dead_letters
        if checked is None:
            checked = await _default_target(leader, vcid)
        settings = _changed(QueueSettings(dead_letters=checked), request)
        queue = await leader.queues.open(vcid, name, settings, request.start, caller.as_owner)
    # Another user may have created it while this request waited.
    caller.use_subscription(leader, vcid, name)
    _check_fixed(request, queue.settings)
    # Another worker may create or change the queue while this request waits.
    while checked != queue.settings.dead_letters:
        checked = queue.settings.dead_letters
        await _check_target(leader, request, checked)
    before, wanted = queue.settings, _changed(queue.settings, request)
    _check_may_configure(leader, request, before, Action.ALTER_SUBSCRIPTION)
    await queue.configure(wanted)
    if wanted != before and (channel := leader.sequencer.fold.vchannels.get(vcid)) is not None:
        what = f"alter subscription {name} of"
        leader.context.authorizer.note(what, channel.name, principal=PRINCIPAL.get())
    settings = queue.settings
    return SharedState(
        ack_wait_ms=settings.ack_wait_ms,
        max_deliveries=settings.max_deliveries,
        dead_letters=settings.dead_letters,
        ordered=settings.is_ordered,
        where=settings.where,
    )


async def check_dead_letters(
    leader: PchannelLeader, vcid: int, target: str, *, is_new: bool = True
) -> None:
    """Check that the caller may make ``target`` the dead-letter channel of a queue of ``vcid``.

    The leader writes dead letters with its own permissions, so this is the only check.

    Args:
        is_new: False if the queue already has this target, which then only has to exist.
    Raises: Refused: DENIED, NOT_FOUND or INVALID. WoodpeckerError.
    """
    check_name(target, "channel")
    record = await _record_of(leader, target)
    topic = "" if record is None else record.topic
    if is_new:
        _check_may_write(leader, target, topic, "send dead letters to")
    if record is None:
        text = f"there is {NO_DEAD_LETTER_CHANNEL} {target!r}: create it first"
        raise Refused(
            Refusal(kind=ErrorCode.NOT_FOUND, message=text, reason=NO_DEAD_LETTER_CHANNEL)
        )
    channel = leader.sequencer.fold.vchannels.get(vcid)
    source = None if channel is None else await _record_of(leader, channel.name)
    if source is None:
        raise Refused(gone(vcid))
    if (topic or target) == (source.topic or source.name):
        raise _invalid(
            f"dead_letters={target!r} is the subscription's own channel, where its dead letters "
            "would be delivered again for ever: name another channel"
        )


async def _check_target(leader: PchannelLeader, request: OpenShared, stored: str) -> None:
    if stored not in ("", NO_CHANNEL) and request.dead_letters not in (None, stored):
        # Otherwise any reader could have the dead letters dropped, or take them for itself.
        record = await _record_of(leader, stored)
        topic = "" if record is None else record.topic
        _check_may_write(leader, stored, topic, "stop the dead letters that go to")
    target = request.dead_letters
    if not target or target == NO_CHANNEL:
        return
    # Added partitions inherit the default before its channel exists.
    if not target.endswith(DEFAULT_SUFFIX) or target != await _default_target(leader, request.vcid):
        await check_dead_letters(leader, request.vcid, target, is_new=target != stored)


async def _default_target(leader: PchannelLeader, vcid: int) -> str:
    """Return the default dead-letter channel if the caller could have named it [C1035].

    The member creates it and writes to it with its own permissions, so this is the only check.
    """
    target = (await source_of(leader, vcid, "")).channel + DEFAULT_SUFFIX

    def may(action: Action) -> bool:
        refusal = leader.context.authorizer.refusal(action, target, PRINCIPAL.get())
        if refusal is not None and refusal.kind is ErrorCode.UNAVAILABLE:
            raise Refused(refusal)
        return refusal is None

    if len(target) > MAX_NAME_CHARS or not may(Action.WRITE):
        return NO_CHANNEL
    return target if may(Action.CREATE) or await _record_of(leader, target) else NO_CHANNEL


def _check_may_configure(
    leader: PchannelLeader, request: OpenShared, before: QueueSettings, action: Action
) -> None:
    if _changed(before, request) != before:
        refusal = ChannelAuthorizer(leader.context.authorizer).subscription_problem(
            action, leader.sequencer.fold, request.vcid, request.name
        )
        if refusal is not None:
            raise Refused(refusal)


def _check_may_write(leader: PchannelLeader, target: str, topic: str, action: str) -> None:
    authorizer, principal = leader.context.authorizer, PRINCIPAL.get()
    refusal = authorizer.refusal(Action.WRITE, target, principal, topic)
    if refusal is None:
        return
    if refusal.kind is ErrorCode.UNAVAILABLE:
        raise Refused(refusal)
    # The same words for a hidden channel as for a missing one, so that nothing is revealed.
    text = f"{principal.who} may not {action} {target!r}: that needs the permission to write to it"
    authorizer.note(Action.WRITE, target, principal=principal, refused=text)
    raise Refused(Refusal(kind=ErrorCode.DENIED, message=text))


async def _record_of(leader: PchannelLeader, name: str) -> VchannelRecord | None:
    record = (await leader.context.records.load(VCHANNELS.key(name))).record
    return record if record is not None and record.state is Life.ACTIVE else None


def _changed(settings: QueueSettings, request: OpenShared) -> QueueSettings:
    given = {
        "ack_wait_ms": request.ack_wait_ms,
        "max_deliveries": request.max_deliveries,
        "dead_letters": request.dead_letters,
        "is_ordered": request.ordered,
        "where": request.where,
    }
    return structs.replace(settings, **{k: v for k, v in given.items() if v is not None})


def _check_fixed(request: OpenShared, stored: QueueSettings) -> None:
    advice = "leave the option out, or use a subscription with another name"
    if request.ordered not in (None, stored.is_ordered):
        has = "with" if stored.is_ordered else "without"
        raise _invalid(f"it was created {has} ordered='key', which cannot change: {advice}")
    if request.where not in (None, stored.where):
        raise _invalid(f"it was created with where={stored.where}, which cannot change: {advice}")


def _invalid(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
