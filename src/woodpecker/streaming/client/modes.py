"""Asks the service whether it can give a new channel a mode."""

from __future__ import annotations

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.channels.modes import asks_for_mode
from woodpecker.streaming.core.features import TOO_LOW_FOR_MODES
from woodpecker.streaming.requests import CreateChannel
from woodpecker.streaming.requests.modes import CheckMode


async def mode_problem(env: Environment, mode: str) -> str:
    """Say why a new channel cannot have this mode, or return "". Raises: Unavailable."""
    try:
        request = CheckMode(mode=mode.strip().lower())
        return (await ask_coordinator(env, request, "check the mode")).problem
    except InvalidRequest as error:
        if "UNIMPLEMENTED" not in str(error):
            raise
        return TOO_LOW_FOR_MODES


async def check_understood(env: Environment, request: CreateChannel) -> None:
    """Refuse a mode that an older coordinator would store without applying it.

    Raises: InvalidRequest, Unavailable.
    """
    if asks_for_mode(request.attributes) and (problem := await mode_problem(env, "")):
        raise InvalidRequest(f"create channel {request.name!r}: {problem}")
