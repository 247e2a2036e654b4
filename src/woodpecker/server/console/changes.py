"""Resets subscriptions and groups, and drains members, as ``commands.Plan`` describes."""

from woodpecker.app.positions import parse_kafka_position, partition_of, start_of
from woodpecker.base.text import counted
from woodpecker.errors import NotFound, OutOfRange
from woodpecker.log.rules.ids import check_name
from woodpecker.server.console.answers import Change
from woodpecker.server.console.asked import Draining, Resetting, ResettingGroup
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.channels import find_channel
from woodpecker.server.console.commands import Plan, operands
from woodpecker.server.console.groups import admin_of
from woodpecker.server.console.login import VISITOR
from woodpecker.server.console.owners import owner_of_group, owner_of_subscription
from woodpecker.server.console.slow_reads import in_time
from woodpecker.streaming.client.channel import Channel, consume_parts
from woodpecker.streaming.client.messages import Tick
from woodpecker.streaming.client.read.bounds import StartInput, parse_lasting_start
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.values import Position

COUNT_MS = 2_000.0  # for what a reset repeats or skips
PREVIEW_S = 20.0  # A preview reads the partitions one after another.


async def reset_subscription(backend: Backend, asked: Resetting) -> Change:
    """Move a subscription to another position, and disconnect its consumer"""
    name, cursor = check_name(asked.name, "channel"), check_name(asked.subscription, "cursor")
    start = start_of(asked.to, "to")
    parse_lasting_start(start, backend.runtime.now_us())  # refuses a time in the future
    found = await find_channel(backend, name)
    number, owner = str(found.vcid), ""
    if not backend.reception.allows(Action.RESET_SUBSCRIPTION, cursor, name):
        owner = await owner_of_subscription(backend, found, cursor)
    words = operands(name, cursor, asked.to, options=["--if-number", number])
    plan = Plan(
        words=["subscription", "reset", *words],
        action=Action.RESET_SUBSCRIPTION, name=cursor, topic=name, owner=owner, confirm=number,
    )  # fmt: skip
    if asked.confirm:
        return await plan.apply(backend, asked.confirm)
    backend.reception.check(Action.SEE_GROUP, cursor, VISITOR.get(), name)
    async with backend.service() as client:
        channel = await client.open_channel(name)
        states = [state for state in await channel.subscriptions() if state.name == cursor]
        if not states:
            raise NotFound(f"channel {name!r} has no subscription {cursor!r}")
        # Like the reset itself, this refuses a seq if the channel has several partitions.
        if isinstance(start, int | Position):
            await channel.count(start, count_for_s=0)
        until_ms = backend.runtime.monotonic_ms() + COUNT_MS
        again = skipped = 0
        async with in_time(backend, channel, PREVIEW_S):
            for state in states:
                part = channel.partition(state.partition)
                position = await _first_position(part, asked.to)
                repeats, skips = await _moved_over(backend, part, cursor, position, until_ms)
                if start == "latest":
                    skips += (await part._progress(cursor)).copies  # noqa: SLF001  not for users
                again, skipped = again + repeats, skipped + skips
    effect = _effect(again, skipped)
    if backend.runtime.monotonic_ms() >= until_ms:
        effect += " Counting timed out, so there may be more."
    if states[0].queue is None:
        effect += " A consumer that has the subscription open will be disconnected."
    else:
        effect += (
            " Delivery counts, delays and unsent dead letters will be discarded, and the workers "
            "will continue at the new position."
        )
    return plan.preview(backend, effect)


def _effect(again: int, skipped: int) -> str:
    what = "message" if again == 1 else "messages"
    return f"This will redeliver {again:,} {what} and skip {skipped:,}."


async def _first_position(part: Channel, to: str) -> Position:
    """Return the position of the first message at or after ``to``."""
    end = await part.read_point(stable=True)
    start = start_of(to, "to")
    try:
        async with consume_parts(part, start, end=end) as batches:
            async for batch in batches:
                return batch[0].position
    except OutOfRange:
        if not isinstance(start, Tick):
            raise
        return await _first_position(part, "earliest")  # as the reset itself does
    return end


