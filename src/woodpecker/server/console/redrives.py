"""Sends dead letters back, as ``commands.Plan`` describes, and tells which have been sent."""

from woodpecker.base.text import counted
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.rules.ids import check_name
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Named, Redriving
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.changes import COUNT_MS
from woodpecker.server.console.channels import find_channel
from woodpecker.server.console.commands import Plan, operands
from woodpecker.server.console.letters import count_letters
from woodpecker.server.console.login import VISITOR, AccessDenied
from woodpecker.server.console.messages import position_text
from woodpecker.server.console.owners import owner_of_subscription
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.queues.dead_letters import CHANNEL, NO_CHANNEL, SUBSCRIPTION
from woodpecker.streaming.core.queues.redrive_cursors import cursor_for
from woodpecker.streaming.core.refusals import ErrorCode


async def redrive_queue(backend: Backend, asked: Redriving) -> answers.Change:
    """Send the dead letters of a queue back to it"""
    name, queue = check_name(asked.name, "channel"), check_name(asked.subscription, "cursor")
    found, owner = await find_channel(backend, name), ""
    if found.topic:
        raise InvalidRequest(f"dead letters go back to a whole channel: use {found.topic!r}")
    backend.reception.check(Action.SEE_GROUP, queue, VISITOR.get(), name)
    if not backend.reception.allows(Action.RESET_SUBSCRIPTION, queue, name):
        owner = await owner_of_subscription(backend, found, queue)
    holder, number = await _holder(backend, asked), str(found.vcid)
    # The command names the channel that was checked, because the queue may get another meanwhile.
    words = operands(name, queue, options=["--dead-letters", holder, "--if-number", number])
    plan = Plan(
        words=["subscription", "redrive", *words], action=Action.RESET_SUBSCRIPTION,
        name=queue, topic=name, owner=owner, confirm=f"{number}-{holder}",
    )  # fmt: skip
    if asked.confirm:
        return await plan.apply(backend, asked.confirm)
    held = name, queue, holder
    if (lag := (await count_letters(backend, [held], COUNT_MS / 1000)).get(held)) is None:
        raise Unavailable(f"the dead letters in {holder!r} could not be counted: try again")
    effect = (
        f"This will send {'' if lag.is_exact else 'at least '}{counted(lag.messages, 'dead letter')} "
        f"from {holder} back to queue {queue}, whose workers will run those jobs again."
    )
    return plan.preview(backend, effect, is_harmless=True)


async def _holder(backend: Backend, asked: Redriving) -> str:
    """Return the channel with the letters. The command reads it as a member, so check the visitor."""
    async with backend.service() as client:
        state = await (await client.open_channel(asked.name)).describe_queue(asked.subscription)
    if asked.dead_letters:
        holder = check_name(asked.dead_letters, "channel")
        backend.reception.check(Action.READ, holder, VISITOR.get())
        return holder
    if not state.dead_letters or state.dead_letters == NO_CHANNEL:
        raise InvalidRequest(f"queue {asked.subscription!r} has no dead-letter channel")
    if not backend.reception.allows(Action.READ, state.dead_letters):
        text = (
            f"you may not read the dead-letter channel of {asked.subscription!r}: ask for a grant"
        )
        raise AccessDenied(str(ErrorCode.DENIED), text)
    return state.dead_letters


async def list_redrives(backend: Backend, asked: Named) -> answers.Redrives:
    """Tell up to where the dead letters in a channel have been sent back"""
    async with backend.service() as client:
        states = await (await client.open_channel(asked.name)).subscriptions()
    found = []
    for state in states:
        named = {key: value.decode(errors="replace") for key, value in state.where.properties}
        channel, queue = named.get(CHANNEL, ""), named.get(SUBSCRIPTION, "")
        if channel and queue and state.name == cursor_for(channel, queue):
            before = position_text(state.position)
            found.append(
                answers.Redrive(
                    channel=channel, queue=queue, partition=state.partition, before=before
                )
            )
    return answers.Redrives(redrives=found)
