"""``woodpecker subscription list|describe|alter|reset|redrive|delete``."""

import asyncio
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.text import one_line
from woodpecker.cli.channel.channels import ChannelName, IfNumber, check_number
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.exits import CODES
from woodpecker.cli.common.output import bytes_text, print_facts, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.cli.common.times import amount
from woodpecker.errors import NotFound, OutOfRange

if TYPE_CHECKING:
    from woodpecker.streaming.client.channel import Channel
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.queues.redrive import Redrive
    from woodpecker.streaming.client.queues.state import QueueState
    from woodpecker.streaming.client.subscriptions.admin import SubscriptionState
    from woodpecker.streaming.core.values import Position

CursorName = Annotated[
    str, typer.Argument(metavar="SUBSCRIPTION", help="The name of the subscription.")
]
Counting = Annotated[
    float,
    typer.Option(
        parser=amount("_s", 0, whole=False),
        metavar="S",
        help="The longest time to spend on counting the lag of each subscription.",
    ),
]
COUNT_FOR_S = 5.0
_COUNTS = ("waiting", "running", "delayed", "dead")


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Manage the subscriptions and work queues of a channel.")
    group.command("list")(list_subscriptions)
    group.command("describe")(describe)
    group.command("alter")(alter)
    group.command("reset")(reset)
    group.command("redrive")(redrive)
    group.command("delete")(delete)
    app.add_typer(group, name="subscription")


def list_subscriptions(
    ctx: typer.Context, name: ChannelName, count_for_s: Counting = COUNT_FOR_S
) -> None:
    """List the subscriptions of a channel with their lag."""
    session: Session = ctx.obj

    async def work(client: StreamingClient) -> list[dict[str, Any]]:
        channel = await client.open_channel(name)
        states = await channel.subscriptions()
        return list(
            await asyncio.gather(*(_facts(channel, state, count_for_s) for state in states))
        )

    found = with_streaming(session, work)
    if session.is_json:
        print_json(found)
        return
    head = ("subscription", "partition", "position", "lag", "size", "behind", "holder")
    counts = (*_COUNTS, "workers") if any(subscription["queue"] for subscription in found) else ()
    rows = [
        (
            *(
                subscription["cursor"],
                subscription["partition"],
                _position(subscription),
                *lag_texts(subscription["lag"]),
            ),
            "(shared)" if subscription["queue"] else subscription["holder"],
            *(getattr(subscription["queue"], count, "") for count in counts),
        )
        for subscription in found
    ]
    print_table((*head, *counts), rows)


def describe(
    ctx: typer.Context,
    name: ChannelName,
    cursor: CursorName,
    count_for_s: Counting = COUNT_FOR_S,
) -> None:
    """Show the position, consumer, filter and lag of a subscription."""
    session: Session = ctx.obj

    async def work(client: StreamingClient) -> dict[str, Any]:
        from woodpecker.errors import NotFound
        from woodpecker.streaming.client.queues.state import total_of
        from woodpecker.streaming.client.subscriptions.admin import sum_of

        channel = await client.open_channel(name)
        states = [state for state in await channel.subscriptions() if state.name == cursor]
        if states:
            parts = await asyncio.gather(*(_facts(channel, state, count_for_s) for state in states))
            lag = sum_of(lags) if all(lags := [partition["lag"] for partition in parts]) else None
            if queues := [state.queue for state in states if state.queue is not None]:
                return {**parts[0], "lag": lag, "queue": total_of(queues), "partitions": parts}
            return {**parts[0], "lag": lag, "partitions": parts}
        raise NotFound(
            f"channel {name!r} has no subscription {cursor!r}: see `woodpecker subscription list {name}`"
        )

    found = with_streaming(session, work)
    if session.is_json:
        print_json(found)
        return
    messages, size, behind = lag_texts(found["lag"])
    where = found["where"]
    wanted = [f"{part} {where[part]}" for part in ("type", "key") if where[part] is not None]
    wanted += [f"property {key}={value}" for key, value in where["properties"]]
    print_facts(
        {
            "subscription": cursor,
            "position": "\n".join(
                (f"partition {partition['partition']}: " if len(found["partitions"]) > 1 else "")
                + f"acknowledged up to seq {_position(partition)}"
                + ("" if partition["lag"] else ", and the next messages are trimmed")
                for partition in found["partitions"]
            ),
            "lag": ", ".join(filter(None, (f"messages: {messages}", size, behind))),
            **(_queue_facts(found) if found["queue"] else {"holder": one_line(found["holder"])}),
            "filter": "\n".join(map(one_line, wanted)),
        }
    )


