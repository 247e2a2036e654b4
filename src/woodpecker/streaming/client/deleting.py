"""Asks the coordinator to delete channels."""

from dataclasses import replace
from types import EllipsisType

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.write.conditions import Since, condition_of
from woodpecker.streaming.core.features import GUARDED_DELETIONS, needs_level
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import DeleteChannel, Locate


async def delete(
    env: Environment, name: str, vcid: int, since: Since | EllipsisType, *, erase: bool
) -> None:
    """Delete one channel. Raises: as ``StreamingClient.delete_channel``."""
    request = DeleteChannel(name=name, request=env.runtime.token(), vcid=vcid, erase=bool(erase))
    if since is not ...:
        at = condition_of(since, (), 0, env.settings).boundary(0)
        position = Position(at.seq, at.index, term=at.term)
        request = replace(request, unchanged_since=position, origin=at.origin)
        await _require_level(env, "unchanged_since in a deletion")
    elif erase:
        await _require_level(env, "erase")
    await ask_coordinator(env, request, f"delete channel {name!r}", changes=True)


async def _require_level(env: Environment, what: str) -> None:
    """An older coordinator would ignore the option, and delete the channel all the same."""
    found = await ask_coordinator(env, Locate(names=()), "ask for the feature level")
    if found.feature_level < GUARDED_DELETIONS:
        raise InvalidRequest(needs_level(what, GUARDED_DELETIONS))
