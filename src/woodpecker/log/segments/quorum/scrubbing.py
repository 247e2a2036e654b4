"""Asks LogStore nodes to scrub their journals, as ``log/journal/scrubbing.py`` does."""

from collections.abc import Sequence

import msgspec

from woodpecker.base.runtime.waves import together
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.log.formats.messages import GetStatus, Request, Scrub, Status
from woodpecker.log.rules.manifest import Member
from woodpecker.log.segments.quorum.copies import ASK_MS
from woodpecker.log.segments.quorum.links import Links


class _Abilities(msgspec.Struct):
    """A part of a node's status. Older versions lack it, and drop a link that sends ``Scrub``."""

    scrubs: int | None = None


async def scrub(links: Links, members: Sequence[Member], token: str) -> None:
    """Ask all nodes, and raise Unavailable unless each has finished."""

    async def ask(member: Member, request: Request) -> bytes:
        reply = (await links.peer(member).ask(request, timeout_ms=ASK_MS)).message
        if not isinstance(reply, Status):
            raise Unavailable(f"its reply is {type(reply).__name__}")
        return reply.text

    async def obstacle_at(member: Member) -> str:
        journal = f"the journal of {member.node}"
        try:
            if msgspec.json.decode(await ask(member, GetStatus()), type=_Abilities).scrubs is None:
                return f"{journal} runs an older version: upgrade it"
            obstacle = (await ask(member, Scrub(token=token))).decode()
        except WoodpeckerError as error:
            return (
                f"{journal} does not answer ({error}): start it, or wipe its disk and run "
                f"`woodpecker node forget {member.node}`"
            )
        return obstacle and f"{journal} {obstacle}"

    if obstacle := next(filter(None, await together(obstacle_at, members)), ""):
        raise Unavailable(obstacle)