def alter(
    ctx: typer.Context,
    name: ChannelName,
    cursor: CursorName,
    *,
    ack_wait_s: Annotated[
        float | None,
        typer.Option(
            parser=amount("_s", 0, whole=False),
            metavar="S",
            help="Redeliver a message whose worker has not responded for this long.",
        ),
    ] = None,
    max_deliveries: Annotated[
        int | None,
        typer.Option(
            min=0,
            metavar="N",
            help="Reject a message after this many deliveries. 0 means no limit.",
        ),
    ] = None,
    dead_letters: Annotated[
        str | None,
        typer.Option(
            metavar="CHANNEL",
            help="Send rejected messages to this channel. With '', they are dropped.",
        ),
    ] = None,
) -> None:
    """Change the settings of a work queue (a shared subscription)."""
    session: Session = ctx.obj
    if (ack_wait_s, max_deliveries, dead_letters) == (None, None, None):
        raise typer.BadParameter("give --ack-wait-s, --max-deliveries or --dead-letters")
    session.writable()

    async def work(client: StreamingClient) -> QueueState:
        return await (await client.open_channel(name)).alter_queue(
            cursor, ack_wait_s=ack_wait_s, max_deliveries=max_deliveries, dead_letters=dead_letters
        )

    queue = with_streaming(session, work)
    settings = ", ".join(f"{what}: {value}" for what, value in _settings(queue).items())
    session.report({"cursor": cursor, "queue": queue}, f"subscription {cursor} has {settings}")


def redrive(
    ctx: typer.Context,
    name: ChannelName,
    cursor: CursorName,
    dead_letters: Annotated[
        str | None,
        typer.Option(
            metavar="CHANNEL",
            help="Read the dead letters from this channel instead of the configured one.",
        ),
    ] = None,
    accept_missing: Annotated[
        bool,
        typer.Option(
            "--accept-missing",
            help="Exit with 0 although letters are skipped, and stop counting those in later runs.",
        ),
    ] = False,
    if_number: IfNumber = None,
) -> None:
    """Send the dead letters of a work queue back to it.

    The queue delivers their messages again, and no other reader gets them twice. While letters are
    missing or cannot go back, they count as skipped, and the exit code is 12.
    """
    session: Session = ctx.obj
    session.writable()

    async def work(client: StreamingClient) -> Redrive:
        channel = await client.open_channel(name)
        check_number(name, channel.vcid, if_number)
        return await channel.redrive(
            cursor, dead_letters=dead_letters, accept_missing=accept_missing
        )

    done = with_streaming(session, work)
    text = f"dead letters sent back to {name}: {done.messages}"
    if done.skipped:
        text += f"; skipped, because they are missing or cannot go back: {done.skipped}"
    session.report({"cursor": cursor, "messages": done.messages, "skipped": done.skipped}, text)
    if done.skipped and not accept_missing:
        raise typer.Exit(CODES["out_of_range"])