async def _moved_over(
    backend: Backend, part: Channel, cursor: str, position: Position, until_ms: float
) -> tuple[int, int]:
    """Count the finished messages from ``position`` on and the unfinished ones before it."""
    progress = await part._progress(cursor)  # noqa: SLF001  not for users
    first, end = sorted((progress.done, position))
    if is_beyond := progress.is_beyond:
        end = max(end, await part.read_point(stable=True))

    async def count_from(start: StartInput) -> tuple[int, int]:
        again = skipped = 0
        async with consume_parts(part, start, end=end, where=progress.where) as batches:
            async for batch in batches:
                for message in batch:
                    is_done = message.position < progress.done or progress.is_done(message)
                    if message.position < position:
                        skipped += not is_done
                    else:
                        again += is_done
                # The rest of the backlog is delivered with or without the reset.
                is_over = is_beyond and is_beyond(batch[-1]) and batch[-1].position >= position
                if is_over or backend.runtime.monotonic_ms() > until_ms:
                    break
        return again, skipped

    try:
        return await count_from(first) if first < end else (0, 0)
    except OutOfRange:
        # Retention or a trim has passed the subscription, which is a common reason to reset it.
        return await count_from("earliest")


async def reset_group(backend: Backend, asked: ResettingGroup) -> Change:
    """Move a Kafka group to another position in a topic. The group must have no members"""
    time_ms, offset = parse_kafka_position(asked.to)
    topic, partition = partition_of(asked.topic)
    backend.reception.check(Action.READ, topic, VISITOR.get())
    found = await find_channel(backend, topic)
    number = str(found.vcid)
    words = operands(asked.name, asked.topic, asked.to, options=["--if-number", number])
    admin = await admin_of(backend)
    if admin is None:
        raise NotFound("this service has no Kafka port")
    async with admin:
        # The command runs with the cluster's secret, and would create a group that is not found.
        group, owner = await admin.describe(asked.name), ""
        # To manage one topic is no permission on a group that reads only others.
        managed = topic if any(part.topic == topic for part in group.partitions) else ""
        if not backend.reception.allows(Action.RESET_GROUP, asked.name, managed):
            is_shared = await admin.protocol_of(asked.name) == "share"
            owner = await owner_of_group(backend, asked.name, found if is_shared else None)
        plan = Plan(
            words=["group", "reset", *words], action=Action.RESET_GROUP,
            name=asked.name, topic=managed, owner=owner, confirm=number,
        )  # fmt: skip
        if asked.confirm:
            return await plan.apply(backend, asked.confirm)
        wanted = await admin.offsets_at(topic, time_ms, offset, partition)
        bounds = await admin.bounds(topic)
    committed = {part.partition: part.offset for part in group.partitions if part.topic == topic}
    again = skipped = 0
    for (_, index), target in wanted.items():
        first, end = bounds[index]
        # Only offsets that the partition still holds count. Without a commit, all of them are unread.
        current = min(max(committed.get(index, first), first), end)
        again += max(current - max(target, first), 0)
        skipped += max(target - current, 0)
    effect = f"This will redeliver {counted(again, 'offset')} and skip {skipped:,}."
    if again or skipped:
        effect += " Transaction markers and aborted or compacted messages also take an offset."
    if group.clients:
        effect += f" Stop the group's consumers first. It has {len(group.clients)} running."
    return plan.preview(backend, effect)


async def drain_member(backend: Backend, asked: Draining) -> Change:
    """Move a member's logs to other members, so that it can be stopped"""
    name = check_name(asked.name, "node")
    plan = Plan(words=["node", "drain", name], action=Action.OPERATE, name=name, confirm=name)
    if asked.confirm:
        return await plan.apply(backend, asked.confirm)
    state = await backend.cluster()
    node = next((node for node in state.nodes if node.node == name), None)
    if node is None:
        raise NotFound(f"there is no member {name!r}")
    others = [info for info in state.nodes if info.is_alive and info.node != name]
    logs = f"its {counted(len(node.pchannels), 'log')}"
    effect = (
        f"Other members will take over {logs}. To undo this, run `woodpecker node cancel-drain {name}`."
        if others
        else f"This is the only member, so no other can take over {logs}."
    )
    return plan.preview(backend, effect)
