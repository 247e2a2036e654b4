"""Asks the coordinator to delete channels."""

from collections.abc import Container
from contextlib import suppress
from dataclasses import replace
from types import EllipsisType

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import counted, first_few
from woodpecker.errors import Conflict, InvalidRequest, NotFound
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.write.conditions import Since, condition_of
from woodpecker.streaming.core.features import GUARDED_DELETIONS, needs_level
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import Channel, DeleteChannel, ListChannels, Locate

DELETE_AT_ONCE = 128
PASSES = 3
NO_VCID = (1 << 63) - 1  # no channel has it


async def delete(
    env: Environment, name: str, vcid: int, since: Since | EllipsisType, *, erase: bool
) -> None:
    """Delete one channel. Raises: as ``StreamingClient.delete_channel``."""
    request = DeleteChannel(name=name, request=env.runtime.token(), vcid=vcid, erase=bool(erase))
    if since is not ...:
        at = condition_of(since, (), 0, env.settings).boundary(0)
        position = Position(at.seq, at.index, term=at.term)
        request = replace(request, unchanged_since=position, origin=at.origin)
        await require_level(env, "unchanged_since in a deletion")
    elif erase:
        await require_level(env, "erase")
    await ask_coordinator(env, request, f"delete channel {name!r}", changes=True)


async def delete_under(env: Environment, prefix: str, *, erase: bool) -> list[str]:
    """Delete the channels with a prefix. Raises: as ``StreamingClient.delete_channels``."""
    check_prefix(prefix)
    if erase:
        await require_level(env, "erase")
    deleted: dict[str, int] = {}
    refused: dict[str, InvalidRequest] = {}

    async def delete_one(info: Channel) -> None:
        try:
            # The vcid spares a successor, which the next pass deletes as a channel of its own.
            await delete(env, info.name, info.vcid, ..., erase=False)
            deleted[info.name] = info.vcid
        except NotFound:
            pass
        except InvalidRequest as error:
            refused[info.name] = error

    left = await _listed(env, prefix, refused)
    for _ in range(PASSES):
        if left:
            await in_pool(delete_one, left, DELETE_AT_ONCE)
            left = await _listed(env, prefix, refused)
    if erase:
        # One erasure covers all that is deleted, also by an earlier call that was interrupted.
        name, vcid = next(iter(deleted.items()), (prefix, NO_VCID))
        with suppress(NotFound):
            await delete(env, name, vcid, ..., erase=True)
    done = f"deleted {counted(len(deleted), 'channel')} with the prefix {prefix!r}"
    if refused:
        names = sorted(refused)
        raise InvalidRequest(f"{done}, but not {first_few(names)}: {refused[names[0]]}")
    if left:
        new = first_few([info.name for info in left])
        raise Conflict(f"{done}, but new ones keep appearing, such as {new}: stop their creator")
    return sorted(deleted)


def check_prefix(prefix: str) -> None:
    """Refuse a prefix that would match every channel, or none. Raises: InvalidRequest."""
    if prefix == "":
        raise InvalidRequest("an empty prefix would delete every channel: give a longer one")
    check_no_pattern(prefix)
    check_name(prefix, "channel")  # the start of a name is a name too


def check_no_pattern(prefix: str) -> None:
    """Refuse the ``*`` of grants and restores, which would match nothing. Raises: InvalidRequest."""
    if not isinstance(prefix, str):
        raise InvalidRequest(f"prefix={prefix!r}: give the text with which the names begin")
    if "*" in prefix:
        raise InvalidRequest(
            f"prefix={prefix!r} is no pattern: give the text with which the names begin, without *"
        )


async def _listed(env: Environment, prefix: str, skipped: Container[str]) -> list[Channel]:
    found: list[Channel] = []
    while True:
        request = ListChannels(prefix=prefix, start_after=found[-1].name if found else "")
        page = await ask_coordinator(env, request, "list channels")
        found += page.channels
        if not page.more:
            return [info for info in found if info.name not in skipped]


async def require_level(env: Environment, what: str) -> None:
    """An older coordinator would ignore the option, and succeed all the same."""
    found = await ask_coordinator(env, Locate(names=()), "ask for the feature level")
    if found.feature_level < GUARDED_DELETIONS:
        raise InvalidRequest(needs_level(what, GUARDED_DELETIONS))