def reset(
    ctx: typer.Context,
    name: ChannelName,
    cursor: CursorName,
    position: Annotated[
        str,
        typer.Argument(
            metavar="POSITION",
            help="The position: earliest, latest, a seq, seq.index, a time, an age such as 1h, "
            "or tick:T.",
        ),
    ],
    if_number: IfNumber = None,
) -> None:
    """Move a subscription to another position.

    Its current consumer is fenced. The workers of a work queue continue from the new position.
    """
    session: Session = ctx.obj
    session.writable()

    async def work(client: StreamingClient) -> tuple[Position, int]:
        from woodpecker.app.positions import start_of

        channel = await client.open_channel(name)
        check_number(name, channel.vcid, if_number)
        return await channel.reset_subscription(
            cursor, start_of(position, "POSITION")
        ), channel.partitions

    at, partitions = with_streaming(session, work)
    others = f" in partition 0, and is reset in all {partitions}" if partitions > 1 else ""
    session.report(
        {"cursor": cursor, "seq": at.seq, "index": at.index},
        f"subscription {cursor} continues from seq {at.seq}.{at.index}{others}",
    )


def delete(ctx: typer.Context, name: ChannelName, cursor: CursorName) -> None:
    """Delete a subscription, so that it stops holding back retention."""
    session: Session = ctx.obj
    session.writable()

    async def work(client: StreamingClient) -> None:
        channel = await client.open_channel(name)
        # After a typing error, the real subscription would go on holding its messages.
        if all(state.name != cursor for state in await channel.subscriptions()):
            raise NotFound(
                f"channel {name!r} has no subscription {cursor!r}: "
                f"`woodpecker subscription list {name}` shows them"
            )
        await channel.delete_subscription(cursor)

    with_streaming(session, work)
    session.report({"cursor": cursor, "deleted": True}, f"deleted subscription {cursor}")


async def _facts(channel: Channel, state: SubscriptionState, count_for_s: float) -> dict[str, Any]:
    try:
        lag = await channel.partition(state.partition).lag(state.name, count_for_s=count_for_s)
    except OutOfRange:
        lag = None
    where = state.where
    return {
        "cursor": state.name,
        "partition": channel.partition_number or state.partition,
        "seq": state.position.seq,
        "index": state.position.index,
        "holder": state.holder,
        "where": {
            "type": where.type,
            "key": None if where.key is None else where.key.decode(errors="replace"),
            "properties": [
                (name.decode(errors="replace"), value.decode(errors="replace"))
                for name, value in where.properties
            ],
        },
        "lag": lag,
        "queue": state.queue,
    }


def _queue_facts(found: dict[str, Any]) -> dict[str, object]:
    queue: QueueState = found["queue"]
    facts: dict[str, object] = {count: str(getattr(queue, count)) for count in _COUNTS}
    if queue.rejected:
        why = f": {one_line(queue.trouble)}" if queue.trouble else ""
        facts["rejected"] = f"{queue.rejected}, not yet in the dead-letter channel{why}"
    if queue.suspects:
        facts["suspects"] = f"{queue.suspects}, with which a worker has died; they start in groups"
    if queue.is_at_limit:
        facts["limit"] = "reached: no new messages are delivered until some are finished"
    if queue.busiest_key:
        facts["busiest key"] = one_line(queue.busiest_key)
    facts["workers"] = str(queue.workers)
    if len(found["partitions"]) > 1:
        facts["partitions"] = "\n".join(
            f"{partition['partition']}: "
            + ", ".join(f"{getattr(partition['queue'], count)} {count}" for count in _COUNTS)
            for partition in found["partitions"]
            if partition["queue"]
        )
    return facts | _settings(queue)


def _settings(queue: QueueState) -> dict[str, str]:
    return {
        "ack wait": f"{queue.ack_wait_s:g} s",
        "max deliveries": str(queue.max_deliveries or "no limit"),
        "dead letters": queue.dead_letters or "dropped",
        "ordered": "by key" if queue.ordered else "no",
    }


def _position(facts: dict[str, Any]) -> str:
    return f"{facts['seq']}.{facts['index']}"


def lag_texts(lag: Any) -> tuple[str, str, str]:  # noqa: ANN401  a Lag, or None
    """Messages, size, time."""
    if lag is None:
        return "its next messages are trimmed", "", ""
    more = "" if lag.is_exact else "at least "
    behind = "" if not lag.messages else f"{lag.seconds:.1f} s"
    return f"{more}{lag.messages}", more + bytes_text(lag.bytes), behind
